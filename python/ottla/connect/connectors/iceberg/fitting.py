"""Fits records to the columns that a table already has.

A column keeps its type, or widens to one that holds its values exactly. A value that needs any other type goes to the
companion column `NAME__json`. A name that SQL engines cannot use, or cannot tell from another, gets a substitute.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterator, Sequence
from itertools import chain
from math import isnan
from typing import Any, Final

from msgspec.structs import replace

from ottla._columns.arrow import arrow_type
from ottla._columns.cells import is_json_text, is_text_decimal
from ottla._columns.column_names import COMPANION, substitute_name
from ottla._columns.widening import is_number, widened
from ottla._schemas.logical import LOGICAL, NANOSECONDS, logical_type
from ottla._schemas.resolution import counterparts, is_tagged, merged
from ottla._schemas.types import NULL, NUMBERS, TIMES, Field, Type, branch_names
from ottla._schemas.values import Mismatch, to_json
from ottla.connect.connectors.iceberg.columns import KAFKA_NAMES
from ottla.connect.connectors.values import inferred_type
from ottla.connect.convert.typed import untagged

Row = dict[str, Any]
Path = tuple[str, ...]
_COLLECTIONS: Final = {"array": "element", "map": "value"}
"""What a collection adds to the path of the fields in it."""
_COMPANION_TYPE: Final = Type("json", nullable=True)


def row_type_of(rows: Sequence[Row]) -> Type:
    """Return the record for objects without a schema, or raise `Mismatch`."""
    found = inferred_type(rows, strict=False)
    # A row cannot be JSON text, however many names it has. The table's own limit for columns applies.
    return found if found.kind == "record" else inferred_type(rows)


def keeps_types(old: Type, new: Type) -> bool:
    """Return whether no column of a type becomes text in a wider one. Queries of such a column would break."""
    if old is new or old.kind == "null" or _is_text(old):
        return True
    if _is_text(new):
        return False
    if old.kind == new.kind in _COLLECTIONS:
        return keeps_types(old.parts[0], new.parts[0])
    pairs = zip(counterparts(new.fields, old), new.fields, strict=True)
    return all(keeps_types(before.type, field.type) for before, field in pairs if before is not None)


def _is_text(type_: Type) -> bool:
    return is_json_text(type_) or is_text_decimal(type_)


class Fitting:
    """Changes the rows of one writer, and their type, so that a table holds them.

    Args:
        table: The record with all columns of the table.
        may_widen: Whether a column may get a wider type.
        fixed: The top-level columns that keep their types in any case.

    Attributes:
        companions: The paths of the fields that need a new companion column.
    """

    def __init__(self, table: Type, *, may_widen: bool, fixed: Collection[str] = ()) -> None:
        self._may_widen = may_widen
        self._fixed = fixed
        self._owners: dict[str, Path] = {_folded(path): path for path in _paths(table)}
        """The column that has each dotted name, ignoring case."""
        self._owners |= dict.fromkeys(KAFKA_NAMES, ())  # no field has the empty path
        self.companions: list[str] = []

    def fitted(self, writer: Type, rows: Sequence[Row], columns: Type) -> tuple[Type, Sequence[Row]]:
        """Return the type and the rows for `columns`, which is the table's version of the writer's record."""
        is_held = _holds(columns, writer, may_widen=self._may_widen and not self._fixed)
        if is_held and self._has_usable_names(writer) and not _has_json_text(columns):
            return writer, rows
        copies = _copied(list(rows))
        return self._record(writer, copies, columns, ()), copies

    def _has_usable_names(self, writer: Type) -> bool:
        return all(map(self._claim, _paths(writer)))

    def _claim(self, path: Path) -> bool:
        """Reserve a path's name for its column. Return False if it is unusable, or another column has it."""
        name = path[-1]
        return name.isprintable() and name != "" and self._owners.setdefault(_folded(path), path) == path

    # These methods change the rows in place. `prefix` is the path of their fields.

    def _record(self, writer: Type, rows: list[Row], columns: Type, prefix: Path) -> Type:
        named = tuple(self._named(field, rows, prefix) for field in writer.fields)
        fields = {field.name: field for field in named}
        for field, column in zip(named, counterparts(named, columns), strict=True):
            type_, misfits = self._field(field, rows, NULL if column is None else column.type, prefix)
            fields[field.name] = replace(field, type=type_)
            if column is not None and type_.kind != field.type.kind:
                fields[field.name] = replace(field, type=type_, default=column.default)
            if misfits:
                name = self._companion(field.name, fields, prefix)
                fields[name] = Field(name, _COMPANION_TYPE)
                for row in misfits:
                    row[name] = to_json(untagged(row[field.name])).decode()
                    row[field.name] = None
        return replace(writer, fields=tuple(fields.values()))

    def _named(self, field: Field, rows: list[Row], prefix: Path) -> Field:
        if self._claim((*prefix, field.name)):
            return field
        name = substitute_name(field.name)
        for row in rows:
            if field.name in row:
                row[name] = row.pop(field.name)
        return replace(field, name=name)

    def _companion(self, name: str, fields: dict[str, Field], prefix: Path) -> str:
        while name + COMPANION in fields:
            name += COMPANION
        if _folded((*prefix, name + COMPANION)) not in self._owners:
            self.companions.append(".".join((*prefix, name)))
        return name + COMPANION

    def _field(self, field: Field, rows: list[Row], column: Type, prefix: Path) -> tuple[Type, list[Row]]:
        """Return the type for the values of a field that its column holds, and the rows with other values."""
        present = [row for row in rows if row.get(field.name) is not None]
        written, misfits = field.type, list[Row]()
        path = (*prefix, field.name)
        may_widen = self._may_widen and path[0] not in self._fixed
        if not _holds(column, written, may_widen=may_widen) and not _have_records(column, written):
            written, misfits = self._split(field, present, column, may_widen=may_widen)
        left_out = set(map(id, misfits))
        values = [row[field.name] for row in present if id(row) not in left_out]
        return self._inner(written, values, column, path), misfits

    def _inner(self, written: Type, values: list[Any], column: Type, prefix: Path) -> Type:
        """Fit the records within a field's values."""
        if is_json_text(column) and not _has_stored_forms(written):
            return column  # the values keep their own form, without the nulls of a struct's other fields
        if written.kind in _COLLECTIONS:
            elements = _elements(values)
            inner_column = column.parts[0] if column.kind == written.kind else NULL
            element = self._inner(written.parts[0], elements, inner_column, (*prefix, _COLLECTIONS[written.kind]))
            return replace(written, parts=(element,))
        if is_tagged(written):
            return self._union(written, values, column, prefix)
        if _is_record(written):
            return self._record(written, values, column if _is_record(column) else NULL, prefix)
        return written

    def _union(self, written: Type, values: list[tuple[str, Any]], column: Type, prefix: Path) -> Type:
        known = dict(zip(branch_names(column), column.parts, strict=True)) if is_tagged(column) else {}
        parts = []
        for name, part in zip(branch_names(written), written.parts, strict=True):
            own = [value for tag, value in values if tag == name]
            parts.append(self._inner(part, own, known.get(name, NULL), (*prefix, name)))
        return replace(written, parts=tuple(parts))

    def _split(self, field: Field, rows: list[Row], column: Type, *, may_widen: bool) -> tuple[Type, list[Row]]:
        """Decide for each value whether it goes to the column, which cannot hold all of the field's type."""
        if _has_stored_forms(field.type) or _has_stored_forms(column) or _would_parse_text(column, field.type):
            return column, rows
        for widens in (may_widen, False):
            fit = [_fits(column, row[field.name], may_widen=widens) for row in rows]
            kept = [row[field.name] for row, fits in zip(rows, fit, strict=True) if fits]
            type_ = _type_in(column, kept)
            if _have_records(column, type_) or _holds(column, type_, may_widen=may_widen):
                return type_, [row for row, fits in zip(rows, fit, strict=True) if not fits]
        return column, rows


def _holds(column: Type, written: Type, *, may_widen: bool) -> bool:
    """Return whether a column holds all values of a type, if need be after it has widened."""
    if not may_widen:
        return _has_same_columns(column, written)
    try:
        return keeps_types(column, merged(column, written, strict=True))
    except Mismatch:
        return False


def _folded(path: Path) -> str:
    return ".".join(path).lower()


def _is_record(type_: Type) -> bool:
    return logical_type(type_).kind == "record" and bool(type_.fields)


def _members(type_: Type) -> Iterator[tuple[str, Type]]:
    if is_tagged(type_):
        return zip(branch_names(type_), type_.parts, strict=True)
    return ((field.name, field.type) for field in (type_.fields if _is_record(type_) else ()))


def _paths(type_: Type, prefix: Path = ()) -> Iterator[Path]:
    if type_.kind in _COLLECTIONS:
        yield from _paths(type_.parts[0], (*prefix, _COLLECTIONS[type_.kind]))
    for name, part in _members(type_):
        yield (*prefix, name)
        yield from _paths(part, (*prefix, name))


def _copied(value: Any) -> Any:
    """The records must stay as they are, because a batch that fails is converted again in parts."""
    if isinstance(value, dict):
        return {name: _copied(part) for name, part in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(map(_copied, value))
    return value


def _elements(collections: list[Any]) -> list[Any]:
    elements = chain.from_iterable(one.values() if isinstance(one, dict) else one for one in collections)
    return [element for element in elements if element is not None]


def _has_json_text(type_: Type) -> bool:
    return is_json_text(type_) or any(map(_has_json_text, (*type_.parts, *(field.type for field in type_.fields))))


def _has_same_columns(column: Type, written: Type) -> bool:
    """Return whether the values of a type need no conversion for a column. They may have further fields."""
    if "null" in (column.kind, written.kind) or is_json_text(column):
        return True
    if column.kind == written.kind in _COLLECTIONS:
        return _has_same_columns(column.parts[0], written.parts[0])
    if _is_record(column) and _is_record(written):
        pairs = zip(counterparts(written.fields, column), written.fields, strict=True)
        return all(_has_same_columns(own.type, field.type) for own, field in pairs if own is not None)
    return is_json_text(column) == is_json_text(written) and bool(arrow_type(column) == arrow_type(written))


def _have_records(column: Type, written: Type) -> bool:
    """Return whether both types are records, or the same collections of records. Their fields are fitted one by one."""
    if column.kind == written.kind in _COLLECTIONS:
        return _have_records(column.parts[0], written.parts[0])
    return _is_record(column) and _is_record(written)


def _has_stored_forms(type_: Type) -> bool:
    """Return whether the values of a type do not say what they are, like Debezium's number for a date."""
    if type_.kind in _COLLECTIONS:
        return _has_stored_forms(type_.parts[0])
    return is_tagged(type_) or type_.is_connect or type_.connect_name in LOGICAL or type_.logical in NANOSECONDS


def _would_parse_text(column: Type, written: Type) -> bool:
    """Return whether a column would read a string of Avro or Protobuf as JSON's are read, such as "abcd" as Base64."""
    if column.kind == written.kind in _COLLECTIONS:
        return _would_parse_text(column.parts[0], written.parts[0])
    return bool(written.wire) and written.kind == "string" and column.kind in ("bytes", "decimal", *TIMES)


def _is_exact_as_float(number: Any) -> bool:
    try:
        (single,) = struct.unpack("f", struct.pack("f", number))
    except (OverflowError, struct.error):
        return False
    return bool(single == number) or isnan(single)


def _fits(column: Type, value: Any, *, may_widen: bool) -> bool:
    if value is None or column.kind == "null" or is_json_text(column):
        return True
    if column.kind == "record":
        return isinstance(value, dict)
    if column.kind in _COLLECTIONS:
        is_alike = isinstance(value, list if column.kind == "array" else dict)
        return is_alike and all(_fits(column.parts[0], one, may_widen=may_widen) for one in _elements([value]))
    if column.kind == "float":
        return is_number(value) and _is_exact_as_float(value)
    found = widened(plain := replace(column, wire=""), [value])
    return found is plain or (may_widen and column.kind in NUMBERS and found.kind in ("decimal", "double"))


def _type_in(column: Type, values: list[Any]) -> Type:
    """Return the type of values for which `_fits` holds, in the terms of their column."""
    if not values or is_json_text(column):
        return column
    if column.kind in _COLLECTIONS:
        return replace(column, parts=(_type_in(column.parts[0], _elements(values)),))
    if column.kind in ("null", "record"):
        return inferred_type(values, strict=False)
    found = widened(plain := replace(column, wire=""), values)
    return column if found is plain else found
