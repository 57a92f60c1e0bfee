"""Sans-I/O state, records and heartbeats of consumer groups."""
