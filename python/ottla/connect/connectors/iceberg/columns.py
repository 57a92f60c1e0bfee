"""Column types: Iceberg's schemas as Arrow types, and how they change when records need more."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import count
from typing import Any, Final

import pyarrow as pa

from ottla.connect.api import ConnectError, DataError
from ottla.connect.connectors.footprint import CELLS_MAX, Footprint, Outline, Path, Step, too_large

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
_NUMBERS: Final = {pa.int32(), pa.int64(), pa.float32(), pa.float64()}
_DECIMAL: Final = re.compile(r"decimal\((\d+), ?(\d+)\)")


def field_with_id(name: str, kind: Any, field_id: int, *, nullable: bool = True) -> Any:
    return pa.field(name, kind, nullable, {FIELD_ID: str(field_id)})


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
        return pa.struct([field_with_id(f["name"], arrow_type(f["type"], f["name"]), f["id"]) for f in kind["fields"]])
    if kind["type"] == "list":
        return pa.list_(field_with_id("element", arrow_type(kind["element"], name), kind["element-id"]))
    key = field_with_id("key", arrow_type(kind["key"], name), kind["key-id"], nullable=False)
    return pa.map_(key, field_with_id("value", arrow_type(kind["value"], name), kind["value-id"]))


def _name(kind: Any) -> str:
    if pa.types.is_decimal(kind):
        return f"decimal({kind.precision}, {kind.scale})"
    return _NAMES.get(kind) or str(kind).partition("<")[0]


def merged(old: Any, new: Any, path: str = "") -> Any:
    """Return a type that holds the values of both. The null type stands for a type that is not known yet.

    Raises:
        DataError: There is no such type.
    """
    if old == new or pa.types.is_null(new):
        return old
    if pa.types.is_null(old):
        return new
    if pa.types.is_struct(old) and pa.types.is_struct(new):
        fields = {field.name: field.type for field in old}
        for field in new:
            fields[field.name] = merged(fields.get(field.name, pa.null()), field.type, f"{path}.{field.name}")
        return pa.struct(fields)
    if pa.types.is_map(old) and pa.types.is_map(new) and old.key_type == new.key_type:
        return pa.map_(old.key_type, merged(old.item_type, new.item_type, path))
    if pa.types.is_list(old) and pa.types.is_list(new):
        return pa.list_(merged(old.value_type, new.value_type, path))
    if {old, new} <= _NUMBERS:
        return pa.int64() if pa.types.is_integer(old) and pa.types.is_integer(new) else pa.float64()
    if pa.types.is_decimal(old) and pa.types.is_decimal(new):
        return pa.decimal128(38, max(old.scale, new.scale))
    raise DataError(f"the field {path[1:]!r} has the type {_name(new)}, which does not fit its column of {_name(old)}")


def _paths(kind: Any, path: str) -> Iterator[str]:
    if pa.types.is_struct(kind):
        for field in kind:
            if not field.name.isprintable() or not field.name:
                raise DataError(f"{field.name!r} cannot be a column's name: rename it with the transform ReplaceField")
            yield path + field.name
            yield from _paths(field.type, f"{path}{field.name}.")
    elif pa.types.is_map(kind):
        yield from _paths(kind.item_type, path + "value.")
    elif pa.types.is_list(kind):
        yield from _paths(kind.value_type, path + "element.")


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


def value_columns(columns: Any) -> Any:
    """Return the struct of a table's columns that come from record values."""
    return pa.struct([field for field in columns if field.name not in KAFKA_NAMES])


class Evolution:
    """The Iceberg schema that holds the value columns `wanted`, whose types were `merged` with the table's.

    Fields whose type is not known yet are left out, because Iceberg cannot change a type later.

    Attributes:
        schema: The new schema, or None if the table's schema suffices.
        last_column_id: The highest field id that has been assigned.
        replaced: The top-level columns with a change that Iceberg does not allow, such as long to double. The changed
            field has a new id, so all data files must be rewritten.
    """

    def __init__(self, schema: dict[str, Any], last_column_id: int, wanted: Any) -> None:
        self._ids = count(last_column_id + 1)
        self.replaced: set[str] = set()
        fields = self._fields(schema["fields"], [*wanted, *KAFKA_COLUMNS], None)
        self.schema = None if fields == schema["fields"] else schema | {"fields": fields}
        self.last_column_id = next(self._ids) - 1

    def _fields(self, old: list[dict[str, Any]], wanted: Any, top: str | None) -> list[dict[str, Any]]:
        fields, added = {field["name"]: field for field in old}, False
        for field in wanted:
            before = fields.get(field.name, {"name": field.name, "required": False})
            if found := self._typed(before.get("id"), before.get("type"), field.type, top or field.name):
                added |= field.name not in fields
                fields[field.name] = before | {"id": found[0], "type": found[1]}
        is_sorted = added and top is None  # new columns go before Kafka's
        return sorted(fields.values(), key=lambda field: is_sorted and field["name"] in KAFKA_NAMES)

    def _typed(self, field_id: int | None, old: Any, kind: Any, top: str) -> tuple[int, Any] | None:
        """Return the id and the Iceberg type of a field, or None if its type is unknown."""
        if pa.types.is_null(kind):
            return None
        made: Any
        if pa.types.is_struct(kind):
            if not (fields := self._fields(old["fields"] if old else [], kind, top)):
                return None
            made = {"type": "struct", "fields": fields}
        elif pa.types.is_map(kind) or pa.types.is_list(kind):
            is_map, old = pa.types.is_map(kind), old or {}
            parts = {"value": kind.item_type, "key": kind.key_type} if is_map else {"element": kind.value_type}
            made = {"type": "map", "value-required": False} if is_map else {"type": "list", "element-required": False}
            for name, part in parts.items():
                if (found := self._typed(old.get(f"{name}-id"), old.get(name), part, top)) is None:
                    return None
                made[f"{name}-id"], made[name] = found
        elif old is not None and arrow_type(old) == kind:
            made = old
        else:
            made = _name(kind)
            is_same_scale = pa.types.is_decimal(kind) and old is not None and arrow_type(old).scale == kind.scale
            if old is not None and not is_same_scale and (old, made) not in (("int", "long"), ("float", "double")):
                field_id = None
                self.replaced.add(top)
        return next(self._ids) if field_id is None else field_id, made


def conformed(batch: Any, schema: Any) -> Any:
    """Return a record batch with the columns of `schema`, by name. Raises `ValueError` if a value would change."""
    names = set(batch.schema.names)
    arrays = [batch.column(f.name).cast(f.type) if f.name in names else pa.nulls(len(batch), f.type) for f in schema]
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


def _outline(kind: Any) -> Outline:
    if pa.types.is_struct(kind):
        return {field.name: _outline(field.type) for field in kind}
    if pa.types.is_map(kind):
        return {Step.MAP: _outline(kind.item_type)}
    return {Step.LIST: _outline(kind.value_type)} if pa.types.is_list(kind) else {}


def footprint_of(columns: Any) -> Footprint:
    """Return the footprint of a row, given its fields."""
    return Footprint({field.name: _outline(field.type) for field in columns})


def _count(array: Any, path: Path) -> int:
    """Return the number of elements at a path, or 0 if the array's type lacks it."""
    for step in path:
        if pa.types.is_null(array.type):
            return 0
        if isinstance(step, Step):
            first, last = array.offsets[0].as_py(), array.offsets[-1].as_py()
            array = array.values[first:last] if step is Step.LIST else array.values[first:last].field(1)
        elif (index := array.type.get_field_index(step)) < 0:
            return 0
        else:
            array = array.field(index)
    return len(array)


def slices(batch: Any, footprint: Footprint) -> Iterator[Any]:
    """Split a record batch so that each part stays small under columns that may have gained fields.

    The limit is twice that for a new record, which is counted without Kafka's columns.

    Raises:
        DataError: A single row is too large.
    """
    cells = len(batch) * footprint.width
    if footprint.lists and len(batch):
        rows = batch.to_struct_array()
        cells += sum(_count(rows, path) * width for path, width in footprint.lists)
    if cells <= 2 * CELLS_MAX:
        yield batch
    elif middle := len(batch) // 2:
        yield from slices(batch.slice(0, middle), footprint)
        yield from slices(batch.slice(middle), footprint)
    else:
        raise DataError(f"an earlier row is too large for the columns: {too_large()}")


def conformed_slices(batch: Any, schema: Any) -> Iterator[Any]:
    """Yield the `slices` of a record batch, each `conformed`."""
    return (conformed(part, schema) for part in slices(batch, footprint_of(schema)))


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
