"""The sans-I/O state of a worker, built from Connect's config, offset and status topics."""
