"""The schemas of Python classes, and the conversion between their instances and decoded values."""
