"""What each kind of principal may do with each API, in Apache Kafka and in Ottla."""
