"""Sans-I/O replication logic: a broker's role in each partition."""
