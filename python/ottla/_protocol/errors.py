"""Errors in encoding and decoding messages."""

from __future__ import annotations


class MalformedMessage(Exception):
    """Bytes that are not a valid message of their API and version. The connection must be closed."""


class UnsupportedVersion(Exception):
    """An API key or version that does not exist in Kafka 4.4."""
