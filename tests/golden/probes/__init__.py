"""The probes, one module per area. See `tests.golden.lab.probe`."""
