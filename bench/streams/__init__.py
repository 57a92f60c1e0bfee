"""Ottla Streams beside Kafka Streams, Quix Streams and Faust: `python -m bench.streams --help`."""
