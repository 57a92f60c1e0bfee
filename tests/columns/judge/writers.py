"""Writes a case with Confluent's serializers, Ottla's serdes and Ottla's converters, in each format."""

from __future__ import annotations

import io
import json
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from typing import Annotated, Any, Final, Literal
from uuid import UUID

import fastavro
import pydantic
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.confluent.types import decimal_pb2
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory, struct_pb2, timestamp_pb2
from google.type import date_pb2

from ottla.client import serializers
from ottla.connect import api
from ottla.connect.schema_converters import AvroConverter, JsonSchemaConverter, ProtobufConverter
from tests.columns.judge.cases import DIGITS, REQUIRED, Branch, Case, Shape, differences

WRITERS: Final = ("confluent", "header", "serde", "class", "converter")
SERDES: Final[dict[str, Any]] = {
    "AVRO": serializers.avro,
    "JSON": serializers.json_schema,
    "PROTOBUF": serializers.protobuf,
}
Headers = list[tuple[str, bytes]]
_EPOCH: Final = datetime(1970, 1, 1)
_FIELD: Final = descriptor_pb2.FieldDescriptorProto


def mapped(shape: Shape, value: Any, convert: Callable[[str, Any], Any]) -> Any:
    """Apply `convert(kind, value)` to the scalars and the unions in a value."""
    if value is None:
        return None
    if shape.kind == "record":
        return {column.name: mapped(column.shape, value[column.name], convert) for column in shape.columns}
    if shape.kind == "array":
        return [mapped(shape.parts[0], part, convert) for part in value]
    if shape.kind == "map":
        return {key: mapped(shape.parts[0], part, convert) for key, part in value.items()}
    return convert(shape.kind, value)


def avro_schema(shape: Shape) -> Any:
    logical = {
        "date": ("int", "date"),
        "local timestamp": ("long", "local-timestamp-micros"),
        "time": ("long", "time-micros"),
        "timestamp": ("long", "timestamp-micros"),
        "timestamp ms": ("long", "timestamp-millis"),
        "uuid": ("string", "uuid"),
    }
    schema: Any = shape.kind
    if shape.kind == "record":
        fields = [
            {"name": column.name, "type": avro_schema(column.shape), "aliases": list(column.aliases)}
            | ({} if column.default is REQUIRED else {"default": column.default})
            for column in shape.columns
        ]
        schema = {"type": "record", "name": shape.name, "fields": fields}
    elif shape.kind in ("array", "map"):
        schema = {"type": shape.kind, "items" if shape.kind == "array" else "values": avro_schema(shape.parts[0])}
    elif shape.kind == "union":
        return ["null"] * shape.optional + [avro_schema(part) for part in shape.parts]
    elif shape.kind == "enum":
        schema = {"type": "enum", "name": shape.name, "symbols": list(shape.symbols)}
    elif shape.kind in DIGITS:
        precision, scale = DIGITS[shape.kind]
        schema = {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}
    elif shape.kind in logical:
        schema = dict(zip(("type", "logicalType"), logical[shape.kind], strict=True))
    return ["null", schema] if shape.optional else schema


def json_schema(shape: Shape) -> dict[str, Any]:
    formats = {"date": "date", "timestamp": "date-time", "uuid": "uuid"}
    schema: dict[str, Any] = {"type": {"long": "integer", "double": "number"}.get(shape.kind, shape.kind)}
    if shape.kind == "record":
        schema = {
            "type": "object",
            "title": shape.name,
            "properties": {column.name: json_schema(column.shape) for column in shape.columns if column.is_declared},
            "required": sorted(column.name for column in shape.columns if column.default is REQUIRED),
            "additionalProperties": not all(column.is_declared for column in shape.columns),
        }
    elif shape.kind == "array":
        schema["items"] = json_schema(shape.parts[0])
    elif shape.kind == "map":
        schema = {"type": "object", "additionalProperties": json_schema(shape.parts[0])}
    elif shape.kind == "enum":
        schema = {"type": "string", "enum": list(shape.symbols)}
    elif shape.kind in formats:
        schema = {"type": "string", "format": formats[shape.kind]}
    return {"oneOf": [{"type": "null"}, schema]} if shape.optional else schema


def _json_scalar(_: str, value: Any) -> Any:
    return value.isoformat() if isinstance(value, date) else str(value) if isinstance(value, UUID) else value


_MESSAGES: Final = {
    "any decimal": decimal_pb2.Decimal,
    "date": date_pb2.Date,
    "object": struct_pb2.Struct,
    "timestamp": timestamp_pb2.Timestamp,
}


@cache
def message_class(root: Shape) -> Any:
    """Return what `protoc` would generate."""
    pool, file = descriptor_pool.DescriptorPool(), descriptor_pb2.FileDescriptorProto(name="row.proto", syntax="proto3")
    scalars = {"boolean": "BOOL", "int": "INT32", "long": "INT64", "unsigned": "UINT64"}

    def add_field(message: Any, name: str, number: int, shape: Shape) -> None:
        field = message.field.add(name=name, number=number, label=_FIELD.LABEL_OPTIONAL)
        if shape.kind in ("array", "map"):
            field.label = _FIELD.LABEL_REPEATED
        if shape.kind == "map":
            entry = message.nested_type.add(name=name.title().replace("_", "").replace("R", "r") + "Entry")
            entry.options.map_entry = True
            add_field(entry, "key", 1, Shape("string"))
            add_field(entry, "value", 2, shape.parts[0])
            field.type, field.type_name = _FIELD.TYPE_MESSAGE, f".{message.name}.{entry.name}"
            return
        element = shape.parts[0] if shape.kind == "array" else shape
        if element.kind == "record":
            field.type, field.type_name = _FIELD.TYPE_MESSAGE, "." + add_message(element)
        elif element.kind in _MESSAGES:
            known = _MESSAGES[element.kind].DESCRIPTOR
            if known.file.name not in file.dependency:
                file.dependency.append(known.file.name)
                pool.AddSerializedFile(known.file.serialized_pb)
            field.type, field.type_name = _FIELD.TYPE_MESSAGE, "." + known.full_name
        else:
            field.type = getattr(_FIELD, "TYPE_" + scalars.get(element.kind, element.kind.upper()))
            if element.kind == "enum":
                field.type_name, enum = "." + element.name, file.enum_type.add(name=element.name)
                for index, symbol in enumerate(element.symbols):
                    enum.value.add(name=symbol, number=index)
            if shape.optional:
                field.proto3_optional, field.oneof_index = True, len(message.oneof_decl)
                message.oneof_decl.add(name="_" + name)

    def add_message(shape: Shape) -> str:
        message = file.message_type.add(name=shape.name)
        for column in shape.columns:
            add_field(message, column.name, column.reuses or column.number, column.shape)
        return shape.name

    add_message(root)
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(root.name))


def _protobuf_scalar(kind: str, value: Any) -> Any:
    if kind == "any decimal":
        sign, digits, exponent = value.as_tuple()
        unscaled = int("".join(map(str, digits))) * (-1) ** sign
        return {"value": unscaled.to_bytes(16, signed=True), "scale": -exponent}
    if kind == "date":
        return {"year": value.year, "month": value.month, "day": value.day}
    if kind == "timestamp":
        return {
            "seconds": (value.replace(tzinfo=None) - _EPOCH) // timedelta(seconds=1),
            "nanos": value.microsecond * 1000,
        }
    return value


def to_message(shape: Shape, value: Any) -> Any:
    made = message_class(shape)

    def scalar(kind: str, part: Any) -> Any:
        if kind != "object":
            return _protobuf_scalar(kind, part)
        struct = made.DESCRIPTOR.file.pool.FindMessageTypeByName("google.protobuf.Struct")
        return json_format.ParseDict(part, message_factory.GetMessageClass(struct)())  # a list takes no plain dicts

    return made(**mapped(shape, value, scalar))


def from_message(shape: Shape, message: Any) -> Any:
    """Convert a message, or the value of one of its fields, with the Protobuf library alone."""
    match shape.kind:
        case "record":
            present = (c for c in shape.columns if not c.shape.optional or message.HasField(c.name))
            return {column.name: from_message(column.shape, getattr(message, column.name)) for column in present}
        case "array":
            return [from_message(shape.parts[0], part) for part in message]
        case "map":
            return {key: from_message(shape.parts[0], part) for key, part in message.items()}
        case "any decimal":
            return Decimal(f"{int.from_bytes(message.value, signed=True)}E{-message.scale}")
        case "date":
            return date(message.year, message.month, message.day)
        case "enum":
            return shape.symbols[message]
        case "object":
            return json_format.MessageToDict(message)
        case "timestamp":
            return message.ToDatetime(UTC)
    return message


@cache
def python_class(shape: Shape) -> Any:
    """Return the annotation that a user would write."""
    scalars = {"boolean": bool, "bytes": bytes, "date": date, "day number": date, "string": str, "time": time}
    scalars |= {"uuid": UUID, "local timestamp": pydantic.NaiveDatetime}
    scalars |= dict.fromkeys(("int", "long"), int) | dict.fromkeys(("float", "double"), float)
    scalars |= {"timestamp": datetime, "timestamp ms": datetime, "object": dict[str, Any]}
    bounded = {  # a store writes with the class's own schema, so the class must declare these (docs/schemas.md)
        "unsigned": Annotated[int, pydantic.Field(ge=0, le=2**64 - 1)],
        "any decimal": Annotated[Decimal, pydantic.Field(max_digits=100, decimal_places=40)],
    }
    kind: Any = bounded.get(shape.kind) or scalars.get(shape.kind)
    parts = [python_class(part) for part in shape.parts]
    if shape.kind == "record":
        fields: Any = {
            c.name: (python_class(c.shape), ... if c.default is REQUIRED else c.default) for c in shape.columns
        }
        kind = pydantic.create_model(shape.name, **fields)
    elif shape.kind in ("array", "map"):
        kind = list[parts[0]] if shape.kind == "array" else dict[str, parts[0]]  # type: ignore[valid-type]
    elif shape.kind == "union":
        kind = parts[0] | parts[1]
    elif shape.kind == "enum":
        kind = Literal[shape.symbols]
    elif shape.kind in DIGITS:
        kind = Annotated[
            Decimal, pydantic.Field(max_digits=DIGITS[shape.kind][0], decimal_places=DIGITS[shape.kind][1])
        ]
    return kind | None if shape.optional else kind


def from_instance(shape: Shape, value: Any) -> Any:
    if value is None or shape.kind not in ("record", "array", "map", "union"):
        return value
    if shape.kind == "record":
        return {column.name: from_instance(column.shape, getattr(value, column.name)) for column in shape.columns}
    if shape.kind == "array":
        return [from_instance(shape.parts[0], part) for part in value]
    if shape.kind == "map":
        return {key: from_instance(shape.parts[0], part) for key, part in value.items()}
    return Branch(type(value).__name__, value.model_dump())


_CONNECT: Final = {
    "boolean": api.BOOLEAN,
    "bytes": api.BYTES,
    "date": api.DATE,
    "day number": replace(api.INT32, name="io.debezium.time.Date", version=1),
    "double": api.FLOAT64,
    "float": api.FLOAT32,
    "int": api.INT32,
    "local timestamp": replace(api.INT64, name="io.debezium.time.MicroTimestamp", version=1),
    "long": api.INT64,
    "string": api.STRING,
    "time": replace(api.INT64, name="io.debezium.time.MicroTime", version=1),
    "timestamp": replace(api.STRING, name="io.debezium.time.ZonedTimestamp", version=1),
    "timestamp ms": api.TIMESTAMP,
    "uuid": replace(api.STRING, name="io.debezium.data.Uuid", version=1),
}


def connect_schema(shape: Shape) -> api.Schema:
    if shape.kind == "record":
        schema = api.struct({column.name: connect_schema(column.shape) for column in shape.columns}, name=shape.name)
    elif shape.kind in ("array", "map"):
        element = connect_schema(shape.parts[0])
        schema = api.array(element) if shape.kind == "array" else api.map_of(api.STRING, element)
    elif shape.kind in DIGITS:
        precision, scale = map(str, DIGITS[shape.kind])
        schema = replace(api.DECIMAL(0), parameters={"scale": scale, "connect.decimal.precision": precision})
    else:
        schema = _CONNECT[shape.kind]
    return replace(schema, optional=shape.optional)


def _debezium_scalar(kind: str, value: Any) -> Any:
    if kind == "day number":
        return (value - _EPOCH.date()).days
    if kind in ("time", "local timestamp"):
        return ((datetime.combine(_EPOCH, value) if kind == "time" else value) - _EPOCH) // timedelta(microseconds=1)
    return _json_scalar(kind, value).replace("+00:00", "Z") if kind in ("timestamp", "uuid") else value


def native_schema(format_: str, shape: Shape) -> Any:
    """Return a schema as the format's own library takes it."""
    if format_ == "PROTOBUF":
        return message_class(shape)
    return json.dumps(avro_schema(shape) if format_ == "AVRO" else json_schema(shape))


def _native_value(format_: str, shape: Shape, value: Any) -> Any:
    if format_ == "PROTOBUF":
        return to_message(shape, value)
    if format_ == "JSON" and value.get("absent", ()) is None:
        shape = replace(shape, columns=tuple(column for column in shape.columns if column.name != "absent"))
    return mapped(shape, value, _json_scalar if format_ == "JSON" else lambda k, v: tuple(v) if k == "union" else v)


def writer(case: Case, shape: Shape, url: str, stack: ExitStack, *, is_key: bool) -> Callable[[Any, Headers], bytes]:
    """Return a function that serializes a value of one version, and may add to its record's headers."""
    format_, topic, part = case.format, case.topic, "key" if is_key else "value"
    if case.writer == "converter":
        kind: Any = {"AVRO": AvroConverter, "JSON": JsonSchemaConverter, "PROTOBUF": ProtobufConverter}[format_]
        closed = {"object_additional_properties": False} if format_ == "JSON" else {}
        converter = kind(kind.config_type(schema_registry_url=(url,), **closed), is_key=is_key)
        schema = connect_schema(shape)
        return lambda value, _: converter.to_bytes(topic, schema, mapped(shape, value, _debezium_scalar))
    if case.writer == "class":
        serde = SERDES[format_](url, python_class(shape), subject=f"{topic}-{part}")
        return lambda value, _: serde.serialize(python_class(shape).model_validate(value))
    if case.writer == "serde":
        serde = SERDES[format_](url, native_schema(format_, shape), subject=f"{topic}-{part}")
        return lambda value, _: serde.serialize(_native_value(format_, shape, value))
    client, schema = stack.enter_context(SchemaRegistryClient({"url": url})), native_schema(format_, shape)
    config: Any = {"schema.id.serializer": header_schema_id_serializer} if case.writer == "header" else {}
    config["subject.name.strategy.type"] = "TOPIC"
    serialize: Any
    if format_ == "AVRO":
        serialize = AvroSerializer(client, schema, conf=config)
    else:
        serialize = (JSONSerializer if format_ == "JSON" else ProtobufSerializer)(schema, client, conf=config)
    return lambda value, headers: serialize(
        _native_value(format_, shape, value), SerializationContext(topic, part, headers)
    )


def check_resolution(case: Case) -> None:
    """Assert that the expected values are those that fastavro or the Protobuf library resolves."""
    last = case.versions[-1]
    for row in case.rows:
        shape = case.versions[row.version]
        if case.format == "AVRO":
            fastavro.schemaless_writer(
                data := io.BytesIO(), avro_schema(shape), _native_value("AVRO", shape, row.value)
            )
            data.seek(0)
            found = fastavro.schemaless_reader(data, avro_schema(shape), avro_schema(last), return_record_name=True)
            found = _without_names(last, found)
        else:
            found = from_message(last, message_class(last).FromString(to_message(shape, row.value).SerializeToString()))
            found["reused"] = row.value.get("reused", "")  # the library cannot know that its number had another field
        assert list(differences(last, case.resolved(row), found, is_text=False)) == []


def _without_names(shape: Shape, value: Any) -> Any:
    """fastavro also names the record in a union with null."""
    if value is None or shape.kind == "union":
        return value
    value = value[1] if isinstance(value, tuple) else value
    if shape.kind == "record":
        return {column.name: _without_names(column.shape, value[column.name]) for column in shape.columns}
    if shape.kind == "map":
        return {key: _without_names(shape.parts[0], part) for key, part in value.items()}
    return [_without_names(shape.parts[0], part) for part in value] if shape.kind == "array" else value
