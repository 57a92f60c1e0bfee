"""Conversion between Connect and Avro schemas, with the names and annotations of Confluent's converter."""

from __future__ import annotations

import io
from base64 import b64decode
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import fastavro

from ottla._schemas.avro import bounded_reader
from ottla.connect.api import DataError
from ottla.connect.convert.json_values import encoder
from ottla.connect.convert.logical import plain_form
from ottla.connect.schema import (
    DATE_NAME,
    DECIMAL_NAME,
    SCALE,
    TIME_NAME,
    TIMESTAMP_NAME,
    Field,
    Schema,
    SchemaType,
    optional,
)

NAMESPACE: Final = "io.confluent.connect.avro"
_PRIMITIVES: Final = {
    SchemaType.INT8: "int",
    SchemaType.INT16: "int",
    SchemaType.INT32: "int",
    SchemaType.INT64: "long",
    SchemaType.FLOAT32: "float",
    SchemaType.FLOAT64: "double",
    SchemaType.BOOLEAN: "boolean",
    SchemaType.STRING: "string",
    SchemaType.BYTES: "bytes",
}
_TYPES: Final = {
    "int": SchemaType.INT32,
    "long": SchemaType.INT64,
    "float": SchemaType.FLOAT32,
    "double": SchemaType.FLOAT64,
    "boolean": SchemaType.BOOLEAN,
    "string": SchemaType.STRING,
    "bytes": SchemaType.BYTES,
    "enum": SchemaType.STRING,
    "fixed": SchemaType.BYTES,
}
_LOGICAL: Final = {
    DATE_NAME: "date",
    TIME_NAME: "time-millis",
    TIMESTAMP_NAME: "timestamp-millis",
    DECIMAL_NAME: "decimal",
}
_NAMES: Final = {avro: name for name, avro in _LOGICAL.items()}


class _Writer:
    """A builder of one Avro schema. Each record type is defined once, and referenced by name after that."""

    def __init__(self) -> None:
        self._written: dict[str, tuple[Field, ...]] = {}
        self._unnamed = 0

    def write(self, schema: Schema | None) -> Any:
        if schema is None:
            raise DataError("Avro needs a schema for each value: this one has none")
        made = self._write(schema)
        if not schema.optional:
            return made
        return [made, "null"] if schema.default is not None else ["null", made]

    def _write(self, schema: Schema) -> Any:
        extra = self._annotations(schema)
        if schema.type is SchemaType.ARRAY:
            return {"type": "array", "items": self.write(schema.element)} | extra
        if schema.type is SchemaType.MAP:
            if schema.key is not None and schema.key.type is SchemaType.STRING and not schema.key.optional:
                return {"type": "map", "values": self.write(schema.element)} | extra
            raise DataError("a map with non-string keys cannot be written in Avro")
        if schema.type is SchemaType.STRUCT:
            return self._record(schema, extra)
        name = _PRIMITIVES[schema.type]
        if schema.type in (SchemaType.INT8, SchemaType.INT16):
            extra["connect.type"] = schema.type.value
        if (logical := _LOGICAL.get(schema.name or "")) is not None:
            extra["logicalType"] = logical
            if schema.name == DECIMAL_NAME:
                extra |= {"precision": 64, "scale": int(schema.parameters.get(SCALE, "0"))}
        return {"type": name} | extra if extra else name

    @staticmethod
    def _annotations(schema: Schema) -> dict[str, Any]:
        found = {
            "connect.name": schema.name,
            "connect.version": schema.version,
            "connect.doc": schema.doc,
            "connect.parameters": dict(schema.parameters) or None,
        }
        return {name: value for name, value in found.items() if value is not None}

    def _record(self, schema: Schema, extra: dict[str, Any]) -> Any:
        if schema.name is None:
            self._unnamed += 1
            full = f"{NAMESPACE}.ConnectDefault" + (str(self._unnamed) if self._unnamed > 1 else "")
        else:
            full = schema.name
        if self._written.get(full) == schema.fields:
            return full
        self._written[full] = schema.fields
        namespace, _, name = full.rpartition(".")
        fields = [self._field(f) for f in schema.fields]
        place = {"namespace": namespace} if namespace else {}
        return {"type": "record", "name": name} | place | {"fields": fields} | extra

    def _field(self, field: Field) -> dict[str, Any]:
        made = {"name": field.name, "type": self.write(field.schema)}
        if field.schema.default is not None:
            default = encoder(field.schema)(field.schema.default)
            made["default"] = b64decode(default).decode("latin-1") if field.schema.type is SchemaType.BYTES else default
        elif field.schema.optional:
            made["default"] = None
        return made


def to_avro(schema: Schema) -> Any:
    """Return the Avro schema in its JSON form.

    Raises:
        DataError: Avro cannot express the schema.
    """
    return _Writer().write(schema)


class _Reader:
    def __init__(self) -> None:
        self._named: dict[str, Schema] = {}

    def read(self, avro: Any, namespace: str = "") -> Schema:
        if isinstance(avro, list):
            return self._union(avro, namespace)
        if isinstance(avro, str):
            if avro in _TYPES:
                return Schema(_TYPES[avro])
            found = self._named.get(avro) or self._named.get(f"{namespace}.{avro}")
            if found is None:
                raise DataError(f"an Avro schema names {avro!r}, which it does not define")
            return found
        kind = avro["type"]
        if isinstance(kind, dict | list):
            return self.read(kind, namespace)
        if kind == "array":
            return Schema(SchemaType.ARRAY, element=self.read(avro["items"], namespace), name=avro.get("connect.name"))
        if kind == "map":
            element = self.read(avro["values"], namespace)
            return Schema(SchemaType.MAP, key=Schema(SchemaType.STRING), element=element, name=avro.get("connect.name"))
        if kind in ("record", "error"):
            return self._record(avro, namespace)
        made = self._primitive(avro, kind)
        if "name" in avro:
            self._named[self._full(avro, namespace)] = made
        return made

    def _primitive(self, avro: Mapping[str, Any], kind: str) -> Schema:
        parameters = avro.get("connect.parameters") or {}
        name, version = avro.get("connect.name"), avro.get("connect.version")
        if (logical := avro.get("logicalType")) in _NAMES:
            name, version = _NAMES[logical], 1
            if name == DECIMAL_NAME:
                parameters = {SCALE: str(avro.get("scale", 0))}
        own = avro.get("connect.type")
        return Schema(SchemaType(own) if own else _TYPES[kind], name=name, version=version, parameters=parameters)

    @staticmethod
    def _full(avro: Mapping[str, Any], namespace: str) -> str:
        name: str = avro["name"]
        namespace = avro.get("namespace", namespace)
        return name if "." in name or not namespace else f"{namespace}.{name}"

    def _record(self, avro: Mapping[str, Any], namespace: str) -> Schema:
        full = self._full(avro, namespace)
        inner = full.rpartition(".")[0]
        fields = []
        for field in avro["fields"]:
            schema = self.read(field["type"], inner)
            if field.get("default") is not None:
                schema = replace(schema, default=_default(schema, field["default"]))
            fields.append(Field(field["name"], schema))
        name = avro.get("connect.name") or (None if full.startswith(f"{NAMESPACE}.ConnectDefault") else full)
        made = Schema(SchemaType.STRUCT, name=name, version=avro.get("connect.version"), fields=tuple(fields))
        self._named[full] = made
        return made

    def _union(self, avro: list[Any], namespace: str) -> Schema:
        branches = [branch for branch in avro if branch != "null"]
        if len(branches) != 1:
            raise DataError("a union of several types in an Avro schema cannot be read")
        schema = self.read(branches[0], namespace)
        return optional(schema) if "null" in avro else schema


def _default(schema: Schema, written: Any) -> Any:
    """Convert an Avro default, which has bytes as Latin-1 and a logical type as its underlying type."""
    plain = written.encode("latin-1") if schema.type is SchemaType.BYTES else written
    return logical[2](plain) if (logical := plain_form(schema)) else plain


def _without_other_logical_types(avro: Any) -> Any:
    """Strip logical types that Connect lacks. Fastavro would return a UUID or datetime for a string or int64."""
    if isinstance(avro, list):
        return list(map(_without_other_logical_types, avro))
    if not isinstance(avro, dict):
        return avro
    return {
        key: _without_other_logical_types(part) if key in ("type", "fields", "items", "values") else part
        for key, part in avro.items()
        if key != "logicalType" or part in _NAMES
    }


def avro_writer(schema: Schema) -> tuple[Any, Callable[[Any], bytes]]:
    """Return the Avro schema and a serializer for its values."""
    avro = to_avro(schema)
    parsed = fastavro.parse_schema(avro)

    def write(value: Any) -> bytes:
        out = io.BytesIO()
        try:
            fastavro.schemaless_writer(out, parsed, value)
        except (ValueError, TypeError, AttributeError, OverflowError, KeyError) as error:
            raise DataError(f"a value does not match its schema: {error}") from None
        return out.getvalue()

    return avro, write


def avro_reader(avro: Any, referenced: Sequence[Any] = ()) -> Callable[[bytes], tuple[Schema | None, Any]]:
    """Return a deserializer for an Avro schema. Multi-type unions and recursive schemas give schemaless values."""
    named, reader = dict[str, Any](), _Reader()
    # Fastavro keeps referenced schemas only for a record. Wrapping the value in one does not change its encoding.
    wrapped = {"type": "record", "name": "OttlaValue", "fields": [{"name": "value", "type": avro}]}
    *_, parsed = [fastavro.parse_schema(_without_other_logical_types(part), named) for part in (*referenced, wrapped)]
    try:
        decode = bounded_reader(parsed, named)
    except ValueError as error:
        raise DataError(str(error)) from None
    try:
        schema = [reader.read(part) for part in (*referenced, avro)][-1]
    except DataError:
        schema = None

    def read(data: bytes) -> tuple[Schema | None, Any]:
        try:
            return schema, decode(data)["value"]
        except (ValueError, TypeError, EOFError, IndexError, OverflowError, StopIteration) as error:
            raise DataError(f"the bytes do not match their schema: {error or type(error).__name__}") from None

    return read
