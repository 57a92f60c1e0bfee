"""Client cost per record: `python -m bench.clients`."""
