"""What all sinks that keep one row for each key share: omitted values, moved rows, and changes of the key's fields."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from ottla._common.fast_json import loads
from ottla._schemas.keys import Shape, key_change
from ottla.connect.api import BOOLEAN, BYTES, STRING, DataError, Schema, SchemaType, Setting, SinkRecord, array
from ottla.connect.connectors.changes.envelope import NEW_KEY, OLD_KEY
from ottla.connect.connectors.changes.types import unavailable, unavailable_json
from ottla.connect.schema import PerSchema

ON_KEY_CHANGE: Final = Setting(
    "The response to a key with other fields than earlier keys. continue: treat it as another key.",
    choices=("fail", "continue"),
)
_KINDS: Final = {"int": "number", "float": "number", "Decimal": "number", "str": "text", "UUID": "text", "NoneType": ""}
_KEY_FIELDS_MAX: Final = 100


def _has_placeholder(schema: Schema) -> bool:
    """A struct has one only in the bytes of a decimal or a geometry. Without those it would be a plausible value."""
    if schema.type is SchemaType.STRUCT:
        return any(field.name in ("value", "wkb") and field.schema.type is SchemaType.BYTES for field in schema.fields)
    if schema.type is SchemaType.ARRAY:
        return schema.element is not None and (not schema.element.fields or _has_placeholder(schema.element))
    return schema.type in (SchemaType.STRING, SchemaType.BYTES, SchemaType.MAP)


class Placeholder:
    """What a change event holds instead of a large value that is unchanged, and that the database's log omits.

    Attributes:
        marks: A serialized value with a placeholder has one of these, unless it is in an array of numbers or booleans.
        lengths: The lengths of those arrays.
    """

    def __init__(self, setting: str) -> None:
        text, data = unavailable(STRING, setting), unavailable(BYTES, setting)
        uuids = unavailable(array(replace(STRING, name="io.debezium.data.Uuid")), setting)
        scalars = [text, data, b64encode(data).decode()]
        self._json = unavailable_json(setting)
        self._scalars = frozenset([*scalars, self._json])
        self._nested = [*([each] for each in scalars), list(data), unavailable(array(BOOLEAN), setting), uuids]
        self._nested.append({text: text})
        self._forms = PerSchema(
            lambda row: [(f.name, unavailable(f.schema, setting)) for f in row.fields if _has_placeholder(f.schema)]
        )
        self.marks = {data, text.encode(), json.dumps(text)[1:-1].encode(), b64encode(data), uuids[0].encode()}
        self.lengths = len(data), 8 * len(data)

    def columns(self, row: Mapping[str, Any], schema: Schema | None) -> list[str]:
        """Return the fields of a row that hold the placeholder."""
        if schema is not None:
            return [name for name, form in self._forms(schema) if row.get(name) in (form, self._json)]
        return [
            name
            for name, value in row.items()
            if (value in self._scalars if type(value) in (str, bytes) else self._is_nested(value))
        ]

    def _is_nested(self, value: Any) -> bool:
        return type(value) in (list, dict) and value in self._nested


def is_moved_away(record: SinkRecord) -> bool:
    """Return whether a deletion begins the change of a row's key. The insertion that follows omits its large values."""
    return any(header.key == NEW_KEY for header in record.headers)


def old_keys(record: SinkRecord) -> list[Any]:
    """Return the possible forms of a row's previous key, if the record changes the key. A header has no schema."""
    return _keys_in(record, OLD_KEY)


def new_keys(record: SinkRecord) -> list[Any]:
    """Like `old_keys`, for the next key of a row that a deletion moves away."""
    return _keys_in(record, NEW_KEY)


def _keys_in(record: SinkRecord, name: str) -> list[Any]:
    found = [header.value for header in record.headers if header.key == name]
    for text in [key for key in found if isinstance(key, bytes | str)]:
        with suppress(ValueError, RecursionError):
            found.append(json.loads(text))
    return [key["payload"] if isinstance(key, dict) and key.keys() == {"schema", "payload"} else key for key in found]


def has_fields(key: Any) -> bool:
    """Return whether a key is a struct, or may be the text of a JSON object."""
    return key[:1] in (b"{", "{") if type(key) in (bytes, str) else isinstance(key, dict)


class KeyFields:
    """The fields of a target's keys. After most changes to them, a key would no longer find its row.

    Args:
        shape: The `shape` that was stored with the target.
        is_fixed: The target cannot tell keys apart by a field that the first key lacks.

    Attributes:
        shape: The kind of each field, in the order of the first key. It is empty for a field that was always null.
    """

    def __init__(self, shape: Shape, *, is_fixed: bool = False) -> None:
        self.shape, self._is_fixed = shape, is_fixed

    def check(self, key: Any, schema: Schema | None) -> None:
        """Note the fields of a key, or raise `DataError` if they have changed. Keys without fields are not checked."""
        if not has_fields(key):
            return
        if is_text := not isinstance(key, dict):
            try:
                key = loads(key)
            except (ValueError, RecursionError):
                return
        if (shape := {name: _kind(part) for name, part in key.items()}) == self.shape:
            return
        known = self.shape or shape
        optional = {f.name for f in schema.fields if f.schema.optional and f.schema.default is None} if schema else ()
        old = {name: kind for name, kind in known.items() if kind}
        new = {
            name: (kind or old[name]) + "?" * (name in known or (name in optional and not self._is_fixed))
            for name, kind in shape.items()
            if kind or name in old
        }
        change = key_change(old, new)
        if is_text and (differing := shape.keys() ^ known.keys()):  # the text is the identity, with its nulls
            change = change or f"the key's field {min(differing)!r} was added or removed"
        if change:
            raise DataError(
                f"{change}, so the key may not find its earlier row. Write to a new target, or restore the key with "
                "the transform ReplaceField$Key. If the topic has unrelated keys, set on.key.change=continue"
            )
        learned = {name: kind or known.get(name, "") for name, kind in shape.items() if name in known or name in new}
        if len(known | learned) > _KEY_FIELDS_MAX:
            raise DataError(
                f"the keys have more than {_KEY_FIELDS_MAX} fields, such as {[*known | learned][-1][:100]!r}, so their "
                "changes cannot be checked. To write them unchecked, set on.key.change=continue"
            )
        self.shape = known | learned


def _kind(value: Any) -> str:
    if type(value) is dict:
        return f"a record of {', '.join(sorted(map(str, value)))}"
    return _KINDS.get(type(value).__name__, type(value).__name__)
