"""Sans-I/O state and rebalance protocol of classic groups."""
