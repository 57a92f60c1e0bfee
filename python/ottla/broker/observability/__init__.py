"""The broker's event log, metrics and health checks."""
