"""Sinks for monitoring systems: Prometheus remote write, and OpenTelemetry."""
