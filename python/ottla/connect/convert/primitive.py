"""Converters for primitive values: strings, bytes, booleans and numbers."""

from __future__ import annotations

import codecs
import struct
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar

from ottla.connect.api import DataError, Setting
from ottla.connect.convert.json_values import checker
from ottla.connect.convert.text import text_of
from ottla.connect.schema import (
    BOOLEAN,
    BYTES,
    FLOAT32,
    FLOAT64,
    INT16,
    INT32,
    INT64,
    STRING,
    Schema,
    SchemaType,
    optional,
)
from ottla.connect.settings import NoConfig


def _encoding(name: str) -> str | None:
    try:
        codecs.lookup(name)
    except LookupError:
        return "there is no such encoding"
    return None


@dataclass(frozen=True, kw_only=True)
class StringConfig:
    converter_encoding: Annotated[
        str,
        Setting(
            "The encoding of the text.", importance="HIGH", width="MEDIUM", display_name="Encoding", check=_encoding
        ),
    ] = "UTF-8"


class StringConverter:
    """Writes any value in its string form, and reads strings."""

    config_type = StringConfig
    _SCHEMA: ClassVar = optional(STRING)

    def __init__(self, config: StringConfig, *, is_key: bool = False) -> None:
        self._encoding = codecs.lookup(config.converter_encoding).name

    def to_bytes(self, topic: str, schema: Schema | None, value: Any) -> bytes | None:
        if value is None:
            return None
        return (value if type(value) is str else text_of(value, schema)).encode(self._encoding, "replace")

    def from_bytes(self, topic: str, data: bytes | None) -> tuple[Schema | None, Any]:
        return self._SCHEMA, None if data is None else data.decode(self._encoding, "replace")


class BytesConverter:
    """Passes bytes through unchanged."""

    config_type = NoConfig
    _SCHEMA: ClassVar = optional(BYTES)

    def __init__(self, config: NoConfig, *, is_key: bool = False) -> None:
        pass

    def to_bytes(self, topic: str, schema: Schema | None, value: Any) -> bytes | None:
        if value is None or (isinstance(value, bytes) and (schema is None or schema.type is SchemaType.BYTES)):
            return value
        raise DataError(f"the converter for bytes cannot write {schema.type if schema else type(value).__name__}")

    def from_bytes(self, topic: str, data: bytes | None) -> tuple[Schema | None, Any]:
        return self._SCHEMA, data


class NumberConverter:
    """The base class of converters for fixed-size, big-endian numbers."""

    config_type = NoConfig
    format: ClassVar[struct.Struct]
    schema: ClassVar[Schema]

    def __init__(self, config: NoConfig, *, is_key: bool = False) -> None:
        self._check = checker(self.schema)
        self._optional = optional(self.schema)

    def to_bytes(self, topic: str, schema: Schema | None, value: Any) -> bytes | None:
        return None if value is None else self.format.pack(self._check(value))

    def from_bytes(self, topic: str, data: bytes | None) -> tuple[Schema | None, Any]:
        if data is None:
            return self._optional, None
        if len(data) != self.format.size:
            raise DataError(f"a value of the type {self.schema.type} has {self.format.size} bytes, not {len(data)}")
        return self._optional, self.format.unpack(data)[0]


class BooleanConverter(NumberConverter):
    """A boolean as one byte, 1 or 0."""

    format, schema = struct.Struct(">?"), BOOLEAN


class ShortConverter(NumberConverter):
    """A 16-bit integer."""

    format, schema = struct.Struct(">h"), INT16


class IntegerConverter(NumberConverter):
    """A 32-bit integer."""

    format, schema = struct.Struct(">i"), INT32


class LongConverter(NumberConverter):
    """A 64-bit integer."""

    format, schema = struct.Struct(">q"), INT64


class FloatConverter(NumberConverter):
    """A 32-bit float."""

    format, schema = struct.Struct(">f"), FLOAT32


class DoubleConverter(NumberConverter):
    """A 64-bit float."""

    format, schema = struct.Struct(">d"), FLOAT64
