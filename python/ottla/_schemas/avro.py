"""Reads Avro with bounded memory and nesting, also from untrusted schemas and data. Requires `fastavro`."""

from __future__ import annotations

import io
from collections.abc import Callable, Mapping
from typing import Any, Final

import fastavro

VALUES_PER_BYTE_MAX: Final = 64
FREE_VALUES_MAX: Final = 10_000
"""The values that a datum may have in addition. Nulls and records take no bytes."""
SHALLOW_BYTES_MAX: Final = 200
"""Data of at most this size cannot nest deeply."""
DENSE_VALUES_PER_BYTE: Final = 8
DENSE_BYTES_MAX: Final = 64 << 10
"""The limit for a datum whose schema can yield more than `DENSE_VALUES_PER_BYTE` values for each byte."""


class _Expansion:
    """Finds how many values a schema can produce beyond `per_byte` for each byte that it reads."""

    def __init__(self, named: Mapping[str, Any], per_byte: int = VALUES_PER_BYTE_MAX) -> None:
        self._named, self._per_byte = named, per_byte
        self._known: dict[str, int] = {}
        self._open: set[str] = set()
        self.recursive: set[str] = set()

    def surplus(self, schema: Any) -> int:
        """Raise `ValueError` if the surplus has no bound."""
        if isinstance(schema, list):
            return max(map(self.surplus, schema), default=0) - self._per_byte
        if isinstance(schema, str):
            if schema in self._named:
                return self.surplus(self._named[schema])
            return 1 if schema == "null" else 1 - self._per_byte
        match schema["type"]:
            case "record" | "error":
                return self._of_record(schema)
            case "array":
                _check_repeatable(self.surplus(schema["items"]))
            case "map":
                _check_repeatable(self.surplus(schema["values"]) - self._per_byte)
            case "fixed" if schema["size"] <= 0:
                return 1
            case "fixed" | "enum":
                return 1 - self._per_byte
            case other:
                return self.surplus(other)
        return 1 - self._per_byte

    def _of_record(self, schema: Any) -> int:
        name = schema["name"]
        if name in self._open:
            self.recursive.add(name)
            # Placeholder for a recursive reference. `_check_repeatable` checks the record once all its fields are
            # summed.
            return -1
        if name not in self._known:
            self._open.add(name)
            self._known[name] = 1 + sum(self.surplus(field["type"]) for field in schema["fields"])
            self._open.remove(name)
            if name in self.recursive:
                _check_repeatable(self._known[name])
        return self._known[name]


def _check_repeatable(surplus: int) -> None:
    if surplus > 0:
        raise ValueError("the Avro schema repeats values that take no bytes, so their number has no bound")


def _is_dense(writer: Any, named: Mapping[str, Any]) -> bool:
    try:
        return _Expansion(named, DENSE_VALUES_PER_BYTE).surplus(writer) > FREE_VALUES_MAX
    except ValueError:
        return True


def bounded_reader(
    writer: Any, named: Mapping[str, Any], reader: Any = None, *, strict: bool = False
) -> Callable[[bytes], Any]:
    """Return a function that decodes one datum, and raises `ValueError` if it is nested too deeply.

    Args:
        writer: The parsed schema of the data.
        named: The named types that `fastavro.parse_schema` has collected for it.
        reader: The parsed schema to convert to, if any.
        strict: Also reject bytes after the datum, and a datum above `DENSE_BYTES_MAX`.

    Raises:
        ValueError: A few bytes could expand to any number of values under this schema.
    """
    expansion = _Expansion(named)
    if expansion.surplus(writer) > FREE_VALUES_MAX:
        raise ValueError(f"the Avro schema has more than {FREE_VALUES_MAX} values that take no bytes")
    is_dense = strict and _is_dense(writer, named)

    def read(data: bytes) -> Any:
        if is_dense and len(data) > DENSE_BYTES_MAX:
            raise ValueError(
                f"the Avro schema yields so many values per byte that the limit is {DENSE_BYTES_MAX} bytes"
            )
        stream = io.BytesIO(data)
        if not expansion.recursive or len(data) <= SHALLOW_BYTES_MAX:
            value = fastavro.schemaless_reader(stream, writer, reader)
        else:
            from fastavro import _read_py  # pure Python, so deep nesting raises RecursionError instead of crashing

            try:
                value = _read_py.schemaless_reader(stream, writer, reader)
            except RecursionError:
                raise ValueError("the Avro value is nested too deeply") from None
        if strict and (left := len(data) - stream.tell()):
            raise ValueError(f"{left} bytes follow the Avro value")
        return value

    return read
