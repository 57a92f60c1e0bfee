"""Measurements of Ottla and its peers, in one run on one host. See docs/benchmarks.md."""
