"""Protobuf schemas of a registry, and the translation between descriptors and `Type`. Requires `protobuf`."""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, Final

from google.protobuf import descriptor_pb2

from ottla._native import PlanReader
from ottla._schemas.classes.models import OBJECT
from ottla._schemas.formats import protobuf_types
from ottla._schemas.formats.codec import Codec, Read, Write
from ottla._schemas.formats.plan import PLAIN, Source, reader_of
from ottla._schemas.formats.protobuf import is_map, pool_of, read_indexes
from ottla._schemas.formats.protobuf_imports import META
from ottla._schemas.formats.protobuf_plans import Reading, Writing
from ottla._schemas.formats.protobuf_types import MESSAGES, SCALARS, type_of_message
from ottla._schemas.resolution import short_name
from ottla._schemas.types import ANY, Type

READERS_MAX: Final = 100
"""The limit for the message types of one file whose plans are kept."""
_FIELD: Final = descriptor_pb2.FieldDescriptorProto
_WRITTEN: Final = {kind: names.split()[0] for kind, names in SCALARS.items()} | dict.fromkeys(
    ("enum", "uuid", "local-timestamp"), "STRING"
)
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


class ProtobufCodec(Codec):
    """A `.proto` file. A payload begins with the position of its message type. Values are written as the first one.

    Args:
        texts: Base64 descriptors by name, in dependency order, with the main file last.
    """

    format = "PROTOBUF"

    def __init__(self, texts: Mapping[str, str]) -> None:
        files = [descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(text)) for text in texts.values()]
        for name, file in zip(texts, files, strict=True):
            file.name = name or file.name or "default"
        self._pool = pool_of(files)
        described = self._pool.FindFileByName(files[-1].name).message_types_by_name
        self._messages = [described[message.name] for message in files[-1].message_type]
        self._readers: dict[tuple[tuple[int, ...], bool], PlanReader] = {}
        self.read = partial(self._read, False)

    def message_type(self, path: Sequence[int]) -> Any:
        """Return the descriptor at a position in the file, or raise `ValueError`."""
        try:
            found = self._messages[path[0]]
            for index in path[1:]:
                found = list(found.nested_types)[index]
        except (IndexError, OverflowError):
            raise ValueError(f"the Protobuf schema has no message at the index {list(path)}") from None
        return found

    @cached_property
    def type(self) -> Type:
        return self.type_of(b"\0")

    @property
    def has_several_types(self) -> bool:
        fields = ((message, field) for message in self._messages for field in message.fields)
        elements = ((owner, f.message_type.fields[1] if is_map(f) else f) for owner, f in fields)
        inner = {field.message_type for owner, field in elements if field.message_type is not owner}
        return sum(message not in inner for message in self._messages) != 1

    def version_of(self, written: Type) -> Type | None:
        names = [message.name for message in self._messages]
        return self.type_at((names.index(name),)) if (name := short_name(written.name)) in names else None

    def type_of(self, payload: bytes) -> Type:
        return self.type_at(read_indexes(payload)[0])

    @cached_property
    def _types(self) -> dict[tuple[int, ...], Type]:
        return {}

    def type_at(self, path: tuple[int, ...]) -> Type:
        if path not in self._types:
            self._types[path] = self._revise(type_of_message(self.message_type(path)))
        return self._types[path]

    def message_named(self, name: str) -> Any:
        """Return the descriptor of a message by its full name, or None."""
        with suppress(KeyError):
            return self._pool.FindMessageTypeByName(name)
        return None

    def message_reader(self, path: tuple[int, ...], *, is_exact: bool = False) -> PlanReader:
        """Return the reader for the messages of one type, without their position."""
        if (read := self._readers.get((path, is_exact))) is None:
            if len(self._readers) >= READERS_MAX:
                self._readers.clear()
            root = Reading(is_exact=is_exact).message(self.message_type(path))
            read = self._readers[path, is_exact] = reader_of("PROTOBUF", root)
        return read

    def plan_of(self, indexes: bytes) -> PlanReader:
        return self.message_reader(read_indexes(indexes)[0], is_exact=True)

    @cached_property
    def read_exactly(self) -> Read:
        return partial(self._read, True)

    def _read(self, is_exact: bool, data: bytes, start: int = 0, /) -> Any:
        path, size = read_indexes(data[start : start + 200])
        return self.message_reader(path, is_exact=is_exact)(data, start + size)

    def writer(self, prefix: bytes = b"", source: Source = PLAIN) -> Write:
        root = Writing(source).message(self.message_type((0,)), source.model.type if source.model else None)
        write = source.writer("PROTOBUF", root, prefix + b"\0")

        def explained(value: Any) -> bytes:
            try:
                return write(value)
            except ValueError as error:
                found, type_ = re.search(r"'([\w.]+)' is null, which is not allowed", str(error)), self.type
                for name in found[1].split(".") if found else ():
                    fields = (type_.parts[0] if type_.parts else type_).fields
                    type_ = next((field.type for field in fields if field.name == name), ANY)
                if found and type_.parts:
                    problem = "has a null element, which Protobuf cannot hold. Avro and JSON Schema can"
                    raise ValueError(f"the field {found[1]!r} {problem}") from None
                raise

        return write if source.model else explained


def to_protobuf(type_: Type) -> str:
    """Return the Base64 descriptor of a file whose first message is this record. Fields are numbered in order.

    Raises:
        TypeError: Protobuf cannot express the type.
    """
    if type_.kind != "record":
        raise TypeError("Protobuf needs a class with fields")
    file = descriptor_pb2.FileDescriptorProto(name="default", syntax="proto3")
    imports: set[str] = set()
    _add_message(file, type_, imports)
    file.dependency.extend(sorted(imports))
    pool_of([file])  # raises TypeError for conflicting names
    return base64.b64encode(file.SerializeToString(deterministic=True)).decode()


def _add_message(file: Any, record: Type, imports: set[str]) -> None:
    if any(message.name == record.name for message in file.message_type):
        return
    message = file.message_type.add(name=record.name)
    for number, field in enumerate(record.fields, 1):
        where, type_ = f"{record.name}.{field.name}", field.type
        if not _NAME.fullmatch(field.name):
            raise TypeError(f"{where}: Protobuf allows only letters, digits and underscores in a name")
        if type_.wire == "tuple":
            raise TypeError(f"{where}: Protobuf has no tuples of mixed types. Use a class, or json_schema")
        made = message.field.add(name=field.name, number=number, label=_FIELD.LABEL_OPTIONAL)
        if type_.kind in ("array", "map"):
            made.label = _FIELD.LABEL_REPEATED
            if type_.kind == "map":
                name = "".join(part[:1].upper() + part[1:] for part in field.name.split("_")) + "Entry"
                made.type, made.type_name = _FIELD.TYPE_MESSAGE, f".{record.name}.{name}"
                entry = message.nested_type.add(name=name)
                entry.options.map_entry = True
                entry.field.add(name="key", number=1, label=_FIELD.LABEL_OPTIONAL, type=_FIELD.TYPE_STRING)
                made = entry.field.add(name="value", number=2, label=_FIELD.LABEL_OPTIONAL)
            if (type_ := type_.parts[0]).nullable and type_.kind != "any":
                raise TypeError(f"{where}: Protobuf has no null in lists and dicts")
        elif type_.nullable and type_.kind in _WRITTEN:
            made.proto3_optional, made.oneof_index = True, len(message.oneof_decl)
            message.oneof_decl.add(name=f"_{field.name}")
        if type_.kind in _WRITTEN:
            made.type = _FIELD.Type.Value(f"TYPE_{_WRITTEN[type_.kind]}")
        elif type_.kind in MESSAGES:
            made.type, made.type_name = _FIELD.TYPE_MESSAGE, f".{MESSAGES[type_.kind]}"
            imports.add(protobuf_types.file_of(MESSAGES[type_.kind]))
            if type_.kind == "decimal" and field.type.kind != "map":
                protobuf_types.set_params(made.options, {"precision": str(type_.precision), "scale": str(type_.scale)})
                imports.add(META)
        elif type_.kind in ("record", "recursion"):
            made.type, made.type_name = _FIELD.TYPE_MESSAGE, f".{type_.name}"
            _add_message(file, type_, imports)
        elif type_.kind == "any":
            name = "Struct" if type_.connect_name == OBJECT else "Value"
            made.type, made.type_name = _FIELD.TYPE_MESSAGE, f".google.protobuf.{name}"
            imports.add("google/protobuf/struct.proto")
        else:
            raise TypeError(f"{where}: Protobuf has no unions or nested lists. Use json_schema")
