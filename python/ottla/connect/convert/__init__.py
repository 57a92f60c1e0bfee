"""Converters between Connect values and record bytes. All are sans-I/O, except those that use a schema registry."""

from __future__ import annotations

from typing import Any, Protocol

from ottla.connect.schema import Schema


class Converter(Protocol):
    """A two-way converter for keys or values. Both methods raise DataError for data that they cannot convert."""

    def to_bytes(self, topic: str, schema: Schema | None, value: Any) -> bytes | None: ...
    def from_bytes(self, topic: str, data: bytes | None) -> tuple[Schema | None, Any]: ...
