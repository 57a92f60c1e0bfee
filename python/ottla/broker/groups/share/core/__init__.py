"""Sans-I/O state, records and heartbeats of share groups."""
