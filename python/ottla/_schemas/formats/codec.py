"""The interface of a registered schema, whatever its format."""

from __future__ import annotations

from collections.abc import Callable, Collection
from copy import copy
from functools import cached_property
from typing import Any, ClassVar, Final, Protocol

import msgspec

from ottla._native import PlanReader
from ottla._schemas.formats.plan import FROM_JSON, PLAIN, Source
from ottla._schemas.shown import from_shown, to_shown
from ottla._schemas.types import TIMES, Type
from ottla._schemas.values import Convert, Converter, from_json, same, to_json

FORMAT_NAMES: Final = {"AVRO": "Avro", "JSON": "JSON Schema", "PROTOBUF": "Protobuf"}
_MIXED: Final = ("any", "union")
_QUOTED: Final = (*TIMES, "bytes", "decimal", "uuid")
"""The other kinds that JSON can hold as a string. A JSON Schema's codec reads them as text, which has no quotes."""
Write = Callable[[Any], bytes]


class Read(Protocol):
    def __call__(self, data: bytes, start: int = 0, /) -> Any:
        """Decode the payload that begins at `start` into dicts, lists and scalars."""


class Codec:
    """Reads and writes the payloads of one schema. Its functions raise `ValueError` for what does not fit it.

    A date or a time that Python cannot hold is read and written as it is stored: as Avro's number, or as the fields of
    its Protobuf message.

    Attributes:
        read: Decodes a payload.
    """

    format: ClassVar[str]
    read: Read
    has_connect_types = False
    """Whether `read` converts JSON values that Connect has written for its logical types."""
    has_only_types = False
    """Whether this is a JSON Schema that says no more about a value than its `type` does."""
    _revise: Callable[[Type], Type] = staticmethod(same)

    def revised(self, revise: Callable[[Type], Type]) -> Codec:
        """Return a copy of an Avro or Protobuf codec whose types have passed through a function."""
        made = copy(self)
        made._revise = revise
        for cached in ("type", "_types", "_to_shown"):
            vars(made).pop(cached, None)
        return made

    @cached_property
    def type(self) -> Type:
        """The type of the values that are written."""
        raise NotImplementedError

    @property
    def has_several_types(self) -> bool:
        """Whether a Protobuf file has several messages that are no part of another one."""
        return False

    def version_of(self, written: Type) -> Type | None:
        """Return the Protobuf file's version of a message, if it has one."""
        return None

    def type_for_columns(self, names: Collection[str]) -> Type:
        """Return the type as which the rows of a table with these columns are written."""
        return self.type

    def type_of(self, payload: bytes) -> Type:
        """Return the type of a payload. A Protobuf schema can have several."""
        return self.type

    @cached_property
    def convert(self) -> Converter:
        return Converter(self.type)

    @property
    def read_branches(self) -> Read:
        """Like `read`, but the value of a union names its branch, and a time has all its digits."""
        return self.read_exactly

    @property
    def read_exactly(self) -> Read:
        """Like `read`, but a time has all its digits. See `logical.Nanos`."""
        return self.read

    def plan_of(self, indexes: bytes) -> PlanReader:
        """Return the plan of `read_branches` for Avro, or for the Protobuf message at a position in its file.

        It has no second plan: each of its nodes for a date or a time keeps what Python cannot hold.
        """
        raise NotImplementedError

    def reader(self, *, names_records: bool = False) -> Read:
        """Return `read` for a class. With `names_records`, each record of a union that has several is a `Branch`."""
        return self.read

    def read_shown(self, payload: bytes) -> Any:
        """Read a value for `to_text`, whose result `write_text` encodes as the same value.

        It has the dates, times and decimals that Connect's logical types stand for. A value names its branch or its
        message, if its JSON alone would be written as another one.
        """
        value, type_ = self._read_for_json(payload), self.type_of(payload)
        if (key := id(type_)) not in self._to_shown:  # the codec keeps its types, whose hash is slow
            self._to_shown[key] = to_shown(type_)
        if convert := self._to_shown[key]:
            value = convert(value)
        if type(value) is str and type_.kind in _MIXED:
            return msgspec.Raw(to_json(value))  # without its quotes, it could be a number or malformed JSON
        return value

    @property
    def _read_for_json(self) -> Read:
        return self.read_exactly

    @cached_property
    def _to_shown(self) -> dict[int, Convert | None]:
        return {}

    @cached_property
    def _from_shown(self) -> Convert | None:
        return from_shown(self.type)

    def as_stored(self, value: Any) -> Any:
        """Undo the conversions of `read_shown`. It changes the value in place."""
        return self._from_shown(value) if self._from_shown else value

    def writer(self, prefix: bytes = b"", source: Source = PLAIN) -> Write:
        """Return a new function that checks a value, and encodes it after `prefix`."""
        raise NotImplementedError

    @cached_property
    def write(self) -> Write:
        return self.writer()

    def write_text(self, text: bytes) -> bytes:
        """Encode a value that is given as JSON, or as plain text if the schema is a string."""
        value = self.as_stored(self._parse(text))
        try:
            return self._write_parsed(value)
        except ValueError:
            if self.format != "JSON":
                self.convert(value)  # names what was given, such as a misspelled field, before what is missing
            raise

    def _parse(self, text: bytes) -> Any:
        if self.type.kind in ("string", "enum"):
            return text.decode()
        is_string = self.format == "JSON" and self.type.kind in _QUOTED and not self.type.is_connect
        return text.decode() if is_string and not text.startswith(b'"') else from_json(text)

    @cached_property
    def _write_parsed(self) -> Write:
        return self.writer(source=FROM_JSON)
