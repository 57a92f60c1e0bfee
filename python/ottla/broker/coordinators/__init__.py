"""The shells of the group, transaction and share coordinators."""
