"""Test helpers for Kafka applications and for the broker itself."""
