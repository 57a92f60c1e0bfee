"""Shared code of the change data capture (CDC) sources: Debezium's settings, types and envelope."""
