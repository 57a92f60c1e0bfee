"""Conversion between Connect schemas and Protobuf messages. The registry exchanges descriptors in base64."""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from google.protobuf import descriptor_pb2, message_factory

from ottla._schemas import protobuf_types
from ottla._schemas.protobuf import LOGICAL_READERS, MessageReader, pool_of
from ottla._schemas.protobuf_imports import META
from ottla.connect.api import DataError
from ottla.connect.convert.logical import ms_of, scale_of, timestamp_of, unscaled
from ottla.connect.schema import (
    DATE,
    DATE_NAME,
    DECIMAL,
    DECIMAL_NAME,
    TIME,
    TIME_NAME,
    TIMESTAMP,
    TIMESTAMP_NAME,
    Field,
    Schema,
    SchemaType,
    optional,
)

Convert = Callable[[Any], Any]
_FIELD: Final = descriptor_pb2.FieldDescriptorProto
_TYPES: Final = {
    SchemaType.INT8: _FIELD.TYPE_INT32,
    SchemaType.INT16: _FIELD.TYPE_INT32,
    SchemaType.INT32: _FIELD.TYPE_INT32,
    SchemaType.INT64: _FIELD.TYPE_INT64,
    SchemaType.FLOAT32: _FIELD.TYPE_FLOAT,
    SchemaType.FLOAT64: _FIELD.TYPE_DOUBLE,
    SchemaType.BOOLEAN: _FIELD.TYPE_BOOL,
    SchemaType.STRING: _FIELD.TYPE_STRING,
    SchemaType.BYTES: _FIELD.TYPE_BYTES,
}
_BACK: Final = {
    _FIELD.TYPE_DOUBLE: SchemaType.FLOAT64,
    _FIELD.TYPE_FLOAT: SchemaType.FLOAT32,
    _FIELD.TYPE_INT64: SchemaType.INT64,
    _FIELD.TYPE_SINT64: SchemaType.INT64,
    _FIELD.TYPE_SFIXED64: SchemaType.INT64,
    _FIELD.TYPE_UINT64: SchemaType.INT64,
    _FIELD.TYPE_FIXED64: SchemaType.INT64,
    _FIELD.TYPE_UINT32: SchemaType.INT64,
    _FIELD.TYPE_FIXED32: SchemaType.INT64,
    _FIELD.TYPE_INT32: SchemaType.INT32,
    _FIELD.TYPE_SINT32: SchemaType.INT32,
    _FIELD.TYPE_SFIXED32: SchemaType.INT32,
    _FIELD.TYPE_BOOL: SchemaType.BOOLEAN,
    _FIELD.TYPE_STRING: SchemaType.STRING,
    _FIELD.TYPE_ENUM: SchemaType.STRING,
    _FIELD.TYPE_BYTES: SchemaType.BYTES,
}
TIMESTAMP_MESSAGE: Final = protobuf_types.TIMESTAMP
_MESSAGES: Final[Mapping[str | None, str]] = {
    TIMESTAMP_NAME: TIMESTAMP_MESSAGE,
    DECIMAL_NAME: protobuf_types.DECIMAL,
    DATE_NAME: protobuf_types.DATE,
    TIME_NAME: protobuf_types.TIME,
}
"""The messages that stand for Connect's logical types, as in Confluent's converter."""
_READERS: Final[Mapping[str, tuple[Schema, Convert]]] = {
    TIMESTAMP_MESSAGE: (TIMESTAMP, lambda found: timestamp_of(found.ToMilliseconds())),
    protobuf_types.DECIMAL: (DECIMAL(0), LOGICAL_READERS[protobuf_types.DECIMAL]),
    protobuf_types.DATE: (DATE, LOGICAL_READERS[protobuf_types.DATE]),
    protobuf_types.TIME: (TIME, LOGICAL_READERS[protobuf_types.TIME]),
}
_PLAIN_TEXT: Final = re.compile(r"[\w ,.-]*")
_NAME: Final = "connect.name"
"""The parameter for the name of any other logical type, such as Debezium's."""


def _describe(schema: Schema, name: str, into: Any, path: str) -> None:
    """Fill a message's descriptor. `path` is its full name."""
    into.name = name
    for number, field in enumerate(schema.fields, 1):
        _describe_field(field, number, into, path)


def _describe_field(field: Field, number: int, into: Any, path: str) -> None:
    made = into.field.add(name=field.name, number=number, label=_FIELD.LABEL_OPTIONAL)
    schema = field.schema
    if schema.type is SchemaType.ARRAY:
        made.label, schema = _FIELD.LABEL_REPEATED, _known(schema.element, field.name)
    elif schema.type is SchemaType.MAP:
        made.label, made.type = _FIELD.LABEL_REPEATED, _FIELD.TYPE_MESSAGE
        entry = "".join(part.capitalize() for part in field.name.split("_")) + "Entry"
        made.type_name = f".{path}.{entry}"
        inner = into.nested_type.add()
        fields = (Field("key", _known(schema.key, field.name)), Field("value", _known(schema.element, field.name)))
        _describe(Schema(SchemaType.STRUCT, fields=fields), entry, inner, f"{path}.{entry}")
        inner.options.map_entry = True
        return
    is_logical = schema.type is not SchemaType.STRUCT or (schema.name or "").startswith("io.debezium.data.")
    named = {_NAME: schema.name} if schema.name and is_logical and schema.name not in _MESSAGES else {}
    # A registry stores the schema as text, and may not preserve escapes.
    if params := {name: text for name, text in schema.parameters.items() if _PLAIN_TEXT.fullmatch(text)} | named:
        protobuf_types.set_params(made.options, params)
    if schema.type is SchemaType.STRUCT:
        name = f"{field.name}_message"
        made.type, made.type_name = _FIELD.TYPE_MESSAGE, f".{path}.{name}"
        _describe(schema, name, into.nested_type.add(), f"{path}.{name}")
    elif schema.name in _MESSAGES:
        made.type, made.type_name = _FIELD.TYPE_MESSAGE, f".{_MESSAGES[schema.name]}"
    elif schema.type in _TYPES:
        made.type = _TYPES[schema.type]
        if schema.optional and made.label != _FIELD.LABEL_REPEATED and not into.options.map_entry:
            made.proto3_optional, made.oneof_index = True, len(into.oneof_decl)
            into.oneof_decl.add(name=f"_{field.name}")
    else:
        raise DataError(f"Protobuf has no lists of {schema.type} as in {field.name!r}")


def _known(schema: Schema | None, name: str) -> Schema:
    if schema is None:
        raise DataError(f"Protobuf needs a schema for the elements of {name!r}")
    return schema


def _filler(schema: Schema) -> Callable[[Any, Any], None]:
    """Return a function that fills a message from a struct or from a value of a logical type."""
    if schema.name in _MESSAGES:
        return _logical_filler(schema)
    setters = [(f.name, _setter(f)) for f in schema.fields]

    def fill(message: Any, value: Mapping[str, Any]) -> None:
        for name, put in setters:
            if (found := value.get(name)) is not None:
                put(message, found)

    return fill


def _logical_filler(schema: Schema) -> Callable[[Any, Any], None]:
    def fill(message: Any, value: Any) -> None:
        if schema.name == TIMESTAMP_NAME:
            message.FromMilliseconds(ms_of(value))
        elif schema.name == DECIMAL_NAME:
            message.value, message.scale = unscaled(value, scale_of(schema)), scale_of(schema)
        elif schema.name == DATE_NAME:
            message.year, message.month, message.day = value.year, value.month, value.day
        else:
            message.hours, message.minutes, message.seconds = value.hour, value.minute, value.second
            message.nanos = value.microsecond * 1000

    return fill


def _is_message(schema: Schema) -> bool:
    return schema.type is SchemaType.STRUCT or schema.name in _MESSAGES


def _imports(message: Any) -> set[str]:
    """Return the files that a message's descriptor needs."""
    found = {protobuf_types.file_of(f.type_name[1:]) for f in message.field if f.type_name[1:] in _READERS}
    found |= {META for field in message.field if field.HasField("options")}
    return found.union(*map(_imports, message.nested_type))


def _setter(field: Field) -> Callable[[Any, Any], None]:
    name, schema = field.name, field.schema
    if schema.type is SchemaType.ARRAY:
        element = _known(schema.element, name)
        if _is_message(element):
            fill = _filler(element)

            def put_list(message: Any, value: Any) -> None:
                for part in value:
                    fill(getattr(message, name).add(), part)

            return put_list
        return lambda message, value: getattr(message, name).extend(value)
    if schema.type is SchemaType.MAP:
        element = _known(schema.element, name)
        if _is_message(element):
            fill = _filler(element)

            def put_map(message: Any, value: Any) -> None:
                for key, part in value.items():
                    fill(getattr(message, name)[key], part)

            return put_map
        return lambda message, value: getattr(message, name).update(value)
    if _is_message(schema):
        fill = _filler(schema)

        def put_struct(message: Any, value: Any) -> None:
            part = getattr(message, name)
            part.SetInParent()
            fill(part, value)

        return put_struct
    return lambda message, value: setattr(message, name, value)


def protobuf_writer(schema: Schema) -> tuple[str, Callable[[Any], bytes]]:
    """Return the schema for the registry and a serializer for its values.

    Raises:
        DataError: Protobuf cannot express the schema.
    """
    if schema.type is not SchemaType.STRUCT:
        raise DataError(f"Protobuf has messages only: {schema.type} needs a struct around it (HoistField)")
    package, _, name = (schema.name or "ConnectDefault1").rpartition(".")
    file = descriptor_pb2.FileDescriptorProto(name="connect.proto", package=package, syntax="proto3")
    full = f"{package}.{name}" if package else name
    _describe(schema, name, file.message_type.add(), full)
    file.dependency.extend(sorted(_imports(file.message_type[0])))
    message_type = pool_of([file]).FindMessageTypeByName(full)
    make, fill = message_factory.GetMessageClass(message_type), _filler(schema)

    def write(value: Any) -> bytes:
        message = make()
        try:
            fill(message, value)
        except (TypeError, ValueError, AttributeError) as error:
            raise DataError(f"a value does not match its schema: {error}") from None
        # The message index: a single zero selects the first message of the file.
        written: bytes = b"\x00" + message.SerializeToString()
        return written

    return base64.b64encode(file.SerializeToString()).decode(), write


def _schema_of(message_type: Any, depth: int = 0) -> Schema:
    if depth > 50:
        raise DataError(f"the message {message_type.full_name} is recursive, which a Connect schema cannot express")
    fields = []
    for field in message_type.fields:
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            entry = field.message_type.fields_by_name
            schema = Schema(SchemaType.MAP, key=_element(entry["key"], depth), element=_element(entry["value"], depth))
        elif field.is_repeated:
            schema = Schema(SchemaType.ARRAY, element=_element(field, depth))
        else:
            schema = _element(field, depth)
            if field.has_presence:
                schema = optional(schema)
        fields.append(Field(field.name, schema))
    return Schema(SchemaType.STRUCT, name=message_type.full_name, fields=tuple(fields))


def _element(field: Any, depth: int) -> Schema:
    if field.message_type is None:
        schema = Schema(_BACK[field.type])
    elif field.message_type.full_name in _READERS:
        schema = _READERS[field.message_type.full_name][0]
    else:
        schema = _schema_of(field.message_type, depth + 1)
    params = protobuf_types.params_of(field.GetOptions())
    return replace(schema, name=params.pop(_NAME, schema.name), parameters={**schema.parameters, **params})


def protobuf_reader(files: Mapping[str, str]) -> Callable[[bytes], tuple[Schema, Any]]:
    """Return a deserializer. `files` maps names to base64 descriptors in dependency order, the main schema last."""
    reader = MessageReader(files, {name: read for name, (_, read) in _READERS.items()})
    schemas: dict[str, Schema] = {}

    def read(data: bytes) -> tuple[Schema, Any]:
        try:
            message_type, value = reader.read(data)
        except ValueError as error:
            raise DataError(f"the bytes do not match their schema: {error}") from None
        if message_type.full_name not in schemas:
            schemas[message_type.full_name] = _schema_of(message_type)
        return schemas[message_type.full_name], value

    return read
