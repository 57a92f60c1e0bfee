"""The schema registry client, Confluent's wire format, and the codecs for Avro, Protobuf and JSON Schema."""
