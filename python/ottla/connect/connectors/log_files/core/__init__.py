"""The decisions of the log file source. Sans-I/O."""
