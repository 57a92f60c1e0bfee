"""Sans-I/O connection state and cluster metadata."""
