"""The sans-I/O engine that runs one task. `runtime` drives it on a cluster, and `test_driver` drives it in tests."""
