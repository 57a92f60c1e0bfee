"""`ottla serve --kafka-env`: the conventions of the container images of Apache, Confluent and Bitnami."""
