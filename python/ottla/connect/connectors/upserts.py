"""What all sinks that keep one row for each key must know about change events, flattened or not."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from ottla.connect.api import BOOLEAN, BYTES, STRING, Schema, SinkRecord, array
from ottla.connect.connectors.changes.envelope import NEW_KEY, OLD_KEY
from ottla.connect.connectors.changes.types import unavailable
from ottla.connect.schema import PerSchema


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
        self._scalars = frozenset(scalars)
        self._nested = [*([each] for each in scalars), list(data), unavailable(array(BOOLEAN), setting), uuids]
        self._nested.append({text: text})
        self._forms = PerSchema(
            lambda row: [(f.name, form) for f in row.fields if (form := unavailable(f.schema, setting)) is not None]
        )
        self.marks = {data, text.encode(), json.dumps(text)[1:-1].encode(), b64encode(data), uuids[0].encode()}
        self.lengths = len(data), 8 * len(data)

    def columns(self, row: Mapping[str, Any], schema: Schema | None) -> list[str]:
        """Return the fields of a row that hold the placeholder."""
        if schema is not None:
            return [name for name, form in self._forms(schema) if row.get(name) == form]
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
    found = [header.value for header in record.headers if header.key == OLD_KEY]
    for text in [key for key in found if isinstance(key, bytes | str)]:
        with suppress(ValueError, RecursionError):
            found.append(json.loads(text))
    return [key["payload"] if isinstance(key, dict) and key.keys() == {"schema", "payload"} else key for key in found]
