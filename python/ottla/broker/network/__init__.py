"""Connections as far as Python sees them: requests in, replies out, and the way to other brokers."""
