"""Protobuf schemas of a registry, and the translation between descriptors and `Type`. Requires `protobuf`."""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from functools import cached_property
from typing import Any, Final

from google.protobuf import descriptor_pb2, message_factory

from ottla._schemas import protobuf_types
from ottla._schemas.codec import Codec
from ottla._schemas.protobuf import MessageReader, fill, pool_of, read_indexes, write_indexes
from ottla._schemas.protobuf_imports import META
from ottla._schemas.protobuf_types import MESSAGES, SCALARS, type_of_message
from ottla._schemas.types import Type, unscaled
from ottla._schemas.values import Convert, Converter

_FIELD: Final = descriptor_pb2.FieldDescriptorProto
_WRITTEN: Final = {kind: names.split()[0] for kind, names in SCALARS.items()} | dict.fromkeys(
    ("enum", "uuid", "local-timestamp"), "STRING"
)
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


class ProtobufCodec(Codec):
    """A `.proto` file. Values are written as its first message."""

    format = "PROTOBUF"

    def __init__(self, texts: Mapping[str, str]) -> None:
        self._reader = MessageReader(texts)
        self._types: dict[tuple[int, ...], Type] = {}

    @cached_property
    def type(self) -> Type:
        return self.type_of(b"\0")

    @cached_property
    def types(self) -> tuple[Type, ...]:
        """The messages at the top level of the file."""
        count = len(self._reader.message_type((0,)).file.message_types_by_name)
        return tuple(self.type_of(write_indexes((at,))) for at in range(min(count, 100)))

    def type_of(self, payload: bytes) -> Type:
        path, _ = read_indexes(payload)
        if path not in self._types:
            self._types[path] = type_of_message(self._reader.message_type(path))
        return self._types[path]

    def _read(self, payload: bytes) -> Any:
        return self._reader.read(payload)[1]

    def _write(self, value: Any, is_converted: bool) -> bytes:
        message = message_factory.GetMessageClass(self._reader.message_type((0,)))()
        fill(message, value if is_converted else self.convert(value))
        return b"\0" + bytes(message.SerializeToString())


class AsWritten(Converter):
    """Converts the values of a class to those of its message, which has text for the kinds that Protobuf lacks."""

    def _not_null(self, type_: Type) -> Convert:
        convert = super()._not_null(type_)
        if type_.kind == "decimal":  # a value with more places than its field declares would not fit its column

            def within_scale(value: Any) -> Any:
                unscaled(number := convert(value), type_.scale)
                return number

            return within_scale
        if type_.kind == "local-timestamp":
            return lambda value: convert(value).isoformat()
        return (lambda value: str(convert(value))) if type_.kind == "uuid" else convert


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
            if (type_ := type_.parts[0]).nullable:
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
        else:
            raise TypeError(f"{where}: Protobuf has no untyped values, unions or nested lists. Use json_schema")
