"""What a broker tells its operators: the log, metrics and health pages."""
