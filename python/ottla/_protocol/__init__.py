"""Kafka's wire protocol: generated message classes, headers and the codec."""
