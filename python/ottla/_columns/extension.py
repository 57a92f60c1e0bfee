"""Further fields for what values hold beyond their type, so that no column drops it.

A field that an open JSON Schema does not declare gets an inferred type. A time keeps its column in microseconds, which
all engines read and which holds the years 1 to 9999. If it has more digits, `NAME_nanos` has its fraction of a second.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, islice
from typing import Any, Final

from msgspec.structs import replace

from ottla._columns.inference import FIELDS_MAX, inferred
from ottla._columns.widening import WIDENED
from ottla._schemas.logical import logical_type, nanos_of, without_nanos
from ottla._schemas.resolution import branch_for, branches_of, counterparts, has_columns, is_tagged, merged, row_type
from ottla._schemas.types import ANY, NANOS, NULL, US, Field, Type

_CLOCKS: Final = ("time", "timestamp", "local-timestamp")
_COLLECTIONS: Final = ("array", "map")


def extended(type_: Type, values: Iterable[Any], *, undeclared: bool = False, nanos: bool = True) -> Type:
    """Return a type with the fields that these decoded values need. It is `type_` itself if that has them."""
    options = {"undeclared": undeclared, "nanos": nanos}
    if type_.kind in _COLLECTIONS:
        element = extended(type_.parts[0], chain.from_iterable(map(_elements, values)), **options)
        return type_ if element is type_.parts[0] else replace(type_, parts=(element,))
    if not has_columns(type_) or is_tagged(type_):
        return type_
    row, rows = row_type(type_), [value for value in values if isinstance(value, dict)]
    fields, added = {field.name: field for field in row.fields}, list[Field]()
    for name, field in fields.items():
        if not field.is_inferred:
            fields[name] = replace(field, type=extended(field.type, (one.get(name) for one in rows), **options))
        if nanos and _is_clock(field.type) and any(_has_nanos(one.get(name)) for one in rows):
            added.append(field)
    names = dict.fromkeys(name for one in rows for name, part in one.items() if part is not None) if undeclared else ()
    for name in islice((name for name in names if name not in fields or fields[name].is_inferred), FIELDS_MAX):
        known = fields[name].type if name in fields else NULL
        found = _settled(inferred((one.get(name) for one in rows), known, escapes=True))
        fields[name] = Field(name, found, is_inferred=True) if found else fields.get(name, Field(name, NULL))
    found = _with_nanos(replace(row, fields=tuple(f for f in fields.values() if f.type != NULL)), added)
    return type_ if found == row else found


def _elements(value: Any) -> Iterable[Any]:
    return value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()


def _is_clock(type_: Type) -> bool:
    meant = logical_type(type_)
    return _is_clock(meant.parts[0]) if meant.kind in _COLLECTIONS else meant.kind in _CLOCKS and meant.unit_ns >= US


def _has_nanos(value: Any) -> bool:
    return nanos_of(value) is not None or any(map(_has_nanos, _elements(value)))


def _settled(type_: Type) -> Type | None:
    """Make an inferred type optional. A field that was only null is left out, and what was only empty is JSON text."""
    if type_.kind == "record":
        fields = tuple(Field(f.name, part) for f in type_.fields if (part := _settled(f.type)))
        return Type("record", True, fields=fields) if fields else ANY
    if type_.kind == "array":
        return Type("array", True, parts=(_settled(type_.parts[0]) or ANY,))
    if type_.kind == "decimal" and type_.scale:  # a fraction that a double would round
        return ANY
    return None if type_.kind == "null" else replace(type_, nullable=True)


def _with_nanos(record: Type, times: Iterable[Field]) -> Type:
    """Add the fields for the nanoseconds of these fields. In Protobuf, each has the negative number of its time."""

    def shaped(type_: Type) -> Type:
        if type_.kind not in _COLLECTIONS:
            return Type("int", True)
        return Type(type_.kind, True, parts=(shaped(type_.parts[0]),), key=type_.key)

    fields, known = {field.name: field for field in record.fields}, nanos_fields(record)
    for field in (field for field in times if field.name not in known):
        name, type_ = f"{field.name}_nanos", replace(shaped(field.type), name=field.name, logical=NANOS)
        while name in fields:
            name += "_"
        aliases = tuple(f"{alias}_nanos" for alias in field.aliases)
        fields[name] = Field(name, type_, aliases=aliases, number=-field.number, generation=field.generation)
    return replace(record, fields=tuple(fields.values()))


def nanos_fields(record: Type) -> dict[str, str]:
    """Return the names of a record's fields for nanoseconds, by the names of their times."""
    return {field.type.name: field.name for field in record.fields if field.type.logical == NANOS}


def grafted(target: Type, source: Type) -> Type:
    """Add the further fields of one version of a type to another. A time also takes over the unit of nanoseconds."""
    # The builder reads a union or a repeated field only in its own layout. `resolved` then creates its JSON text.
    if source.logical == WIDENED and source.kind == "any" and target.wire not in ("", "union", "repeated"):
        return source
    if is_tagged(target) and is_tagged(source):
        return replace(target, parts=tuple(grafted(part, source) for part in target.parts))
    if is_tagged(target):
        at = branch_for(source, target.parts)
        return replace(target, parts=tuple(grafted(p, source) if n == at else p for n, p in enumerate(target.parts)))
    if is_tagged(source):
        for part in source.parts:
            if part.logical == WIDENED and part.name == (target.name or target.kind):
                return part
        at = branch_for(target, branches_of(source))
        return target if at is None else grafted(target, source.parts[at])
    if target.kind == source.kind in _COLLECTIONS:
        return replace(target, parts=(grafted(target.parts[0], source.parts[0]),))
    if not (has_columns(target) and has_columns(source)):
        is_finer = target.wire == "message" and source.kind in _CLOCKS and source.unit_ns < US
        return replace(target, unit_ns=1) if is_finer else target
    row, source = row_type(target), row_type(source)
    fields, times, known = {field.name: field for field in row.fields}, list[Field](), nanos_fields(source)
    for field, other in zip(row.fields, counterparts(row.fields, source), strict=True):
        if other is not None:
            type_ = merged(field.type, other.type) if field.is_inferred else grafted(field.type, other.type)
            fields[field.name] = replace(field, type=type_)
            times += [field] if other.name in known and _is_clock(field.type) else []
    added = [field for field in source.fields if field.is_inferred and field.name not in fields]
    found = _with_nanos(replace(row, fields=(*fields.values(), *added[: max(0, FIELDS_MAX - len(fields))])), times)
    return target if found == row else found


def has_clocks(type_: Type) -> bool:
    """Return whether a type has a time that is stored as text or as a message, and so may have nanoseconds."""
    is_own = _is_clock(type_) and not type_.parts and type_.wire not in ("int", "long")
    return is_own or any(map(has_clocks, (*type_.parts, *(field.type for field in type_.fields))))


def _has_nanos_fields(type_: Type) -> bool:
    inner = (*type_.parts, *(field.type for field in type_.fields))
    return type_.logical == NANOS or any(map(_has_nanos_fields, inner))


def with_nanos_apart(values: Iterable[Any], type_: Type) -> Iterable[Any]:
    """Return copies of decoded values, whose nanoseconds have moved to the fields that the type has for them."""
    return (_apart(value, type_) for value in values) if _has_nanos_fields(type_) else values


def _apart(value: Any, type_: Type) -> Any:
    if type_.kind in _COLLECTIONS:
        return _each(value, lambda part: _apart(part, type_.parts[0]))
    if not (isinstance(value, dict) and type_.fields):
        return value
    made = dict(value)
    for field in type_.fields:
        if field.type.logical == NANOS and _has_nanos(times := value.get(field.type.name)):
            made[field.name], made[field.type.name] = _deeply(times, nanos_of), _deeply(times, without_nanos)
        elif (field.type.fields or field.type.parts) and field.name in value:
            made[field.name] = _apart(value[field.name], field.type)
    return made


def _each(value: Any, convert: Any) -> Any:
    if isinstance(value, dict):
        return {key: convert(part) for key, part in value.items()}
    return list(map(convert, value)) if isinstance(value, list) else value


def _deeply(value: Any, convert: Any) -> Any:
    return _each(value, lambda part: _deeply(part, convert)) if isinstance(value, dict | list) else convert(value)
