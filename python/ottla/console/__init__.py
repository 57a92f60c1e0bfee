"""`ottla console`: a web UI for an Ottla or Apache Kafka cluster, built on the client APIs."""
