"""Code shared by the group, transaction and share coordinators, which each run shards of an internal topic."""
