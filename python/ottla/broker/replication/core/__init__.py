"""Replication as seen by one broker: which role it has in each partition, and what changed since. Pure."""
