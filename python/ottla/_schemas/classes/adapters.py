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
from ottla._schemas.logical import LOGICAL, NANOSECONDS, Logical, logical_type, moment_of, reader_of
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
_PYTHON_TYPES: Final[Mapping[str, type]] = {
    "array": list, "map": dict, "record": dict, "bytes": bytes, "string": str, "int": int, "long": int,
}  # fmt: skip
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
    if first is None:
        return second
    if second is None:
        return first
    return lambda value: second(first(value))


def _resolved(type_: Type, records: Mapping[str, Type]) -> Type:
    """Return the record that a recursion stands for, and any other type unchanged."""
    return records.get(type_.name, type_) if type_.kind == "recursion" else type_


def _branches(type_: Type) -> tuple[Type, ...]:
    return type_.parts if type_.kind == "union" else (type_,)


def _records_of(union: Type) -> list[Type]:
    return [part for part in union.parts if part.kind in ("record", "recursion")]


def _branch_of_kind(union: Type, kind: str) -> Type | None:
    return next((part for part in union.parts if part.kind == kind), None)


def _tags(record: Type) -> set[str]:
    """Return the names of the fields that have a constant, by which validation tells the classes of a union apart."""
    return {field.name for field in record.fields if len(field.type.symbols) == 1}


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
        written = _resolved(written, self._written)
        wanted = _resolved(wanted, self._wanted)
        if written.kind == "union":
            return self._from_union(written, wanted)
        if wanted.kind == "union":
            return self._into_union(written, wanted)
        if written.kind == wanted.kind == "record":
            return self._recursive(written, wanted) if is_recursion else self._record(written, wanted)
        if written.kind == wanted.kind and written.kind in ("array", "map"):
            if (inner := self.of(written.parts[0], wanted.parts[0])) is None:
                return None
            each = partial(_within, "", inner)
            if written.kind == "array":
                return lambda items: list(map(each, items))
            return lambda entries: {key: each(part) for key, part in entries.items()}
        return self._scalar(written, wanted)

    def _recursive(self, written: Type, wanted: Type) -> Convert | None:
        # A recursive record refers to its own adapter, which does not exist yet. The first pass assumes that the nested
        # records need no conversion. If no other field needs one either, that was right, and values pass through
        # unchanged. Otherwise a second pass builds the adapter, and the nested records look it up when they are read.
        pair = written.name, wanted.name
        if pair in self._may_be_none:
            return None
        if pair in self._open:
            return lambda value: (self._records[pair] or dict)(value)  # noqa: PLW0108  # not built yet
        if pair not in self._records:
            self._may_be_none.add(pair)
            needs_adapter = self._record(written, wanted) is not None
            self._may_be_none.remove(pair)
            self._open.add(pair)
            self._records[pair] = self._record(written, wanted) if needs_adapter else None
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
        by_name = self._by_record_name(written, wanted)
        by_type = self._by_python_type(written, wanted)
        if not by_name and not by_type:
            return None

        def adapt(value: Any) -> Any:
            convert = by_name.get(value.name) if type(value) is Branch else by_type.get(type(value))
            return value if convert is None else convert(value)

        return adapt

    def _by_record_name(self, union: Type, wanted: Type) -> dict[str, Convert]:
        records = _records_of(union)
        found = {record.name: convert for record in records if (convert := self.of(record, wanted))}
        strangers = [record for record in records if not _is_named(wanted, record)]
        uses_avro_names = self._format == "AVRO" and len(strangers) < len(records)
        if uses_avro_names:
            found |= {record.name: reject for record in strangers if (reject := self._unknown(record, wanted))}
        return found

    def _by_python_type(self, union: Type, wanted: Type) -> dict[type, Convert]:
        types = [_PYTHON_TYPES.get(part.kind) for part in union.parts]
        found = {}
        for python_type, part in zip(types, union.parts, strict=True):
            if python_type is None or types.count(python_type) > 1:
                continue
            if convert := self.of(part, wanted):
                found[python_type] = convert
        return found

    def _into_union(self, written: Type, wanted: Type) -> Convert | None:
        meant = logical_type(written)
        if written.kind == "record" and meant is written:
            return self._record_into_union(written, wanted)
        branch = _branch_of_kind(wanted, meant.kind)
        if branch is None and meant.kind == "local-timestamp":
            branch = _branch_of_kind(wanted, "timestamp")
        return None if branch is None else self.of(written, branch)

    def _record_into_union(self, written: Type, wanted: Type) -> Convert | None:
        records = _records_of(wanted)
        if len(records) == 1:
            return self.of(written, records[0])
        namesake = next((record for record in records if record.name == short_name(written.name)), None)
        if namesake is None:
            alike = [record for record in records if _field_names(record) == _field_names(written)]
            return self._unknown(written, wanted) if len(alike) > 1 and self._format != "JSON" else None
        convert = self.of(written, namesake)
        # Without a tag, the validation of the union would take the first class that has the record's fields.
        return convert if _tags(namesake) else _then(convert, self._model.validator_of(namesake))

    def _unknown(self, written: Type, wanted: Type) -> Convert | None:
        """Reject a record that validation would take for another class, unless a tag or a dict can decide."""
        written = _resolved(written, self._written)
        branches = [_resolved(part, self._wanted) for part in _branches(wanted)]
        if any(branch.kind == "map" or _tags(branch) & _field_names(written) for branch in branches):
            return None
        names = " or ".join(branch.name for branch in branches if branch.fields)

        def reject(_: Any) -> Any:
            raise Mismatch(f"is a {written.name}, and the class takes only {names}")

        return reject

    def _scalar(self, written: Type, wanted: Type) -> Convert | None:
        if (written.kind, written.wire, wanted.kind) == ("date", "message", "record"):
            return _date_fields
        if wanted.connect_name == DURATION and written.kind in ("int", "long"):
            return _to_duration(written)
        meant = logical_type(written)
        logical = LOGICAL.get(written.connect_name) or NANOSECONDS.get(written.logical)
        if meant is written or logical is None:
            return self._plain_scalar(written, wanted)
        return self._logical_scalar(meant, logical, wanted)

    def _plain_scalar(self, written: Type, wanted: Type) -> Convert | None:
        if written.kind in TIMES and wanted.kind in TIMES and written.unit_ns == 1:  # it is read as it is stored
            return partial(moment_of, written.kind, 1)
        kinds = written.kind, wanted.kind
        if kinds in _PROMOTIONS and self._format != "JSON":
            return _PROMOTIONS[kinds]
        return _CASTS.get(kinds)

    def _logical_scalar(self, meant: Type, logical: Logical, wanted: Type) -> Convert | None:
        if meant.kind == "json":
            return None if wanted.kind == "string" or self._model.parses_json else msgspec.json.decode
        if meant.kind in TIMES and wanted.kind in TIMES:
            return reader_of(logical)
        if meant.kind == "decimal" and wanted.kind in ("decimal", "double", "long"):
            return _then(reader_of(logical, meant.scale), _CASTS.get((meant.kind, wanted.kind)))
        return None


def _to_duration(written: Type) -> Convert | None:
    """Convert a number whose unit is known to a `timedelta`. Validation would take it for seconds."""
    meant = logical_type(written)
    if written.connect_name in _DURATION_UNITS_NS:
        unit_ns = _DURATION_UNITS_NS[written.connect_name]
    elif meant.kind == "time":
        unit_ns = meant.unit_ns
    else:
        return None
    return lambda number: timedelta(microseconds=number * unit_ns // US)


def _date_fields(value: Any) -> Any:
    """Give a class with `year`, `month` and `day` a `google.type.Date`. One that is no whole date has them already."""
    return {"year": value.year, "month": value.month, "day": value.day} if isinstance(value, date) else value


def _is_named(wanted: Type, record: Type) -> bool:
    """Return whether a type, or one of its branches, has the name of a record."""
    return any(part.name == short_name(record.name) for part in _branches(wanted))


def _field_names(record: Type) -> set[str]:
    return {field.name for field in record.fields}


def _renamed(written: Type, wanted: Type, registered: Subjects) -> dict[str, Field]:
    """Return the message's fields that a class has under another name, by that name.

    A name has the number that it has in another version of the message. Otherwise a class numbers its fields in order,
    unless it has a field of the message at another number: it is then a selection of the fields, and only names count.

    Raises:
        Mismatch: The class has fewer fields than the message, so a new name may be a renamed field or another one.
    """
    unread = {field.number: field for field in written.fields if field.name not in _field_names(wanted)}
    missing = [field for field in wanted.fields if field.name not in _field_names(written)]
    if not unread or not missing:
        return {}
    subjects = registered()
    known = {name: number for subject in subjects for name, number in subject.of(written.name).by_name.items()}
    numbers = _numbers_of_class(written, wanted, known)
    found = {}
    for field in missing:
        old = unread.pop(numbers.get(field.name, 0), None)
        if old is None or is_reused(subjects, written.name, old.number, old.name, field.name):
            continue
        if not _is_compatible(old.type, field.type):
            continue
        if field.name not in known and len(wanted.fields) < len(written.fields):
            raise Mismatch(
                f"has no field {field.name!r}, and the class {wanted.name} has that at the number of {old.name!r}: "
                f"give the class all fields of the message {written.name}, in their order"
            )
        found[field.name] = old
    return found


def _numbers_of_class(written: Type, wanted: Type, known: dict[str, int]) -> dict[str, int]:
    """Return the positions of a class's fields, unless a registered version has one of them at another number."""
    positions = {field.name: number for number, field in enumerate(wanted.fields, 1)}
    numbers = known | {field.name: field.number for field in written.fields}
    is_in_order = all(numbers.get(name, position) == position for name, position in positions.items())
    return positions if is_in_order else known


def _is_compatible(written: Type, wanted: Type) -> bool:
    return _family(wanted) in (_family(written), _family(logical_type(written)))


def _family(type_: Type) -> str:
    """Return what the types have in common between which a Protobuf field may change."""
    if type_.kind in NUMBERS:
        return "float" if type_.kind in ("float", "double") else "integer"
    if type_.kind in (*_TEXTS, "bytes"):
        return "text"
    return "record" if type_.kind == "recursion" else type_.kind
