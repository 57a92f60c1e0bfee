"""The repair of corrupt records from other replicas, and the records that a replica sets aside."""
