"""The codecs for Avro, Protobuf and JSON Schema, and the translation of their schemas into `Type`."""
