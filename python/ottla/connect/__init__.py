"""Kafka Connect without a JVM: the same REST API, configurations and internal topics, with connectors in Python.

`api` is the connector API. `worker` holds the sans-I/O worker state, `runtime` serves the REST API and runs each task
in a separate process, `convert` and `transform` are sans-I/O, and `connectors` has one module or package per system.
"""
