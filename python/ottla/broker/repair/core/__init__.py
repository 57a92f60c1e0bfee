"""The decisions of a repair, without I/O."""
