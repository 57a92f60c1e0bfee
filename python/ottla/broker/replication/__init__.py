"""Partition roles, ISR changes and replication throttles. The replica fetchers are in Rust."""
