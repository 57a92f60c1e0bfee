"""A source and a target cluster, and `ottla migrate` between them."""
