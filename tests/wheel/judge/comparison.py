"""Compares what a reader returns with the reference library's value.

A reader may choose the form of a value, such as a `datetime` for its text, JSON text for an object, or another name
for a field. It may not lose, change or invent one. Nothing here uses Ottla.
"""

from __future__ import annotations

import json
import math
import re
import struct
from base64 import b64encode
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

COMPANION: Final = "__json"
NANOS: Final = "_nanos"
_METADATA: Final = re.compile(r"_kafka_.*|__connect_.*|_(partition|offset|timestamp|key|type)")


@dataclass(frozen=True)
class Comparison:
    """The rules for one topic and reader.

    Attributes:
        defaults: The defaults of the topic's JSON Schema by the name of their field, which a missing field may have.
        has_unions: A value may be a struct with one field that is set, for its branch of an Avro union.
        has_singles: A number may be the shortest text of a 32-bit float.
        has_booleans: Without it, 1 and 0 stand for true and false, as in MySQL.
        has_json_text: A string may be the JSON text of the value.
    """

    defaults: Mapping[str, list[Any]] = field(default_factory=dict)
    has_unions: bool = False
    has_singles: bool = False
    has_booleans: bool = True
    has_json_text: bool = True

    def of_row(self, expected: Any, row: Any) -> list[str]:
        """Compare a whole record. A table has a value that is not an object in the column `value`."""
        if not isinstance(row, dict):
            return list(self.differences(expected, row, ""))
        own = expected if isinstance(expected, dict) else {}
        columns = {name: cell for name, cell in row.items() if not _METADATA.fullmatch(name)}
        attempts = [
            list(self.differences(expected, columns | {name: row[name] for name in own.keys() & row.keys()}, "")),
            list(self.differences(expected, columns, "")),
        ]
        if "value" in columns or "value" + COMPANION in columns:
            attempts.insert(0 if not own else 2, list(self.differences({"value": expected}, columns, "")))
        return attempts[0] if all(attempts) else []

    def differences(self, expected: Any, found: Any, path: str) -> Iterator[str]:
        if self.has_json_text and isinstance(found, str) and not self._is_same_scalar(expected, found):
            found = _parsed(found)
        if isinstance(expected, dict) and isinstance(found, list) and all(type(one) is tuple for one in found):
            found = dict(found)  # a map of Arrow
        if self.has_unions and isinstance(found, dict):
            branches = [part for part in found.values() if part is not None]
            if len(branches) == 1 and self._is_same(expected, branches[0]):
                return
        if isinstance(expected, dict) and isinstance(found, dict):
            yield from self._of_fields(expected, found, path)
        elif isinstance(expected, list) and isinstance(found, list) and len(expected) == len(found):
            for one, other in zip(expected, found, strict=True):
                yield from self.differences(one, other, f"{path}[]")
        elif not self._is_same_scalar(expected, found):
            yield f"{path}: {found!r:.80} instead of {expected!r:.80}"

    def _is_same(self, expected: Any, found: Any) -> bool:
        return not any(self.differences(expected, found, ""))

    def _of_fields(self, expected: dict[Any, Any], found: dict[Any, Any], path: str) -> Iterator[str]:
        cells = _cells(found)
        renamed = {}
        for name, value in expected.items():
            if name in cells and self._is_same(value, cells[name]):
                del cells[name]
            elif value is not None:
                renamed[name] = value
        for name, value in renamed.items():
            others = (other for other in cells if _may_stand_for(other, str(name)))
            if (other := next((other for other in others if self._is_same(value, cells[other])), None)) is not None:
                del cells[other]
            else:
                yield from self.differences(value, cells.pop(name, None), f"{path}.{name}")
        for name, cell in cells.items():
            if not any(self._is_same(default, cell) for default in self.defaults.get(name, ())):
                yield f"{path}.{name}: {cell!r:.80} is not in the record"

    def _is_same_scalar(self, expected: Any, found: Any) -> bool:
        match expected, found:
            case bool(), _:
                return found is expected or (not self.has_booleans and found == int(expected))
            case _, bool():
                return False
            case float(), float() | int() | Decimal():
                return self._is_same_number(expected, found)
            case float(), "NaN":
                return math.isnan(expected)
            case (str(), bytes()) | (bytes(), str()):
                return _base64(expected) == _base64(found)
            case str(), UUID():
                return expected == str(found)
            case (str() | date() | time(), str() | date() | time()) if expected != found:
                return _moment(expected) == _moment(found) or _decimal(expected) == _decimal(found) != None  # noqa: E711
            case (str(), Decimal()) | (Decimal(), str()):
                return _decimal(expected) == _decimal(found)
        return bool(expected == found)

    def _is_same_number(self, expected: float, found: float | Decimal) -> bool:
        if math.isnan(expected):
            return math.isnan(found)
        if self.has_singles and abs(found) < 1e38 and struct.unpack("f", struct.pack("f", float(found)))[0] == expected:
            return True
        return float(found) == expected


def _cells(row: dict[Any, Any]) -> dict[Any, Any]:
    """Return the cells that are not null, with those of companions and nanoseconds back in their fields."""
    cells = {name: cell for name, cell in row.items() if cell is not None}
    for name in [name for name in cells if isinstance(name, str)]:
        if name.endswith(COMPANION) and (own := name.removesuffix(COMPANION)) not in cells:
            cells[own] = cells.pop(name)
        elif name.endswith(NANOS) and isinstance(moment := cells.get(own := name.removesuffix(NANOS)), datetime):
            cells[own] = f"{moment:%Y-%m-%dT%H:%M:%S}.{cells.pop(name):09}Z"
    return cells


def _may_stand_for(column: Any, name: str) -> bool:
    """A column that was renamed keeps the first letters and digits of its field's name."""
    return re.sub(r"[^a-z0-9]", "", name.lower())[:30] in re.sub(r"[^a-z0-9]", "", str(column).lower())


def loads(text: str | bytes) -> Any:
    return json.loads(text, parse_float=Decimal)


def _parsed(text: str) -> Any:
    try:
        return loads(text)
    except ValueError:
        return text


def _base64(value: str | bytes) -> str:
    return value if isinstance(value, str) else b64encode(value).decode()


def _decimal(value: Any) -> Decimal | None:
    return Decimal(value) if re.fullmatch(r"-?\d+\.\d+(E-\d+)?|\dE-\d+", str(value)) else None


def _moment(value: str | date | time) -> Any:
    """Return something that is equal for equal times, with their nanoseconds. A time without a zone is in UTC."""
    text = value if isinstance(value, str) else value.isoformat()
    fraction = match[1].rstrip("0") if (match := re.search(r":\d\d\.(\d+)", text)) else ""
    try:
        moment = datetime.fromisoformat(f"2000-01-01T{text}" if text[2:3] == ":" else text)
    except ValueError:
        return text
    return moment.replace(microsecond=0, tzinfo=moment.tzinfo or UTC), fraction


def defaults_of(schemas: Any) -> Iterator[tuple[str, Any]]:
    """Yield the name and the default of each property that has one, anywhere in JSON Schemas."""
    if isinstance(schemas, dict):
        for name, part in schemas.items():
            if isinstance(part, dict) and "default" in part:
                yield name, part["default"]
        schemas = list(schemas.values())
    if isinstance(schemas, list):
        for part in schemas:
            yield from defaults_of(part)
