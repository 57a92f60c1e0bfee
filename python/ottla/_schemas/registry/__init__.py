"""The schema registry client, its cache of codecs, and Confluent's wire format."""
