"""Sans-I/O cluster metadata: records in Kafka's format, the immutable image, and the delta that updates it."""
