"""What the group, transaction and share coordinators have in common: shards of an internal topic."""
