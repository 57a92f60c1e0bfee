"""A schema registry with Confluent's REST API, stored in a compacted topic in Confluent's format.

`subjects`, `changes` and `formats` are sans-I/O. `topic` stores the records, `rest` serves HTTP, and `forwarding`
passes changes to the one registry that writes.
"""
