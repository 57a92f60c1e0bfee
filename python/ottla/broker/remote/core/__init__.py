"""The formats of the bucket, and the decisions about its contents. Sans-I/O."""
