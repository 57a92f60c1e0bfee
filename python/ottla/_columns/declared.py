"""The columns that a program chooses with `schema=`, in `ottla.scan` and `Consumer.arrow`. Requires `pyarrow`."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import pyarrow as pa
from msgspec.structs import replace

from ottla._columns.arrow import arrow_type, type_of_arrow
from ottla._columns.column_names import METADATA, column_names
from ottla._columns.decode import decode
from ottla._columns.groups import by_schema, gathered, with_ids
from ottla._columns.marks import field_name_of, marked_field, marked_type, whole_of
from ottla._columns.records import record_batch
from ottla._native import RecordSlice
from ottla._schemas.classes.adapters import with_written_names
from ottla._schemas.classes.models import Model
from ottla._schemas.formats.codec import Codec
from ottla._schemas.formats.json_types import type_of_json_schema
from ottla._schemas.registry.framing import SchemaId, has_schema_id
from ottla._schemas.registry.lookup import Schemas
from ottla._schemas.registry.subjects import subject_for
from ottla._schemas.resolution import flattened, has_columns, row_type
from ottla._schemas.types import ANY, TIMES, Field, Type
from ottla._schemas.values import Mismatch, same

Registry = Callable[[], Schemas]
"""Returns the registry. It is called only once a record has a schema id."""
_RECORD_COLUMNS: Final = (*METADATA, "_headers")
_UNCONSTRAINED: Final = Type("decimal")


@dataclass(frozen=True)
class Columns:
    """The columns for the values of one format.

    Attributes:
        type: What `decode` resolves the values to.
        schema: The `pyarrow.Schema` with a column for each field of that type's rows.
    """

    type: Type
    schema: Any


class Declared:
    """A `schema=` argument.

    The columns of a class are those of the schema that it would register, so they depend on the format of the records.

    Args:
        schema: A pyarrow or Polars schema, a mapping from names to types, or a class.
        with_record: Add the columns of `METADATA`, as a scan without `schema=` does.

    Attributes:
        is_class: The argument is a class, so that its columns may be widened.
        of_record: The columns such as `_key` that are no fields of the value.

    Raises:
        TypeError: The argument, or the type of one of its fields, is not supported.
    """

    def __init__(self, schema: Any, *, with_record: bool = False) -> None:
        self.of_record: tuple[str, ...] = tuple(METADATA) if with_record else ()
        self._with_record = with_record
        self._model: Model | None = None
        self._by_format: dict[str | None, Columns] = {}
        self._fixed: Columns | None = None
        self.is_class = not (isinstance(schema, Mapping) or hasattr(schema, "__arrow_c_schema__"))
        if not self.is_class:
            fields = _fields_of(schema)
            self.of_record = tuple(field.name for field, _ in fields if field.name in _RECORD_COLUMNS)
            fields = [(field, type_) for field, type_ in fields if field.name not in self.of_record]
            self._fixed = Columns(_type_of_values(fields), pa.schema([field for field, _ in fields]))
        elif hasattr(schema, "DESCRIPTOR"):
            from ottla._schemas.formats.protobuf_types import type_of_message

            self._fixed = self._columns_of(type_of_message(schema.DESCRIPTOR))
        else:
            self._model = _model_of(schema)

    def columns(self, format: str | None) -> Columns:
        """Return the columns for values in a registry's format, or in JSON without a schema."""
        if self._fixed is not None:
            return self._fixed
        assert self._model is not None
        if format not in self._by_format:
            type_ = flattened(_type_of_class(self._model, format))
            # Without its name, a class reads any record that has its fields, and may have only some of them.
            self._by_format[format] = self._columns_of(replace(type_, name=""))
        return self._by_format[format]

    def _columns_of(self, type_: Type) -> Columns:
        fields = row_type(type_).fields
        names = [field.name for field in fields]
        pairs = zip(column_names(names) if self._with_record else names, fields, strict=True)
        return Columns(type_, pa.schema([marked_field(name, field.type) for name, field in pairs]))

    def schema(self, columns: Columns) -> Any:
        """Return the `pyarrow.Schema` of the batches."""
        raw = record_batch(RecordSlice([])).schema
        added = [(name, pa.string() if name == "_key" else raw.field(name[1:]).type) for name in self.of_record]
        return pa.schema([*columns.schema, *added])

    def fitted(self, topic: str, sample: list[Any], schemas: Schemas | None) -> Columns:
        """Return the columns for a scan, which must know them in advance: those that hold a sample. Blocking."""
        if not self.is_class:
            return self.columns(None)
        columns = self.columns(None if schemas is None else _format_of_topic(topic, sample, schemas))
        for raw in sample:
            columns = self.widened_for(raw, columns, schemas)
        return columns

    def widened_for(self, raw: Any, columns: Columns, schemas: Schemas | None) -> Columns:
        """Return columns that hold the valid values of a batch of undecoded records. Blocking."""
        try:
            return self._widest(raw, columns, None if schemas is None else partial(same, schemas))[0]
        except ValueError:  # an invalid record is reported when it is decoded, and must not hide the others
            if half := raw.num_rows // 2:
                return self.widened_for(raw[half:], self.widened_for(raw[:half], columns, schemas), schemas)
            return columns

    def _widest(self, raw: Any, columns: Columns, schemas: Registry | None) -> tuple[Columns, list[Any]]:
        """Decode values, with wider columns where they need that.

        A class only says that a field is a number, but the column for it has a limited number of digits.
        """
        while True:
            try:
                return columns, self._values(raw, columns, schemas)
            except Mismatch as error:
                wider = _widened_at(columns.type, error.path) if self.is_class else columns.type
                if wider == columns.type:
                    raise
                columns = self._columns_of(wider)

    def decode(self, raw: Any, columns: Columns, schemas: Registry | None, *, may_widen: bool = False) -> Any:
        """Decode a batch of undecoded records. A tombstone is a row whose value columns are null.

        Args:
            raw: The result of `record_batch`.
            columns: A result of `columns`.
            schemas: Returns the registry, once a value has a schema id. Without it, all values are JSON.
            may_widen: Give a class's column a wider type in this batch, if a value needs that.

        Raises:
            ValueError: A value is invalid or does not fit.
        """
        if may_widen:
            columns, arrays = self._widest(raw, columns, schemas)
        else:
            arrays = self._values(raw, columns, schemas)
        arrays += [_key_texts(raw, schemas) if name == "_key" else raw[name[1:]] for name in self.of_record]
        return pa.record_batch(arrays, schema=self.schema(columns).with_metadata(raw.schema.metadata))

    def _values(self, raw: Any, columns: Columns, schemas: Registry | None) -> list[Any]:
        if not columns.schema:
            return []
        topic, parts = raw.schema.metadata[b"topic"].decode(), []
        groups = [(None, None, raw["value"])] if schemas is None else by_schema(with_ids(raw))
        for schema_id, positions, payloads in groups:
            if schema_id is None or schemas is None:
                parts.append((positions, decode(None, payloads, columns.type)))
            else:
                codec = schemas().revised(schema_id, subject_for(topic))
                parts.append((positions, decode(codec, payloads, self._reader(columns, schemas(), schema_id, codec))))
        arrays = []
        for field, column in zip(row_type(columns.type).fields, columns.schema, strict=True):
            array = gathered([(at, rows[field.name]) for at, rows in parts], raw.num_rows, arrow_type(field.type))
            arrays.append(cast(array, column))
        return arrays

    def _reader(self, columns: Columns, schemas: Schemas, schema_id: SchemaId, codec: Codec) -> Type:
        """Return the type for one writer's values. As in a consumer, a class may have renamed a Protobuf field."""
        if self._model is None or codec.format != "PROTOBUF" or codec.has_several_types:
            return columns.type
        return with_written_names(codec.type, columns.type, lambda: schemas.numbers(schema_id))


def cast(column: Any, field: Any) -> Any:
    """Convert a decoded column to the Arrow type that a program has chosen, or raise `ValueError`."""
    try:
        return column if column.type == field.type else column.cast(field.type)
    except pa.ArrowException as error:
        raise ValueError(f"the field {field.name!r} does not fit its column: {error}") from None


def format_of(raw: Any, schemas: Registry) -> str | None:
    """Return the format of the first value in a batch of undecoded records, if it has a schema id."""
    for schema_id, _, _ in by_schema(with_ids(raw).drop_null()[:1]):
        return None if schema_id is None else schemas().codec(schema_id).format
    return None


def _format_of_topic(topic: str, sample: list[Any], schemas: Schemas) -> str | None:
    with suppress(ValueError):  # reported when the record is decoded
        if (latest_id := schemas.latest_id(subject_for(topic))) is not None:
            return schemas.codec(latest_id).format
        if sample:
            return format_of(sample[0], partial(same, schemas))
    return None


def _key_texts(raw: Any, schemas: Registry | None) -> Any:
    def text(key: bytes) -> str:
        if schemas is not None and has_schema_id(key):
            key = schemas().key_text(key)
        return key.decode(errors="backslashreplace")

    keys = with_ids(raw, is_key=True).to_pylist()
    return pa.array([None if key is None else text(key) for key in keys], pa.string())


def _model_of(kind: Any) -> Model:
    model = None if isinstance(kind, str) else Model(kind)
    if model is None or not has_columns(flattened(model.type)):
        raise TypeError(
            f"schema={kind!r}: pass a pyarrow or Polars schema, a dict of names and types, a pydantic model, a "
            "dataclass, a msgspec Struct or a TypedDict"
        )
    return model


def _type_of_class(model: Model, format: str | None) -> Type:
    if format == "AVRO":
        from ottla._schemas.formats.avro_codec import AvroCodec, to_avro

        try:
            return AvroCodec({"": to_avro(model.type)}).type
        except TypeError:  # the class can read what it could not write
            return model.type
    if format == "PROTOBUF":
        return model.type
    type_ = type_of_json_schema(json.loads(model.json_schema()))
    return type_ if format == "JSON" else _with_text_decimals(type_)


def _with_text_decimals(type_: Type) -> Type:
    """JSON without a schema holds a `Decimal` with any number of digits, unless its class limits them."""
    if (type_.kind, type_.precision, type_.scale) == ("decimal", _UNCONSTRAINED.precision, _UNCONSTRAINED.scale):
        return replace(type_, precision=0)
    fields = tuple(replace(field, type=_with_text_decimals(field.type)) for field in type_.fields)
    return replace(type_, fields=fields, parts=tuple(map(_with_text_decimals, type_.parts)))


def _widened_at(type_: Type, path: list[str]) -> Type:
    """Widen the scalars at the path of a `Mismatch`, which names fields, but neither elements nor branches."""
    if type_.parts:
        return replace(type_, parts=tuple(_widened_at(part, path) for part in type_.parts))
    if path:
        fields = (replace(f, type=_widened_at(f.type, path[1:])) if f.name == path[0] else f for f in type_.fields)
        return replace(type_, fields=tuple(fields))
    if type_.kind in ("long", "unsigned"):
        return Type("decimal", type_.nullable, scale=0)
    if type_.kind == "decimal" and type_.scale:
        return replace(type_, precision=0)
    return ANY if type_.kind in TIMES and type_.wire == "message" else type_


def _fields_of(schema: Any) -> list[tuple[Any, Type]]:
    """Return the `pyarrow.Field` and the type of each column in a schema or in a mapping."""
    if not hasattr(schema, "__arrow_c_schema__"):
        return [_field_of(name, kind) for name, kind in schema.items()]
    if not isinstance(schema, pa.Schema):
        schema = [field.with_type(_without_views(field.type)) for field in pa.schema(_Exported(schema))]
    return [(field, _as_marked(type_of_arrow(field.type), marked_type(field))) for field in schema]


def _type_of_values(columns: list[tuple[Any, Type]]) -> Type:
    """Return the type of the values that have these columns. Those of a scan may have other names, or be no fields."""
    if len(columns) == 1 and (whole := whole_of(columns[0][0])) is not None:
        return columns[0][1] if whole == "decoded" else ANY
    return Type("record", fields=tuple(Field(field_name_of(column), type_) for column, type_ in columns))


def _field_of(name: str, kind: Any) -> tuple[Any, Type]:
    if isinstance(kind, pa.DataType):
        return pa.field(name, kind), type_of_arrow(kind)
    if getattr(kind, "__module__", "").startswith("polars."):
        return _fields_of(sys.modules["polars"].Schema({name: kind}))[0]
    if isinstance(kind, Mapping):
        pairs = _fields_of(kind)
        record = Type("record", fields=tuple(Field(field.name, type_) for field, type_ in pairs))
        return pa.field(name, pa.struct([field for field, _ in pairs])), record
    try:
        type_ = _with_text_decimals(Model(kind).type)
    except TypeError as error:
        raise TypeError(f"schema: the field {name!r} has no column type: {error}. Pass a pyarrow type") from None
    return marked_field(name, type_), type_


def _as_marked(type_: Type, outline: Type | None) -> Type:
    """Restore the JSON text and the unions in a column that comes from the schema of a scan."""
    if outline is None:
        return type_
    if outline.kind == "any" and type_.kind == "string":
        return ANY
    if outline.kind == "decimal" and type_.kind == "string":
        return outline
    if outline.kind == "union" and len(outline.parts) == len(type_.fields):
        pairs = zip(type_.fields, outline.parts, strict=True)
        return replace(outline, parts=tuple(_as_branch(field.type, branch) for field, branch in pairs))
    inner = {field.name: field.type for field in outline.fields}
    fields = tuple(replace(field, type=_as_marked(field.type, inner.get(field.name))) for field in type_.fields)
    element = outline.parts[0] if outline.parts else None
    return replace(type_, fields=fields, parts=tuple(_as_marked(part, element) for part in type_.parts))


def _as_branch(type_: Type, outline: Type) -> Type:
    """A writer's branch is found by its kind and its name, which an Arrow type does not show."""
    return replace(_as_marked(type_, outline), kind=outline.kind, name=outline.name, wire=outline.wire)


class _Exported:
    """Hides everything but the Arrow interface of a Polars schema, which pyarrow would take for a mapping."""

    def __init__(self, schema: Any) -> None:
        self.__arrow_c_schema__ = schema.__arrow_c_schema__


def _without_views(kind: Any) -> Any:
    """Replace the layouts that Polars prefers with those that `decode` returns."""
    if pa.types.is_struct(kind):
        return pa.struct([field.with_type(_without_views(field.type)) for field in kind])
    if pa.types.is_list(kind) or pa.types.is_large_list(kind):
        return pa.list_(_without_views(kind.value_type))
    if str(kind) == "binary_view":
        return pa.binary()
    return pa.string() if str(kind) == "string_view" or pa.types.is_dictionary(kind) else kind
