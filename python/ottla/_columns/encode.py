"""The inverse of `decode`: the values that a format's writer or a class takes, from columns. Requires `pyarrow`.

Each conversion knows up to three types: the column's Arrow type, the type that the column was decoded as (`shown`),
and the type of the writer (`wanted`). What fits none of the rules here stays as it is, and the writer rejects it.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, time
from decimal import Decimal
from functools import partial
from itertools import islice
from typing import Any, Final, Literal, get_args

import pyarrow as pa
import pyarrow.compute as pc

from ottla._columns.cells import is_json_text
from ottla._columns.marks import marked_type
from ottla._schemas.logical import DAY, INFINITE, logical_type, moment_of, with_nanos
from ottla._schemas.resolution import BRANCH, branch_for, flattened, is_tagged, row_type, short_name
from ottla._schemas.shown import from_shown
from ottla._schemas.types import ANY, MS, US, Kind, Type, branch_names
from ottla._schemas.values import Branch, Convert, from_json, to_json

_INTEGERS: Final = ("int", "long", "unsigned")
_FLOATS: Final = ("float", "double")
_NOT_FINITE: Final = ("NaN", "Infinity", "-Infinity")
_UNITS_NS: Final = {"s": 1000 * MS, "ms": MS, "us": US, "ns": 1}
_NANOS_SUFFIX: Final = "_nanos"


def _named(branch: Type, value: Any) -> Any:
    """Choose the branch of an Avro union, or the message of a Protobuf file."""
    return Branch.of(branch.name, value) if branch.kind == "record" else (branch.name or branch.wire, value)


@dataclass(frozen=True)
class Target:
    """What takes the values.

    Attributes:
        type: The type of its schema or its class.
        format: The format that it writes.
        is_class: A class validates the values. Otherwise a codec writes them, in the form in which it stores them.
        choose: Returns the value for one branch of a union. A codec needs it only if its union names its branches.
    """

    type: Type = ANY
    format: Literal["AVRO", "PROTOBUF", "JSON"] = "JSON"
    is_class: bool = False
    choose: Callable[[Type, Any], Any] = _named


def encode(batch: Any, target: Target, *, is_decoded: bool = False) -> list[Any]:
    """Return a dict for each row of a `pyarrow.RecordBatch`, whose columns are the fields of the target's type.

    Args:
        batch: The columns. If the type has several kinds of records, `_type` or the values say which a row is.
        target: What takes the values.
        is_decoded: The columns come from `decode`, so text is JSON wherever the target's type would have such a column.
    """
    shown = {field.name: field.type for field in row_type(flattened(target.type)).fields}
    columns = {
        field.name: _Column(array, marked_type(field), shown.get(field.name))
        for field, array in zip(batch.schema, batch.columns, strict=True)
    }
    return _Encoder(target, is_decoded).rows(columns, batch.num_rows)


def encode_column(array: Any, field: Any, target: Target, *, is_decoded: bool = False) -> list[Any]:
    """Like `encode`, for a column that holds the whole values. `field` is its `pyarrow.Field`."""
    return _Encoder(target, is_decoded).values(_Column(array, marked_type(field), target.type), target.type)


@dataclass(frozen=True)
class _Column:
    """An Arrow array, with the type that it was decoded as, or else the one that it would have in the target's scan."""

    array: Any
    marked: Type | None
    assumed: Type | None

    def child(self, array: Any, inner: Callable[[Type], Type | None]) -> _Column:
        marked = None if self.marked is None else inner(self.marked)
        return _Column(array, marked, None if self.assumed is None else inner(self.assumed))

    def children(self) -> dict[str, _Column]:
        pairs = zip(self.array.type, self.array.flatten(), strict=True)
        return {field.name: self.child(array, partial(_member, field.name)) for field, array in pairs}


def _member(name: str, type_: Type) -> Type | None:
    """Return the type of a record's field, or of a union's branch."""
    if type_.kind == "union":
        return dict(zip(branch_names(type_), type_.parts, strict=True)).get(name)
    return next((field.type for field in type_.fields if field.name == name), None)


def _element(type_: Type) -> Type | None:
    return type_.parts[0] if type_.kind in ("array", "map") else None


class _Encoder:
    def __init__(self, target: Target, is_decoded: bool) -> None:
        self._target, self._is_decoded = target, is_decoded
        self._records: dict[str, Type] = {}
        """The named records so far, for the values of their recursive fields."""

    def rows(self, columns: Mapping[str, _Column], count: int) -> list[Any]:
        wanted = self._target.type
        if wanted.kind != "union" or any(part.kind != "record" for part in wanted.parts):
            return self._dicts(columns, count, wanted)
        found: list[Any] = [None] * count
        for at, positions in _rows_by_branch(columns, count, wanted).items():
            branch = flattened(wanted) if at is None else wanted.parts[at]
            own = {name: _Column(c.array.take(positions), c.marked, c.assumed) for name, c in columns.items()}
            if at is not None and _member(BRANCH, branch) is None:
                own.pop(BRANCH, None)
            for position, row in zip(positions, self._dicts(own, len(positions), branch), strict=True):
                found[position] = row if at is None else self._chosen(wanted, branch, row)
        return found

    def values(self, column: _Column, wanted: Type) -> list[Any]:
        """Convert a column. A null stays None."""
        array, types = column.array, pa.types
        if wanted.kind == "recursion":
            wanted = self._records.get(wanted.name, ANY)
        if types.is_dictionary(array.type):
            return self.values(_Column(array.dictionary_decode(), column.marked, column.assumed), wanted)
        if types.is_struct(array.type):
            return self._union(column, wanted) if _is_union(column, wanted) else self._structs(column, wanted)
        if types.is_map(array.type) or (wanted.kind == "map" and _has_entries(array.type)):
            return self._maps(column, wanted)
        if _is_list(array.type):
            elements = self.values(column.child(array.flatten(), _element), _element(wanted) or ANY)
            return _grouped(array, elements, list)
        if _is_text(array.type):
            return self._texts(column, wanted)
        if types.is_decimal(array.type):
            return _each(array.to_pylist(), self._from_decimal(wanted, array.type.scale))
        if types.is_temporal(array.type) and not (types.is_duration(array.type) or types.is_interval(array.type)):
            return self._stored(_moments(array, wanted), wanted)
        return list(array.to_pylist())

    # Nested columns

    def _structs(self, column: _Column, wanted: Type) -> list[Any]:
        dicts = self._dicts(column.children(), len(column.array), wanted)
        return [row if is_valid else None for row, is_valid in zip(dicts, _validity(column.array), strict=True)]

    def _dicts(self, columns: Mapping[str, _Column], count: int, wanted: Type) -> list[dict[str, Any]]:
        if wanted.kind == "record":
            self._records[wanted.name] = wanted
        declared = {field.name: field.type for field in wanted.fields}
        other = _element(wanted) or ANY
        nanos = {} if self._target.is_class else _nanos_columns(columns, declared)
        rows: list[dict[str, Any]] = [{} for _ in range(count)]
        for name, column in columns.items():
            if name in nanos.values():
                continue
            type_ = declared.get(name, other)
            values = self.values(column, type_)
            if name in nanos:
                fractions = self.values(columns[nanos[name]], ANY)
                values = list(map(_with_fraction, values, fractions))
            keeps_null = self._keeps_null(wanted, declared.get(name))
            for row, value in zip(rows, values, strict=True):
                if value is not None or keeps_null:
                    row[name] = value
        return rows

    def _keeps_null(self, owner: Type, field: Type | None) -> bool:
        """Return whether a null is the field's value. A column is also null where a record lacks the field."""
        if field is None:
            return owner.kind not in ("record", "map")
        return field.nullable or self._target.format != "JSON"

    def _union(self, column: _Column, wanted: Type) -> list[Any]:
        found: list[Any] = [None] * len(column.array)
        for name, child in column.children().items():
            if child.array.null_count == len(child.array):
                continue
            branch = _branch_of(wanted, name, child.marked)
            values = self.values(child, branch or (ANY if wanted.kind == "union" else wanted))
            for position, value in enumerate(values):
                if value is not None:
                    found[position] = value if branch is None else self._chosen(wanted, branch, value)
        return found

    def _chosen(self, union: Type, branch: Type, value: Any) -> Any:
        return self._target.choose(branch, value) if self._target.is_class or is_tagged(union) else value

    def _maps(self, column: _Column, wanted: Type) -> list[Any]:
        array = column.array
        if pa.types.is_map(array.type):
            array = array.cast(pa.list_(pa.struct([array.type.key_field, array.type.item_field])))
        keys, items = array.flatten().flatten()
        values = self.values(column.child(items, _element), _element(wanted) or ANY)
        return _grouped(array, list(zip(keys.to_pylist(), values, strict=True)), dict)

    # Scalar columns

    def _texts(self, column: _Column, wanted: Type) -> list[Any]:
        texts, meant = column.array.to_pylist(), logical_type(wanted)
        if column.marked is not None:
            is_json = is_json_text(column.marked)
        else:
            is_json = self._is_decoded and column.assumed is not None and is_json_text(logical_type(column.assumed))
        if is_json:
            return _each(texts, partial(self._from_json_text, wanted))
        if meant.kind == "decimal" and not self._writes_decimals_as_text(wanted):
            return self._stored(_each(texts, _decimal_or_text), wanted)
        if wanted.kind == "string" or meant.kind in ("enum", "uuid", "bytes", "decimal"):
            return list(texts)
        return _each(texts, partial(self._from_other_text, wanted))

    def _from_other_text(self, wanted: Type, text: str) -> Any:
        """Convert text that is not known to be JSON. It is, if the target needs an object, a list or a number."""
        if wanted is ANY:  # no type says that the field is untyped
            return text
        is_scalar = wanted.kind in (*_INTEGERS, *_FLOATS, "boolean")
        if text.startswith(("{", "[")) or (is_scalar and self._is_decoded):
            return self._from_json_text(wanted, text)
        return text

    def _from_json_text(self, wanted: Type, text: str) -> Any:
        try:
            value = from_json(text)
        except ValueError:
            value = text  # a string has no quotes, unless it could be taken for JSON
        return self._restored(value, wanted)

    def _restored(self, value: Any, wanted: Type) -> Any:
        """Convert parsed JSON, which has bytes in Base64, and the name of a union's record around its fields."""
        if wanted.kind == "recursion":
            wanted = self._records.get(wanted.name, ANY)
        if wanted.kind == "union":
            return self._restored_branch(value, wanted)
        if isinstance(value, list):
            return [self._restored(part, _element(wanted) or ANY) for part in value]
        if isinstance(value, dict):
            if wanted.kind == "record":
                self._records[wanted.name] = wanted
            declared, other = {field.name: field.type for field in wanted.fields}, _element(wanted) or ANY
            return {name: self._restored(part, declared.get(name, other)) for name, part in value.items()}
        if isinstance(value, Decimal) and self._target.is_class and wanted.kind != "decimal":
            return float(value)
        if isinstance(value, str) and self._target.format != "JSON":
            if wanted.kind == "bytes":
                return base64.b64decode(value)
            if wanted.kind in _FLOATS and value in _NOT_FINITE:
                return float(value)
        return value

    def _restored_branch(self, value: Any, union: Type) -> Any:
        parts = [self._records.get(part.name, part) if part.kind == "recursion" else part for part in union.parts]
        if isinstance(value, dict) and len(value) == 1 and self._target.format == "AVRO":
            ((name, fields),) = value.items()
            for part in parts:
                if part.kind == "record" and isinstance(fields, dict) and short_name(name) == short_name(part.name):
                    return self._chosen(union, part, self._restored(fields, part))
        kinds = ("record", "map") if isinstance(value, dict) else ("array",) if isinstance(value, list) else ()
        candidates = [part for part in parts if part.kind in kinds]
        return self._restored(value, candidates[0] if len(candidates) == 1 else ANY)

    def _from_decimal(self, wanted: Type, scale: int) -> Convert:
        """A column is also a decimal if its integers or its fractions are too wide for another type."""
        if self._writes_decimals_as_text(wanted):
            return lambda number: f"{number:f}"
        if logical_type(wanted).kind == "decimal":
            return self._to_stored(wanted) or Decimal
        if wanted.kind in _FLOATS and (self._target.is_class or self._target.format != "JSON"):
            return float
        return _int_if_whole if scale == 0 or wanted.kind in _INTEGERS else Decimal

    def _writes_decimals_as_text(self, wanted: Type) -> bool:
        is_codec = self._target.format == "JSON" and not self._target.is_class
        return is_codec and wanted.kind == "decimal" and not wanted.is_connect

    def _stored(self, values: list[Any], wanted: Type) -> list[Any]:
        convert = self._to_stored(wanted)
        return values if convert is None else _each(values, convert)

    def _to_stored(self, wanted: Type) -> Convert | None:
        """Return the conversion of a time or a decimal for a codec that stores it as a number, as bytes or as text."""
        if self._target.is_class:
            return None
        return _iso_text if wanted.kind == "string" else from_shown(wanted)


def _rows_by_branch(columns: Mapping[str, _Column], count: int, union: Type) -> dict[int | None, list[int]]:
    """Group the positions of rows by the record of a union that each is. None stands for rows that match no record."""
    positions: dict[int | None, list[int]] = {}
    has_names = BRANCH in columns and all(_member(BRANCH, part) is None for part in union.parts)
    if has_names:
        by_name = {short_name(part.name): at for at, part in enumerate(union.parts)}
        by_name |= {name: at for at, name in enumerate(branch_names(union))}
        branches = [by_name.get(name) for name in columns[BRANCH].array.to_pylist()]
    else:
        branches = _branches_by_values(columns, count, union.parts)
    for position, at in enumerate(branches):
        positions.setdefault(at, []).append(position)
    return positions


def _branches_by_values(columns: Mapping[str, _Column], count: int, records: Sequence[Type]) -> list[int | None]:
    """Return for each row the first record that has all its fields that are not null, and whose constants it has."""
    found = pa.nulls(count, pa.int32())
    for at, record in enumerate(records):
        fits = pa.repeat(True, count)
        for name, column in columns.items():
            if (field := _member(name, record)) is None:
                fits = pc.and_(fits, column.array.is_null())
            elif len(field.symbols) == 1 and _is_text(column.array.type):
                is_constant = pc.equal(column.array.cast(pa.string()), field.symbols[0])
                fits = pc.and_(fits, is_constant.fill_null(True))
        found = pc.coalesce(found, pc.if_else(fits, pa.scalar(at, pa.int32()), None))
    return list(found.to_pylist())


def _is_union(column: _Column, wanted: Type) -> bool:
    """Return whether a struct has a field for each branch of a union, and not the fields of a record."""
    if column.marked is not None:
        return is_tagged(column.marked)
    if wanted.kind != "union":
        return False
    names = {field.name for field in column.array.type}
    if any(names == {field.name for field in part.fields} for part in wanted.parts):
        return False
    return names <= {*branch_names(wanted), *get_args(Kind)}


def _branch_of(wanted: Type, name: str, shown: Type | None) -> Type | None:
    if wanted.kind != "union":
        return None
    if (found := _member(name, wanted)) is not None or shown is None:
        return found
    at = branch_for(shown, wanted.parts)
    return None if at is None else wanted.parts[at]


def _is_text(arrow: Any) -> bool:
    return bool(pa.types.is_string(arrow) or pa.types.is_large_string(arrow) or pa.types.is_string_view(arrow))


def _is_list(arrow: Any) -> bool:
    return bool(pa.types.is_list(arrow) or pa.types.is_large_list(arrow) or pa.types.is_fixed_size_list(arrow))


def _has_entries(arrow: Any) -> bool:
    """Return whether this is a list of keys and values, which is what some engines make of a map."""
    return _is_list(arrow) and pa.types.is_struct(arrow.value_type) and arrow.value_type.num_fields == 2


def _validity(array: Any) -> list[bool]:
    return list(array.is_valid().to_pylist())


def _grouped(lists: Any, elements: list[Any], collect: Callable[[Any], Any]) -> list[Any]:
    """Distribute the converted elements of a list column to its rows."""
    remaining = iter(elements)
    lengths = pc.list_value_length(lists).to_pylist()
    return [None if length is None else collect(islice(remaining, length)) for length in lengths]


def _each(values: list[Any], convert: Convert) -> list[Any]:
    return [None if value is None else convert(value) for value in values]


def _int_if_whole(number: Decimal) -> int | Decimal:
    return int(number) if number == int(number) else number


def _decimal_or_text(text: str) -> Decimal | str:
    try:
        return Decimal(text)
    except ArithmeticError:
        return text


def _iso_text(value: Any) -> Any:
    return to_json(value).decode()[1:-1] if isinstance(value, date | time) else value


def _moments(array: Any, wanted: Type) -> list[Any]:
    """Convert a column of dates or times. pyarrow's own conversion needs pandas for nanoseconds, and years to 9999."""
    arrow = array.type
    kind: Kind
    if pa.types.is_date(arrow):
        kind, unit_ns = "date", DAY if pa.types.is_date32(arrow) else MS
    elif pa.types.is_time(arrow):
        kind, unit_ns = "time", _UNITS_NS[arrow.unit]
    else:
        kind, unit_ns = "timestamp" if arrow.tz else "local-timestamp", _UNITS_NS[arrow.unit]
    if unit_ns > 1:
        with suppress(OverflowError, ValueError):
            return list(array.to_pylist())
    numbers = array.view(pa.int32() if arrow.bit_width == 32 else pa.int64()).to_pylist()
    return _each(numbers, partial(_moment, kind, unit_ns, logical_type(wanted)))


def _moment(kind: Kind, unit_ns: int, wanted: Type, number: int) -> Any:
    """Convert a number of units since 1970. What Python cannot hold gets the form in which the target stores it."""
    if number in INFINITE.values():  # these are the same in every unit
        return number
    microseconds, rest = divmod(number * unit_ns, US)
    with suppress(ValueError):
        return with_nanos(moment_of(kind, US, microseconds), rest)
    if wanted.wire == "message" and kind == "timestamp":
        seconds, nanos = divmod(number * unit_ns, _UNITS_NS["s"])
        return {"seconds": seconds, "nanos": nanos}
    return number * unit_ns // (DAY if kind == "date" else wanted.unit_ns)


def _nanos_columns(columns: Mapping[str, _Column], declared: Mapping[str, Type]) -> dict[str, str]:
    """Return the columns that hold the nanoseconds of others, by the names of those. See `extension`."""
    candidates = {name: name + _NANOS_SUFFIX for name in columns if name in declared}
    return {name: own for name, own in candidates.items() if own in columns and own not in declared}


def _with_fraction(value: Any, fraction_ns: Any) -> Any:
    """Give a time, or each in a list or a map, its fraction of a second."""
    if fraction_ns is None or value is None:
        return value
    if isinstance(value, list):
        return list(map(_with_fraction, value, fraction_ns))
    if isinstance(value, dict):
        return {key: _with_fraction(part, fraction_ns.get(key)) for key, part in value.items()}
    return with_nanos(value, fraction_ns % US) if isinstance(value, date | time) else value
