"""The implementation of the serdes that use a schema registry."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from ottla._schemas.codec import Codec
from ottla._schemas.framing import split_id, with_id
from ottla._schemas.lookup import Schemas
from ottla._schemas.models import Model

Write = Callable[[Codec, Any], bytes]
Register = Callable[[str], int]
"""Returns the id of the serde's schema in a subject. Blocking."""


class Serializer:
    """Writes with one schema. Its subject is given, or follows from the topic, or else is the name of the class."""

    def __init__(
        self, schemas: Schemas, subject: str | None, name: str | None, register: Register | None, write: Write
    ) -> None:
        self.schemas, self.subject, self._name, self._register, self._write = schemas, subject, name, register, write

    def __call__(self, value: Any) -> bytes:
        if (subject := self.subject or self._name) is None:
            raise ValueError('writing without a topic needs a subject, such as subject="orders-value"')
        return self._to_subject(subject, value)

    def for_topic(self, default_subject: str, value: Any) -> bytes:
        """Serialize for a producer or a sink, which passes `TOPIC-key` or `TOPIC-value`."""
        return self._to_subject(self.subject or default_subject, value)

    def _to_subject(self, subject: str, value: Any) -> bytes:
        prefix, codec = self.schemas.cached((subject,), partial(self._find, subject))
        return prefix + self._write(codec, value)

    def _find(self, subject: str) -> tuple[bytes, Codec]:
        schema_id = self.schema_id(subject)
        return with_id(schema_id, b""), self.schemas.codec(schema_id)

    def schema_id(self, subject: str) -> int:
        """Return the id with which it writes to a subject. Blocking and uncached."""
        schemas = self.schemas
        return self._register(subject) if self._register else schemas.run(schemas.registry().latest_id(subject))


Functions = tuple[Serializer, Callable[[bytes], Any]]


def is_class(schema: Any) -> bool:
    return not (schema is None or isinstance(schema, str | Mapping | list))


def text_of(schema: Any) -> str | None:
    """Return the text of a schema that is given as text or as parsed JSON; None for a class."""
    return None if schema is None or is_class(schema) else schema if isinstance(schema, str) else json.dumps(schema)


def functions(schemas: Schemas, kind: str, schema: Any, subject: str | None, auto_register: bool) -> Functions:
    """Build the serializer and the deserializer for a `schema` argument. May raise `TypeError`."""

    def registering(text: str) -> Register:
        return lambda name: schemas.run(schemas.registry().schema_id(name, text, kind, register=auto_register))

    if not is_class(schema):
        register = None if (text := text_of(schema)) is None else registering(text)
        return Serializer(schemas, subject, None, register, Codec.write), schemas.read
    if kind == "PROTOBUF" and hasattr(schema, "DESCRIPTOR"):
        return _generated(schemas, schema, subject, auto_register)
    model = Model(schema)
    text, write = _WRITERS[kind](model)

    def checked(codec: Codec, value: Any) -> bytes:
        model.check(value)
        return write(codec, value)

    def deserialize(data: bytes) -> Any:
        value = schemas.read(data)
        if kind == "JSON" and not schemas.codec(split_id(data)[0]).has_connect_types:
            return model.from_json(split_id(data)[1])
        return model.from_plain(value)

    return Serializer(schemas, subject, model.name, registering(text), checked), deserialize


def _avro(model: Model) -> tuple[str, Write]:
    from ottla._schemas.avro_codec import WithBranches, has_union, to_avro

    text, convert = to_avro(model.type), WithBranches(model.type) if has_union(model.type) else None
    return text, lambda codec, value: codec.write((convert or codec.convert)(model.to_plain(value)), is_converted=True)


def _protobuf(model: Model) -> tuple[str, Write]:
    from ottla._schemas.protobuf_codec import AsWritten, to_protobuf

    convert = AsWritten(model.type)
    return to_protobuf(model.type), lambda codec, value: codec.write(convert(model.to_plain(value)), is_converted=True)


def _json(model: Model) -> tuple[str, Write]:
    def write(codec: Codec, value: Any) -> bytes:
        codec.read(payload := model.to_json(value))  # a dataclass or a Struct has not validated its fields
        return payload

    return model.json_schema(), write


_WRITERS = {"AVRO": _avro, "PROTOBUF": _protobuf, "JSON": _json}


def _generated(schemas: Schemas, kind: Any, subject: str | None, auto_register: bool) -> Functions:
    """Build the functions for a class from `protoc`. As with Confluent's, each import has its file name as subject."""
    from google.protobuf.descriptor_pb2 import FileDescriptorProto
    from google.protobuf.message import DecodeError

    from ottla._schemas.protobuf import read_indexes, write_indexes
    from ottla._schemas.protobuf_imports import built_in

    def register(file: Any, name: str, *, needs_version: bool = False) -> tuple[int, int | None]:
        references = [
            {"name": other.name, "subject": other.name, "version": register(other, other.name, needs_version=True)[1]}
            for other in file.dependencies
            if built_in(other.name) is None
        ]
        text = base64.b64encode(file.serialized_pb).decode()
        find = partial(schemas.registry().subject_version, name, text, "PROTOBUF", references)
        found = schemas.run(find(register=auto_register))
        return schemas.run(find(register=False)) if needs_version and found[1] is None else found

    described, path = kind.DESCRIPTOR, list[int]()
    while (outer := described.containing_type) is not None:
        path.insert(0, [one.name for one in outer.nested_types].index(described.name))
        described = outer
    names = [one.name for one in FileDescriptorProto.FromString(described.file.serialized_pb).message_type]
    indexes = write_indexes([names.index(described.name), *path])

    def write(_: Codec, value: Any) -> bytes:
        if not isinstance(value, kind):
            raise TypeError(f"{kind.__name__} expected, got {type(value).__name__}")
        return indexes + bytes(value.SerializeToString())

    def deserialize(data: bytes) -> Any:
        schema_id, payload = split_id(data)
        if (written := schemas.codec(schema_id).type_of(payload).name) != kind.DESCRIPTOR.full_name:
            raise ValueError(f"the record holds the message {written}, not {kind.DESCRIPTOR.full_name}")
        try:
            return kind.FromString(payload[read_indexes(payload)[1] :])
        except DecodeError as error:
            raise ValueError(f"the bytes do not match their Protobuf schema: {error}") from None

    name = kind.DESCRIPTOR.full_name
    return Serializer(schemas, subject, name, lambda subject: register(described.file, subject)[0], write), deserialize
