"""The implementation of the serdes that use a schema registry."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, TypeVar

from ottla._native import SchemaReader
from ottla._schemas.classes.adapters import adapter_of
from ottla._schemas.classes.models import Model
from ottla._schemas.formats.codec import Codec, Write
from ottla._schemas.formats.plan import Source
from ottla._schemas.logical import JSON_NAME
from ottla._schemas.registry.framing import SchemaId, split_id, taking_ids, with_id
from ottla._schemas.registry.history import is_reused
from ottla._schemas.registry.lookup import CACHED_MAX, Schemas
from ottla._schemas.registry.pending import retry_in_outage

F = TypeVar("F")
Writer = Callable[[Codec, bytes], Write]
"""Returns the function that writes with a schema, after the prefix with its id."""
Deserialize = Callable[[bytes], Any]
Steps = tuple[Callable[[bytes, int], Any], Callable[[Any], Any] | None]
"""The function that decodes data from an index on, and the one that converts its result, if any."""
Reader = Callable[[SchemaId, tuple[int, ...]], Steps]
"""Returns the steps that read with a schema. It gets the position of a Protobuf message type."""
Register = Callable[[str], int]
"""Returns the id of the serde's schema in a subject. Blocking."""


class ForTopic:
    """Calls the function in its slot, without a Python frame of its own."""

    __slots__ = ("__call__",)


class Serializer:
    """Writes with one schema. Its subject is given, or follows from the topic, or else is the name of the class.

    Attributes:
        model: The `Model` of its class, or a class from `protoc`. It is None for dicts.
        format: The format of the class's schema.
    """

    model: Any = None
    format: str | None = None

    def __init__(
        self, schemas: Schemas, subject: str | None, name: str | None, register: Register | None, writer: Writer
    ) -> None:
        self.schemas, self.subject, self._name, self._register = schemas, subject, name, register
        self._writer, self._writers = writer, dict[str, Write]()

    def __call__(self, value: Any) -> bytes:
        if (subject := self.subject or self._name) is None:
            raise ValueError('writing without a topic needs a subject, such as subject="orders-value"')
        return (self._writers.get(subject) or self._to(subject))(value)

    def for_topic(self, default_subject: str, value: Any) -> bytes:
        """Serialize for a producer or a sink, which passes `TOPIC-key` or `TOPIC-value`."""
        return (self._writers.get(default_subject) or self._to(default_subject))(value)

    def bound_to(self, default_subject: str) -> Write:
        """Return `for_topic` for one topic."""
        bound: Any = ForTopic()

        def first(value: Any) -> bytes:
            bound.__call__ = write = self._to(default_subject)
            return write(value)

        bound.__call__ = first
        return bound  # type: ignore[no-any-return]

    def _to(self, default_subject: str) -> Write:
        subject = self.subject or default_subject
        return _kept(self._writers, default_subject, self.schemas.cached((subject,), partial(self._find, subject)))

    def _find(self, subject: str) -> Write:
        schema_id = self.schema_id(subject)
        return self._writer(self.schemas.codec(schema_id), with_id(schema_id, b""))

    def schema_id(self, subject: str) -> int:
        """Return the id with which it writes to a subject. Blocking and uncached."""
        schemas = self.schemas
        if self._register is not None:
            return retry_in_outage(partial(self._register, subject))
        return retry_in_outage(lambda: schemas.run(schemas.registry().latest_id(subject)))


Functions = tuple[Serializer, Callable[[bytes], Any]]


def _kept(cache: dict[Any, F], key: Any, function: F) -> F:
    if len(cache) >= CACHED_MAX:
        cache.clear()
    cache[key] = function
    return function


def _deserializer(schemas: Schemas, reader: Reader) -> Deserialize:
    """Return a function that finds the reader for data by its prefix: the id, and the position of a message type."""
    readers: dict[bytes, tuple[bytes, *Steps]] = {}
    size = 5  # of the last prefix. It is only a guess, and no prefix begins with another one

    def find(data: bytes) -> tuple[bytes, *Steps]:
        nonlocal size
        if known := readers.get(data[:size]):
            return known
        schema_id, payload = split_id(data)
        path, start = tuple[int, ...](), len(data) - len(payload)
        if schemas.codec(schema_id).format == "PROTOBUF":
            from ottla._schemas.formats.protobuf import read_indexes

            path, length = read_indexes(payload)
            start += length
        size, prefix = start, data[:start]
        return readers.get(prefix) or _kept(readers, prefix, (prefix, *reader(schema_id, path)))

    deserialize = taking_ids(SchemaReader(find))
    vars(deserialize)["schemas"] = schemas  # for `Consumer.arrow`
    return deserialize


def is_class(schema: Any) -> bool:
    return not (schema is None or isinstance(schema, str | Mapping | list))


def text_of(schema: Any) -> str | None:
    """Return the text of a schema that is given as text or as parsed JSON; None for a class."""
    return None if schema is None or is_class(schema) else schema if isinstance(schema, str) else json.dumps(schema)


def functions(schemas: Schemas, kind: str, schema: Any, subject: str | None, auto_register: bool) -> Functions:
    """Build the serializer and the deserializer for a `schema` argument. May raise `TypeError`."""
    if not is_class(schema):
        register = None if (text := text_of(schema)) is None else _registering(schemas, text, kind, auto_register)
        read = _deserializer(schemas, partial(_plain_reader, schemas, text))
        return Serializer(schemas, subject, None, register, _writer(Source())), read
    return class_functions(schemas, kind, *text_for(schema, kind), subject, auto_register)


def text_for(cls: Any, kind: str) -> tuple[Any, str]:
    """Return the `Model` of a class, or a class from `protoc` itself, and the text of its schema."""
    if kind == "PROTOBUF" and hasattr(cls, "DESCRIPTOR"):
        return cls, base64.b64encode(cls.DESCRIPTOR.file.serialized_pb).decode()
    return (model := Model(cls)), _text(model, kind)


def class_functions(
    schemas: Schemas, kind: str, model: Any, text: str, subject: str | None, auto_register: bool
) -> Functions:
    """Like `functions`, for the result of `text_for`."""
    if isinstance(model, Model):
        register = _registering(schemas, text, kind, auto_register)
        serializer = Serializer(schemas, subject, model.name, register, _writer(Source(model)))
        deserialize = _deserializer(schemas, partial(_class_reader, schemas, model))
    else:
        serializer, deserialize = _generated(schemas, model, subject, auto_register)
    serializer.model, serializer.format = model, kind
    return serializer, deserialize


def _registering(schemas: Schemas, text: str, kind: str, auto_register: bool) -> Register:
    return lambda name: schemas.run(schemas.registry().schema_id(name, text, kind, register=auto_register))


def _writer(source: Source) -> Writer:
    return lambda codec, prefix: codec.writer(prefix, source)


def _text(model: Model, kind: str) -> str:
    model.check_unions(names_branches=kind == "AVRO")
    if kind == "AVRO":
        from ottla._schemas.formats.avro_codec import to_avro

        if JSON_NAME in (text := to_avro(model.type)) and model.parses_json:  # its other fields would be read as text
            raise TypeError(f"{model.name}: in Avro, use dict[str, Any] in place of pydantic.Json")
        return text
    if kind == "PROTOBUF":
        from ottla._schemas.formats.protobuf_codec import to_protobuf

        return to_protobuf(model.type)
    return model.json_schema()


def _plain_reader(schemas: Schemas, text: str | None, id_: SchemaId, path: tuple[int, ...]) -> Steps:
    codec: Any = schemas.codec(id_)
    if not path:
        return codec.read, None
    registered: Any = schemas.with_text(id_, text) if text else None
    written = codec.message_type(path)
    if (own := registered and registered.message_named(written.full_name)) is None:
        return codec.message_reader(path), None
    from ottla._schemas.formats.protobuf_plans import message_reader

    read = message_reader(own, written.file.pool)
    return _reconciled(schemas, id_, written, own, read, checks_ranges=False)


def _reconciled(schemas: Schemas, id_: SchemaId, written: Any, own: Any, read: Any, *, checks_ranges: bool) -> Steps:
    """Return the steps for a reader that takes a message of another version by its own field numbers."""
    from ottla._schemas.formats.protobuf import reconciler

    def is_other(old: Any, new: Any) -> bool:
        return is_reused(schemas.numbers(id_), old.containing_type.full_name, old.number, old.name, new.name, new)

    prepare = reconciler(written, own, is_other, checks_ranges=checks_ranges)
    return read if prepare is None else lambda data, start: read(prepare(data[start:]), 0), None


def _class_reader(schemas: Schemas, model: Model, id_: SchemaId, path: tuple[int, ...]) -> Steps:
    codec: Any = schemas.codec(id_)
    adapt = adapter_of(codec.type_at(path) if path else codec.type, model, codec.format, partial(schemas.numbers, id_))
    read = codec.message_reader(path) if path else codec.reader(names_records=True)
    if adapt is not None:
        return read, lambda value: model.from_plain(adapt(value))
    if codec.format != "JSON" or codec.has_connect_types:
        return read, model.from_plain

    def validated(data: bytes, start: int) -> bytes:
        read(payload := data[start:])
        return payload

    return validated, model.from_json


def _generated(schemas: Schemas, kind: Any, subject: str | None, auto_register: bool) -> Functions:
    """Build the functions for a class from `protoc`. As with Confluent's, each import has its file name as subject."""
    from google.protobuf.descriptor_pb2 import FileDescriptorProto
    from google.protobuf.message import DecodeError

    from ottla._schemas.formats.protobuf import write_indexes
    from ottla._schemas.formats.protobuf_imports import built_in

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

    def write(prefix: bytes, value: Any) -> bytes:
        if not isinstance(value, kind):
            raise TypeError(f"{kind.__name__} expected, got {type(value).__name__}")
        return prefix + bytes(value.SerializeToString())

    def read(data: bytes, start: int) -> Any:
        try:
            return kind.FromString(data[start:])
        except DecodeError as error:
            raise ValueError(f"the bytes do not match their Protobuf schema: {error}") from None

    def reader(schema_id: SchemaId, path: tuple[int, ...]) -> Steps:
        codec: Any = schemas.codec(schema_id)
        if (written := codec.message_type(path)).full_name != name:
            raise ValueError(f"the record holds the message {written.full_name}, not {name}")
        return _reconciled(schemas, schema_id, written, kind.DESCRIPTOR, read, checks_ranges=True)

    def writer(_: Codec, prefix: bytes) -> Write:
        return partial(write, prefix + indexes)

    name = kind.DESCRIPTOR.full_name
    serializer = Serializer(schemas, subject, name, lambda subject: register(described.file, subject)[0], writer)
    return serializer, _deserializer(schemas, reader)
