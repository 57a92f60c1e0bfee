"""Converts what a codec reads to what a class validates, where their types differ.

An adapter is derived once for each writer's schema, and touches only the fields that need it. Most schemas need none.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import date, timedelta
from functools import partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ottla._schemas.classes.models import DURATION, Model
from ottla._schemas.logical import LOGICAL, NANOSECONDS, logical_type, moment_of, reader_of
from ottla._schemas.registry.history import Numbers, is_reused
from ottla._schemas.resolution import short_name
from ottla._schemas.types import NUMBERS, TIMES, US, Field, Type
from ottla._schemas.values import Branch, Convert, Mismatch

_TEXTS: Final = ("string", "enum", "uuid", "local-timestamp")
_CASTS: Final[Mapping[tuple[str, str], Convert]] = {("decimal", "double"): float, ("uuid", "string"): str}
_PROMOTIONS: Final[Mapping[tuple[str, str], Convert]] = {
    ("bytes", "string"): bytes.decode,
    ("string", "bytes"): str.encode,
}
"""Avro and Protobuf store both alike."""
_DURATION_UNITS_NS: Final = {"io.debezium.time.MicroDuration": US, "io.debezium.time.NanoDuration": 1}
Subjects = Callable[[], Sequence[Numbers]]
"""Returns the field numbers in each subject of the writer's Protobuf schema."""


def adapter_of(written: Type, model: Model, format: str, numbers: Subjects) -> Convert | None:
    """Return the conversion for the values of a writer's type, or None if they need none. It raises `ValueError`."""
    convert = _Adapters(model, format, numbers).of(written, model.type)
    return convert and partial(_within, "", convert)


def with_written_names(written: Type, wanted: Type, numbers: Subjects) -> Type:
    """Return a class's type in which each renamed Protobuf field has the name that the writer uses as an alias."""
    if written.kind == wanted.kind and wanted.kind in ("array", "map"):
        return replace(wanted, parts=(with_written_names(written.parts[0], wanted.parts[0], numbers),))
    if written.kind != "record" or wanted.kind != "record":
        return wanted
    sources = _renamed(written, wanted, numbers) | {field.name: field for field in written.fields}
    fields = []
    for field in wanted.fields:
        if (source := sources.get(field.name)) is not None:
            aliases = () if source.name == field.name else (source.name,)
            field = replace(field, type=with_written_names(source.type, field.type, numbers), aliases=aliases)
        fields.append(field)
    return replace(wanted, fields=tuple(fields))


def _within(name: str, convert: Convert, value: Any) -> Any:
    try:
        return None if value is None else convert(value)
    except (ValueError, TypeError, ArithmeticError, KeyError, RecursionError) as error:
        mismatch = error if isinstance(error, Mismatch) else Mismatch(f"does not fit the class: {error}")
        mismatch.path[:0] = [name] if name else []
        raise mismatch from None


def _then(first: Convert | None, second: Convert | None) -> Convert | None:
    return (lambda value: second(first(value))) if first and second else first or second


class _Adapters:
    def __init__(self, model: Model, format: str, numbers: Subjects) -> None:
        self._model, self._format, self._numbers = model, format, numbers
        self._written: dict[str, Type] = {}
        self._wanted: dict[str, Type] = {}
        self._records: dict[tuple[str, str], Convert | None] = {}
        self._open: set[tuple[str, str]] = set()
        self._may_be_none: set[tuple[str, str]] = set()

    def of(self, written: Type, wanted: Type) -> Convert | None:
        is_recursion = "recursion" in (written.kind, wanted.kind)
        written = self._written.get(written.name, written) if written.kind == "recursion" else written
        wanted = self._wanted.get(wanted.name, wanted) if wanted.kind == "recursion" else wanted
        if written.kind == "union":
            return self._from_union(written, wanted)
        if wanted.kind == "union":
            return self._into_union(written, wanted)
        if written.kind == wanted.kind == "record":
            return self._once(written, wanted) if is_recursion else self._record(written, wanted)
        if written.kind == wanted.kind and written.kind in ("array", "map"):
            if (inner := self.of(written.parts[0], wanted.parts[0])) is None:
                return None
            each = partial(_within, "", inner)
            if written.kind == "array":
                return lambda items: list(map(each, items))
            return lambda entries: {key: each(part) for key, part in entries.items()}
        return self._scalar(written, wanted)

    def _once(self, written: Type, wanted: Type) -> Convert | None:
        """Adapt a record within itself. It needs an adapter only if it does so when that is assumed not to be so."""
        pair = written.name, wanted.name
        if pair in self._may_be_none:
            return None
        if pair in self._open:
            return lambda value: (self._records[pair] or dict)(value)  # noqa: PLW0108  # not built yet
        if pair not in self._records:
            self._may_be_none.add(pair)
            found = self._record(written, wanted)
            self._may_be_none.remove(pair)
            self._open.add(pair)
            self._records[pair] = found and self._record(written, wanted)
            self._open.remove(pair)
        return self._records[pair]

    def _record(self, written: Type, wanted: Type) -> Convert | None:
        self._written[written.name], self._wanted[wanted.name] = written, wanted
        by_name = {field.name: field for field in written.fields}
        renamed = _renamed(written, wanted, self._numbers) if self._format == "PROTOBUF" else {}
        steps = []
        for field in wanted.fields:
            if (source := by_name.get(field.name) or renamed.get(field.name)) is not None:
                convert = self.of(source.type, field.type)
                if convert is not None or source.name != field.name:
                    steps.append((source.name, field.name, convert))

        def adapt(value: dict[str, Any]) -> dict[str, Any]:
            for source, name, convert in steps:
                if source in value:
                    part = value.pop(source)
                    value[name] = part if convert is None else _within(source, convert, part)
            return value

        return adapt if steps else None

    def _from_union(self, written: Type, wanted: Type) -> Convert | None:
        """Adapt the branches that a value tells apart: records by name, and others by their Python type."""
        records = [part for part in written.parts if part.kind in ("record", "recursion")]
        named = {part.name: convert for part in records if (convert := self.of(part, wanted))}
        if self._format == "AVRO" and any(_is_named(wanted, part) for part in records):  # the class has its names
            named |= {p.name: fail for p in records if not _is_named(wanted, p) and (fail := self._unknown(p, wanted))}
        kinds = {"array": list, "map": dict, "record": dict, "bytes": bytes, "string": str, "int": int, "long": int}
        classes = [kinds.get(part.kind) for part in written.parts]
        others = {
            kind: convert
            for kind, part in zip(classes, written.parts, strict=True)
            if kind and classes.count(kind) == 1 and (convert := self.of(part, wanted))
        }

        def adapt(value: Any) -> Any:
            convert = named.get(value.name) if type(value) is Branch else others.get(type(value))
            return value if convert is None else convert(value)

        return adapt if named or others else None

    def _into_union(self, written: Type, wanted: Type) -> Convert | None:
        records = [part for part in wanted.parts if part.kind in ("record", "recursion")]
        if written.kind == "record" and logical_type(written) is written:
            same = [part for part in records if part.name == written.name.rpartition(".")[2]]
            if len(records) == 1:
                return self.of(written, records[0])
            if not same:
                alike = [part for part in records if _field_names(part) == _field_names(written)]
                return self._unknown(written, wanted) if len(alike) > 1 and self._format != "JSON" else None
            has_tag = any(len(field.type.symbols) == 1 for field in same[0].fields)
            return _then(self.of(written, same[0]), None if has_tag else self._model.validator_of(same[0]))
        for kind in (logical_type(written).kind, "timestamp" * (logical_type(written).kind == "local-timestamp")):
            if same := [part for part in wanted.parts if part.kind == kind]:
                return self.of(written, same[0])
        return None

    def _unknown(self, written: Type, wanted: Type) -> Convert | None:
        """Reject a record that validation would take for another class, unless a tag or a dict can decide."""
        parts = wanted.parts if wanted.kind == "union" else (wanted,)
        parts = tuple(self._wanted.get(part.name, part) if part.kind == "recursion" else part for part in parts)
        tags = {field.name for part in parts for field in part.fields if len(field.type.symbols) == 1}
        written = self._written.get(written.name, written) if written.kind == "recursion" else written
        if tags & _field_names(written) or any(part.kind == "map" for part in parts):
            return None
        names = " or ".join(part.name for part in parts if part.fields)

        def reject(_: Any) -> Any:
            raise Mismatch(f"is a {written.name}, and the class takes only {names}")

        return reject

    def _scalar(self, written: Type, wanted: Type) -> Convert | None:
        meant, logical = logical_type(written), LOGICAL.get(written.connect_name) or NANOSECONDS.get(written.logical)
        if (written.kind, written.wire, wanted.kind) == ("date", "message", "record"):
            return _date_fields
        if wanted.connect_name == DURATION and written.kind in ("int", "long"):  # a bare number would be seconds
            unit_ns = _DURATION_UNITS_NS.get(written.connect_name) or (meant.kind == "time" and meant.unit_ns)
            return (lambda number: timedelta(microseconds=number * unit_ns // US)) if unit_ns else None
        if meant is written or logical is None:
            if written.kind in TIMES and written.unit_ns == 1 and wanted.kind in TIMES:  # read as it is stored
                return partial(moment_of, written.kind, 1)
            promotions = {} if self._format == "JSON" else _PROMOTIONS
            return promotions.get(pair := (written.kind, wanted.kind)) or _CASTS.get(pair)
        if meant.kind == "json":
            return None if wanted.kind == "string" or self._model.parses_json else msgspec.json.decode
        if meant.kind in TIMES and wanted.kind in TIMES:
            return reader_of(logical)
        if meant.kind == "decimal" and wanted.kind in ("decimal", "double", "long"):
            return _then(reader_of(logical, meant.scale), _CASTS.get((meant.kind, wanted.kind)))
        return None


def _date_fields(value: Any) -> Any:
    """Give a class with `year`, `month` and `day` a `google.type.Date`. One that is no whole date has them already."""
    return {"year": value.year, "month": value.month, "day": value.day} if isinstance(value, date) else value


def _is_named(wanted: Type, record: Type) -> bool:
    """Return whether a type, or one of its branches, has the name of a record."""
    return any(part.name == short_name(record.name) for part in (wanted.parts if wanted.kind == "union" else (wanted,)))


def _field_names(record: Type) -> set[str]:
    return {field.name for field in record.fields}


def _renamed(written: Type, wanted: Type, registered: Subjects) -> dict[str, Field]:
    """Return the message's fields that a class has under another name, by that name.

    A name has the number that it has in another version of the message. Otherwise a class numbers its fields in order,
    unless it has a field of the message at another number: it is then a selection of the fields, and only names count.

    Raises:
        Mismatch: The class has fewer fields than the message, so a new name may be a renamed field or another one.
    """
    positions = {field.name: number for number, field in enumerate(wanted.fields, 1)}
    left = {field.number: field for field in written.fields if field.name not in positions}
    names = {field.name for field in written.fields}
    missing = [field for field in wanted.fields if field.name not in names]
    if not (left and missing):
        return {}
    subjects, own = registered(), {field.name: field.number for field in written.fields}
    numbers = {name: number for subject in subjects for name, number in subject.of(written.name).by_name.items()}
    is_in_order = all((numbers | own).get(name, position) == position for name, position in positions.items())
    found = {}
    for field in missing:
        old = left.pop((positions if is_in_order else numbers).get(field.name, 0), None)
        if old is None or is_reused(subjects, written.name, old.number, old.name, field.name):
            continue
        if _is_compatible(old.type, field.type):
            if field.name not in numbers and len(wanted.fields) < len(written.fields):
                raise Mismatch(
                    f"has no field {field.name!r}, and the class {wanted.name} has that at the number of {old.name!r}: "
                    f"give the class all fields of the message {written.name}, in their order"
                )
            found[field.name] = old
    return found


def _is_compatible(written: Type, wanted: Type) -> bool:
    return _family(wanted) in (_family(written), _family(logical_type(written)))


def _family(type_: Type) -> str:
    """Return what the types have in common between which a Protobuf field may change."""
    if type_.kind in NUMBERS:
        return "float" if type_.kind in ("float", "double") else "integer"
    return "text" if type_.kind in (*_TEXTS, "bytes") else "record" if type_.kind == "recursion" else type_.kind
