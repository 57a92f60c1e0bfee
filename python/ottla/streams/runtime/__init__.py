"""Runs topologies on a cluster: threads, on-disk stores, group membership and transactions. See docs/streams.md."""
