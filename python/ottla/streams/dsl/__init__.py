"""The Streams DSL. `builder` and `api` hold the public classes; the other modules build the logical plan."""
