"""Column types: Iceberg's schemas as Arrow types, and how they change when records need more."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import count
from typing import Any, Final

import pyarrow as pa
from msgspec import UNSET

from ottla._columns.arrow import arrow_type as column_type
from ottla._columns.arrow import with_elements
from ottla._schemas.logical import logical_type
from ottla._schemas.resolution import counterparts, is_tagged
from ottla._schemas.types import Field, Type, branch_names
from ottla._schemas.values import EXPANDED_BYTES_MAX
from ottla.connect.api import ConnectError, DataError
from ottla.connect.connectors.values import UNKNOWN

KEY: Final = "_kafka_key"
KAFKA_COLUMNS: Final = pa.struct(
    [
        (KEY, pa.binary()),
        ("_kafka_partition", pa.int32()),
        ("_kafka_offset", pa.int64()),
        ("_kafka_timestamp", pa.timestamp("us", "UTC")),
        ("_kafka_headers", pa.list_(pa.struct([("key", pa.string()), ("value", pa.binary())]))),
    ]
)
KAFKA_NAMES: Final = tuple(field.name for field in KAFKA_COLUMNS)
COLUMNS_MAX: Final = 2_000
"""The limit for columns, including nested ones. It stops records whose field names are data."""
DEPTH_MAX: Final = 30
CELLS_MAX: Final = EXPANDED_BYTES_MAX // 4
"""The limit for the rows that are converted together. A cell takes about 8 bytes."""
FIELD_ID: Final = b"PARQUET:field_id"
_PRIMITIVES: Final = {
    "boolean": pa.bool_(),
    "int": pa.int32(),
    "long": pa.int64(),
    "float": pa.float32(),
    "double": pa.float64(),
    "date": pa.date32(),
    "time": pa.time64("us"),
    "timestamp": pa.timestamp("us"),
    "timestamptz": pa.timestamp("us", "UTC"),
    "string": pa.string(),
    "binary": pa.binary(),
}
_NAMES: Final = {kind: name for name, kind in _PRIMITIVES.items()}
_STORED_AS: Final = {
    pa.uint64(): pa.decimal128(38, 0),
    **dict.fromkeys((pa.time64("ns"), pa.timestamp("ns"), pa.timestamp("ns", "UTC")), pa.int64()),
}
"""The types that Iceberg's format version 2 lacks."""
_UNTYPED: Final = {"type": "string", "doc": "Only nulls so far. The first value decides the type."}
"""No data file has such a column, so a column of the real type can replace it without a rewrite."""
_DECIMAL: Final = re.compile(r"decimal\((\d+), ?(\d+)\)")


def field_with_id(name: str, kind: Any, field_id: int, *, nullable: bool = True) -> Any:
    return pa.field(name, kind, nullable, {FIELD_ID: str(field_id)})


def _is_typed(field: dict[str, Any]) -> bool:
    return field.get("doc") != _UNTYPED["doc"]


def arrow_type(kind: Any, name: str = "") -> Any:
    """Convert an Iceberg type or schema to an Arrow type with field ids, or raise `ConnectError`."""
    if isinstance(kind, str):
        if decimal := _DECIMAL.fullmatch(kind):
            return pa.decimal128(int(decimal[1]), int(decimal[2]))
        if kind not in _PRIMITIVES:
            raise ConnectError(f"the sink cannot write the column {name!r} of type {kind}: drop that column")
        return _PRIMITIVES[kind]
    for part in (kind, *kind.get("fields", ())):
        if part.get("required") or part.get("element-required") or part.get("value-required"):
            raise ConnectError(f"the table's column {part.get('name', name)!r} is required: make it optional")
    if kind["type"] == "struct":
        fields = filter(_is_typed, kind["fields"])
        return pa.struct([field_with_id(f["name"], arrow_type(f["type"], f["name"]), f["id"]) for f in fields])
    if kind["type"] == "list":
        return pa.list_(field_with_id("element", arrow_type(kind["element"], name), kind["element-id"]))
    key = field_with_id("key", arrow_type(kind["key"], name), kind["key-id"], nullable=False)
    return pa.map_(key, field_with_id("value", arrow_type(kind["value"], name), kind["value-id"]))


def _name(kind: Any) -> str:
    return f"decimal({kind.precision}, {kind.scale})" if pa.types.is_decimal(kind) else _NAMES[kind]


def _paths(kind: Any, path: str, depth: int = 0) -> Iterator[str]:
    if depth > DEPTH_MAX:
        raise DataError(f"the field {path.partition('.')[0]!r} has more than {DEPTH_MAX} levels")
    if pa.types.is_struct(kind):
        for field in kind:
            if not field.name.isprintable() or not field.name:
                raise DataError(f"{field.name!r} cannot be a column's name: rename it with the transform ReplaceField")
            yield path + field.name
            yield from _paths(field.type, f"{path}{field.name}.", depth + 1)
    elif pa.types.is_map(kind):
        yield from _paths(kind.item_type, path + "value.", depth + 1)
    elif pa.types.is_list(kind):
        yield from _paths(kind.value_type, path + "element.", depth + 1)


def check_names(columns: Any) -> None:
    """Raise `DataError` for too many columns, or for names that SQL engines cannot tell apart."""
    seen = set(KAFKA_NAMES)
    for path in _paths(columns, ""):
        if path.lower() in seen:
            raise DataError(
                f"the field {path!r} has the name of another column, ignoring case: rename it with the transform "
                "ReplaceField"
            )
        seen.add(path.lower())
        if len(seen) > COLUMNS_MAX:
            raise DataError(f"the table would have more than {COLUMNS_MAX} columns: use a schema with a map")


def _fields_of(type_: Type) -> tuple[Field, ...]:
    return tuple(map(Field, branch_names(type_), type_.parts)) if is_tagged(type_) else type_.fields


def _with_a_leaf(struct: Any, stored: Any) -> Any:
    """Parquet has no empty structs. One whose fields have only been null is stored with a text column of nulls."""
    if stored or not all(pa.types.is_null(field.type) for field in struct):
        return struct
    return pa.struct([*(field for field in struct if field.name != UNKNOWN.name), (UNKNOWN.name, pa.string())])


class Evolution:
    """The Iceberg schema that holds rows of the type `new`, if the table's rows have the type `old`.

    A field that has only been null gets an `_UNTYPED` column.

    Attributes:
        schema: The new schema, or None if the table's schema suffices.
        last_column_id: The highest field id that has been assigned.
        replaced: The top-level columns for which all data files must be rewritten. One has a new field with a default,
            or a change that Iceberg does not allow, such as long to double. The changed field has a new id.
    """

    def __init__(self, schema: dict[str, Any], last_column_id: int, old: Type, new: Type) -> None:
        self._ids = count(last_column_id + 1)
        self.replaced: set[str] = set()
        wanted = [*(column_type(new) if new.fields else ()), *KAFKA_COLUMNS]
        fields = self._fields(self._carried(schema, old, new, None)["fields"], wanted, None)
        self.schema = None if fields == schema["fields"] else schema | {"fields": fields}
        self.last_column_id = next(self._ids) - 1

    def _carried(self, stored: Any, old: Type, new: Type, top: str | None) -> Any:
        """Return a stored type with the new names of its fields. A type that must be replaced becomes empty text."""
        if old == new or isinstance(stored, str):
            return stored
        old, new = logical_type(old), logical_type(new)
        if old.kind != new.kind or (is_tagged(old) and not set(branch_names(old)) <= set(branch_names(new))):
            return ""
        if (part := {"list": "element", "map": "value"}.get(stored["type"])) is not None:
            return stored | {part: self._carried(stored[part], old.parts[0], new.parts[0], top)}
        fields, wanted = {field["name"]: field for field in stored["fields"]}, _fields_of(new)
        for field, before in zip(wanted, counterparts(wanted, Type("record", fields=_fields_of(old))), strict=True):
            # ClickHouse (chdb 4.6.0) filters by the wrong column if older files have another one of that name.
            is_reused = field.name in fields and (before is None or before.name != field.name)
            if is_reused or (before is None and field.default is not UNSET and field.default is not None):
                self.replaced.add(top or field.name)
            if before is not None and (own := fields.get(before.name)) is not None:
                kind = self._carried(own["type"], before.type, field.type, top or field.name)
                fields[before.name] = own | {"name": field.name, "type": kind}
        return stored | {"fields": list(fields.values())}

    def _fields(self, old: list[dict[str, Any]], wanted: Any, top: str | None) -> list[dict[str, Any]]:
        fields, typed = ({field["name"]: field for field in some} for some in (old, filter(_is_typed, old)))
        for field in wanted:
            before = typed.get(field.name, {"name": field.name, "required": False})
            if not pa.types.is_null(field.type):
                field_id, kind = self._typed(before.get("id"), before.get("type"), field.type, top or field.name)
                fields[field.name] = before | {"id": field_id, "type": kind}
        for field in wanted:
            if pa.types.is_null(field.type) and field.name not in fields and field.name != UNKNOWN.name:
                fields[field.name] = {"name": field.name, "required": False, "id": next(self._ids)} | _UNTYPED
        is_sorted = len(fields) > len(old) and top is None  # new columns go before Kafka's
        return sorted(fields.values(), key=lambda field: is_sorted and field["name"] in KAFKA_NAMES)

    def _typed(self, field_id: int | None, old: Any, kind: Any, top: str) -> tuple[int, Any]:
        """Return the id and the Iceberg type of a field."""
        made: Any
        kind = _STORED_AS.get(kind, kind)
        if old == "" or (old is not None and isinstance(old, str) == pa.types.is_nested(kind)):
            field_id = old = None
            self.replaced.add(top)
        if pa.types.is_struct(kind):
            made = {
                "type": "struct",
                "fields": self._fields(old["fields"] if old else [], _with_a_leaf(kind, old), top),
            }
        elif pa.types.is_map(kind) or pa.types.is_list(kind):
            is_map, old = pa.types.is_map(kind), old or {}
            parts = {"value": kind.item_type, "key": kind.key_type} if is_map else {"element": kind.value_type}
            made = {"type": "map", "value-required": False} if is_map else {"type": "list", "element-required": False}
            for name, part in parts.items():
                # Lists that have only been empty are stored as lists of text, until an element shows their type.
                stored = pa.string() if pa.types.is_null(part) else part
                made[f"{name}-id"], made[name] = self._typed(old.get(f"{name}-id"), old.get(name), stored, top)
        elif old is not None and arrow_type(old) == kind:
            made = old
        else:
            made = _name(kind)
            is_same_scale = old is not None and getattr(arrow_type(old), "scale", None) == getattr(kind, "scale", -1)
            if old is not None and not is_same_scale and (old, made) not in (("int", "long"), ("float", "double")):
                field_id = None
                self.replaced.add(top)
        return next(self._ids) if field_id is None else field_id, made


def conformed(batch: Any, schema: Any) -> Any:
    """Return a record batch with the columns of `schema`, by name. Raises `ValueError` if a value would change."""
    names = set(batch.schema.names)
    arrays = [_cast(batch.column(f.name), f.type) if f.name in names else pa.nulls(len(batch), f.type) for f in schema]
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


def _cast(array: Any, kind: Any) -> Any:
    """Arrow casts nothing to the null type, not even the text columns of nulls that stand for it in data files."""
    if "null" not in str(kind) or array.type == kind:
        return array.cast(kind)
    if pa.types.is_null(kind) and array.null_count == len(array):
        return pa.nulls(len(array))
    if pa.types.is_struct(kind) and pa.types.is_struct(array.type):
        children = conformed(pa.RecordBatch.from_struct_array(array), pa.schema(kind))
        return pa.StructArray.from_arrays(children.columns, fields=list(kind), mask=array.is_null())
    if pa.types.is_list(kind) and pa.types.is_list(array.type):
        return with_elements(array, lambda elements: _cast(elements, kind.value_type)).cast(kind)
    return array.cast(kind)


class Footprint:
    """The cells that rows take. A struct takes space for every field that it lacks.

    In a list of structs with 1000 fields, the three bytes of `{},` become 1000 cells.

    Attributes:
        width: The cells of one row, without the elements of its lists and maps.
        lists: The path of each list or map of structs, and the cells of one element. None stands for the elements.
    """

    def __init__(self, columns: Any) -> None:
        self.lists: list[tuple[tuple[str | None, ...], int]] = []
        self.width = self._width_of(pa.struct(list(columns)), ())

    def _width_of(self, kind: Any, path: tuple[str | None, ...]) -> int:
        if pa.types.is_struct(kind):
            return 1 + sum(self._width_of(field.type, (*path, field.name)) for field in kind)
        if pa.types.is_nested(kind):
            element = kind.item_type if pa.types.is_map(kind) else kind.value_type
            if (width := self._width_of(element, (*path, None))) > 1:
                self.lists.append(((*path, None), width))
        return 1


def _count(array: Any, path: Sequence[str | None]) -> int:
    """Return the number of elements at a path, or 0 if the array's type lacks it."""
    for step in path:
        if step is None and hasattr(array, "offsets"):
            elements = array.values[array.offsets[0].as_py() : array.offsets[-1].as_py()]
            array = elements.field(1) if pa.types.is_map(array.type) else elements
        elif step is not None and pa.types.is_struct(array.type) and step in array.type.names:
            array = array.field(step)
        else:
            return 0
    return len(array)


def slices(batch: Any, footprint: Footprint) -> Iterator[Any]:
    """Split a record batch so that each part stays small under columns that may have gained fields.

    Raises:
        DataError: A single row is too large.
    """
    cells = len(batch) * footprint.width
    if footprint.lists and len(batch):
        rows = batch.to_struct_array()
        cells += sum(_count(rows, path) * width for path, width in footprint.lists)
    if cells <= CELLS_MAX:
        yield batch
    elif middle := len(batch) // 2:
        yield from slices(batch.slice(0, middle), footprint)
        yield from slices(batch.slice(middle), footprint)
    else:
        raise DataError(
            f"an earlier row is too large for the columns: its lists expand to more than {CELLS_MAX} values, because "
            "each element takes space for all fields that any element has. Use a map for fields whose names vary"
        )


def conformed_slices(batch: Any, schema: Any) -> Iterator[Any]:
    """Yield the `slices` of a record batch, each `conformed`."""
    return (conformed(part, schema) for part in slices(batch, Footprint(schema)))


def id_of(field: Any) -> int:
    if not field.metadata or FIELD_ID not in field.metadata:
        raise ConnectError(f"a data file's column {field.name!r} has no field id: rewrite the files that were imported")
    return int(field.metadata[FIELD_ID])


def renamed(stored: Any, current: Any) -> Any:
    """Return a data file's type with the names that its field ids now have. A dropped field gets an unused name."""
    if pa.types.is_struct(stored):
        by_id = {id_of(field): field for field in current}
        pairs = ((field, by_id.get(id_of(field))) for field in stored)
        return pa.struct(
            [
                (f"\0{id_of(old)}", old.type) if new is None else (new.name, renamed(old.type, new.type))
                for old, new in pairs
            ]
        )
    if pa.types.is_map(stored):
        return pa.map_(renamed(stored.key_type, current.key_type), renamed(stored.item_type, current.item_type))
    if pa.types.is_list(stored) or pa.types.is_large_list(stored):
        return (pa.list_ if pa.types.is_list(stored) else pa.large_list)(renamed(stored.value_type, current.value_type))
    return stored
