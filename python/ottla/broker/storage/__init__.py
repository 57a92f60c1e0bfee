"""Log directories: identity, replica placement, moves, and the schedule of retention and compaction."""
