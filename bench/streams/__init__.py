"""Compare Ottla Streams with Kafka Streams, Quix Streams and Faust: `python -m bench.streams --help`."""
