"""Tiered and diskless topics: the bucket as one more replica. See docs/decisions/object-storage.md."""
