"""The interface of a registered schema, whatever its format."""

from __future__ import annotations

from functools import cached_property
from typing import Any, ClassVar, Final

from ottla._schemas.types import Type
from ottla._schemas.values import Converter, from_text

FORMAT_NAMES: Final = {"AVRO": "Avro", "JSON": "JSON Schema", "PROTOBUF": "Protobuf"}


class Codec:
    """Reads and writes the payloads of one schema. Each method raises `ValueError` for what does not fit it."""

    format: ClassVar[str]
    has_connect_types = False
    """Whether `read` converts JSON values that Connect has written for its logical types."""
    has_only_types = False
    """Whether this is a JSON Schema that says no more about a value than its `type` does."""

    @cached_property
    def type(self) -> Type:
        """The type of the values that are written."""
        raise NotImplementedError

    @property
    def types(self) -> tuple[Type, ...]:
        """The types that payloads can have, `type` first."""
        return (self.type,)

    def type_of(self, payload: bytes) -> Type:
        """Return the type of a payload. A Protobuf schema can have several."""
        return self.type

    @cached_property
    def convert(self) -> Converter:
        return Converter(self.type)

    def read(self, payload: bytes) -> Any:
        """Decode a payload into dicts, lists and scalars."""
        try:
            return self._read(payload)
        except Exception as error:  # the libraries raise many kinds of errors for malformed data
            raise self._mismatch("the bytes do not match their", error) from None

    def write(self, value: Any, *, is_converted: bool = False) -> bytes:
        """Encode a value. `is_converted` says that a `Converter` has checked it, which saves a second check."""
        try:
            return self._write(value, is_converted)
        except Exception as error:
            raise self._mismatch("the value does not match its", error) from None

    def write_text(self, text: bytes) -> bytes:
        """Encode a value that is given as JSON, or as plain text if the schema is a string."""
        return self.write(self.convert(from_text(text, self.type)))

    def _mismatch(self, text: str, error: Exception) -> ValueError:
        name = FORMAT_NAMES[self.format].removesuffix(" Schema")
        reason = "they end too early" if isinstance(error, EOFError) else str(error)[:500] or type(error).__name__
        return ValueError(f"{text} {name} schema: {reason}")

    def _read(self, payload: bytes) -> Any:
        raise NotImplementedError

    def _write(self, value: Any, is_converted: bool) -> bytes:
        raise NotImplementedError
