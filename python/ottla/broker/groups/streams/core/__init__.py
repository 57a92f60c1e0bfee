"""Sans-I/O state, records and heartbeats of streams groups."""
