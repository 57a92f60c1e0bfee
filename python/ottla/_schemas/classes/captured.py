"""Reads the keys and the rows of change events into classes, whichever converter has written them.

Source: Debezium's envelope, and the formats of Kafka's `JsonConverter` and of Confluent's converters.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache, partial
from hashlib import md5
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

import msgspec

from ottla._schemas.classes.adapters import adapter_of
from ottla._schemas.classes.models import DURATION, OBJECT, Model
from ottla._schemas.formats.json_types import type_of_envelope
from ottla._schemas.logical import UNAVAILABLE
from ottla._schemas.registry.framing import is_framed, split_id, taking_ids
from ottla._schemas.types import ANY, TIMES, Type
from ottla._schemas.values import Convert, Converter, Mismatch, same

if TYPE_CHECKING:
    from ottla._schemas.registry.lookup import Schemas

PLANS_MAX: Final = 100

Plan = Callable[[Type | None], Convert]
"""Returns the conversion for the decoded values of a writer's type. JSON without a schema has none."""

_DATA: Final = UNAVAILABLE.encode()
_SCALARS: Final = frozenset(
    (UNAVAILABLE, _DATA, base64.b64encode(_DATA).decode(), json.dumps({UNAVAILABLE: UNAVAILABLE}))
)
_UUID: Final = str(UUID(bytes=md5(_DATA, usedforsecurity=False).digest(), version=3))
_DIGITS: Final = str(int.from_bytes(_DATA))
_BITS: Final = [bool(byte >> bit & 1) for byte in _DATA for bit in range(8)]
_REPEATS: Final = [_DATA.index(byte) for byte in _DATA]
_decode_exactly: Final = msgspec.json.Decoder(float_hook=Decimal).decode


class _WithSchema(msgspec.Struct, forbid_unknown_fields=True):
    schema: msgspec.Raw
    payload: msgspec.Raw


_decode_with_schema: Final = msgspec.json.Decoder(_WithSchema).decode


class _FromJson(Converter):
    def _allows_null(self, type_: Type) -> bool:
        return True  # the class decides


def is_unavailable(value: Any) -> bool:
    """Return whether a column's value is the placeholder, in the form that it has in the column's type."""
    if (kind := type(value)) is str or kind is bytes:
        return value in _SCALARS or (kind is str and len(value) >= len(_DIGITS) and _has_digits(value))
    if kind is Decimal:
        return _has_digits(str(value))
    if kind is dict:
        return UNAVAILABLE in value or any(is_unavailable(value.get(name)) for name in ("value", "wkb"))
    if kind is not list:
        return False
    if len(value) == 1:
        return is_unavailable(value[0]) or (isinstance(value[0], str | UUID) and str(value[0]) == _UUID)
    # An array of numbers or times has one element for each byte.
    return value == _BITS or (len(value) == len(_DATA) and list(map(value.index, value)) == _REPEATS)


def _has_digits(text: str) -> bool:
    return len(text) < 2000 and text.replace(".", "").lstrip("0").startswith(_DIGITS)


def reader(schemas: Callable[[], Schemas], plan: Plan) -> Callable[[bytes], Any]:
    """Return a deserializer for data with a schema id, for JSON next to its schema, and for JSON alone."""
    plain = plan(None)

    @lru_cache(PLANS_MAX)
    def registered(schema_id: Any, path: tuple[int, ...]) -> tuple[Any, Convert]:
        codec: Any = schemas().codec(schema_id)
        return (codec.message_reader(path), plan(codec.type_at(path))) if path else (codec.reader(), plan(codec.type))

    @lru_cache(PLANS_MAX)
    def embedded(schema: bytes) -> Convert:
        if (written := type_of_envelope(_decode_exactly(schema))) is ANY:
            return plain
        typed, convert = _FromJson(written), plan(written)
        return lambda value: None if value is None else convert(typed(value))

    def read(data: bytes) -> Any:
        if is_framed(data):
            (schema_id, payload), path = split_id(data), tuple[int, ...]()
            if schemas().codec(schema_id).format == "PROTOBUF":
                from ottla._schemas.formats.protobuf import read_indexes

                path, length = read_indexes(payload)
                payload = payload[length:]
            decode, convert = registered(schema_id, path)
            return convert(decode(payload, 0))
        try:
            both = _decode_with_schema(data)
        except msgspec.ValidationError:
            convert = plain
        else:
            convert, data = embedded(bytes(both.schema)), bytes(both.payload)
        return None if (value := _decode_exactly(data)) is None else convert(value)

    return taking_ids(read)


def part_of(written: Type | None, name: str) -> Type | None:
    """Return the type of a field, if it is known."""
    found = next((field.type for field in written.fields if field.name == name), None) if written else None
    return None if found is None or found.kind == "any" else found


def converter(written: Type | None, model: Model) -> Convert:
    """Return the conversion of a decoded row or column to the model's class."""
    if model.kind is dict:
        return same
    # Columns are matched by name in all formats: Protobuf's numbers say nothing about a class that selects some.
    adapt = _without_schema(model.type) if written is None else adapter_of(written, model, "JSON", list)
    return model.from_plain if adapt is None else lambda value: model.from_plain(adapt(value))


def _without_schema(wanted: Type) -> Convert:
    """Return the conversion of JSON whose fractions are `Decimal`s. It rejects what only the schema could explain."""
    if wanted.kind in TIMES or wanted.connect_name == DURATION:
        return _time_text
    if wanted.kind == "decimal":
        return _decimal
    if wanted.kind == "bytes":
        return lambda value: base64.b64decode(value, validate=True) if type(value) is str else value
    if wanted.kind == "double":
        return lambda value: float(value) if value in ("NaN", "Infinity", "-Infinity") else _with_floats(value)
    if wanted.kind not in ("record", "array", "map") and wanted.connect_name != OBJECT:
        return _with_floats
    fields = {field.name: _without_schema(field.type) for field in wanted.fields}
    other = _without_schema(wanted.parts[0]) if wanted.parts else _with_floats

    def convert(value: Any) -> Any:
        value = _decode_exactly(value) if type(value) is str else value  # a JSON column
        if type(value) is list:
            return [None if part is None else other(part) for part in value]
        if type(value) is not dict:
            return value
        found = {}
        for name, part in value.items():
            try:
                found[name] = None if part is None else fields.get(name, other)(part)
            except Mismatch as error:
                error.path.insert(0, name)
                raise
        return found

    return convert


_NEXT_STEP: Final = "Capture the table with AvroConverter, or with schemas.enable=true"


def _time_text(value: Any) -> Any:
    if type(value) is not str:
        raise Mismatch(f"is the number {value}, whose unit JSON without schemas does not say. {_NEXT_STEP}")
    return value


def _decimal(value: Any) -> Decimal:
    try:
        return Decimal(value if type(value) in (str, int, Decimal) else "")
    except ArithmeticError:
        raise Mismatch(f"is {value!r:.100}, which is no decimal without its schema. {_NEXT_STEP}") from None


def _with_floats(value: Any) -> Any:
    if type(value) is dict:
        return {name: _with_floats(part) for name, part in value.items()}
    return list(map(_with_floats, value)) if type(value) is list else float(value) if type(value) is Decimal else value


def key_plan(model: Model, written: Type | None) -> Convert:
    """The `Plan` for keys. A class must have all their columns, and any other type takes the only column."""
    if model.kind is dict:
        return same
    if model.type.kind != "record":
        is_record = written is not None and written.kind == "record" and len(written.fields) == 1
        column = part_of(written, written.fields[0].name) if written and is_record else written
        return partial(_only_column, converter(column, model), model.name)
    convert = converter(written, model)

    def whole(key: Any) -> Any:
        if type(key) is dict and (lost := [name for name in key if not model.reads(name)]):
            raise ValueError(f"the key has the column {lost[0]!r}, which tells rows apart: add it to {model.name}")
        return convert(key)

    return whole


def _only_column(convert: Convert, name: str, key: Any) -> Any:
    if type(key) is dict:
        if len(key) != 1:
            raise ValueError(f"the key has the columns {', '.join(key)}: use a class with these fields, not key={name}")
        (key,) = key.values()
    return convert(key)
