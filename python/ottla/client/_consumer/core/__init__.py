"""Sans-I/O state machines of consumers: membership, subscriptions and fetch sessions."""
