"""The Connect worker's runtime: internal topics, task processes and the REST API."""
