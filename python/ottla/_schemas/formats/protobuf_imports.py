"""The files that a Protobuf schema may import without a reference, as in Confluent's registry."""

from __future__ import annotations

import importlib
import re
from collections.abc import Iterable
from typing import Final

from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from google.protobuf.descriptor_pb2 import FileDescriptorProto

META: Final = "confluent/meta.proto"
_GOOGLE: Final = re.compile(r"google/(protobuf|protobuf/compiler|type)/[a-z_]+\.proto")
_META_NUMBER: Final = 1088
_MESSAGES: Final[dict[str, dict[str, tuple[str, ...]]]] = {
    "confluent/type/decimal.proto": {"Decimal": ("bytes value", "uint32 precision", "int32 scale")},
    "confluent/type/variant.proto": {"Variant": ("bytes metadata", "bytes value")},
    META: {
        "Meta": ("string doc", "Meta.ParamsEntry[] params", "string[] tags", "Rule[] rules"),
        "Rule": ("string name", "string doc", "string expr", "string sql"),
    },
}
"""The messages of Confluent's files. Fields are numbered from 1."""


def with_imports(files: Iterable[FileDescriptorProto]) -> list[FileDescriptorProto]:
    """Add the built-in files that `files` import. Both lists have each file after those that it imports.

    Raises:
        ValueError: An imported file is neither built in nor earlier in `files`.
    """
    found: dict[str, FileDescriptorProto] = {}

    def add(file: FileDescriptorProto) -> None:
        for name in file.dependency:
            if name not in found:
                if (imported := built_in(name)) is None:
                    raise ValueError(f'"{name}" is imported, but it is not among the references')
                add(imported)
        found.setdefault(file.name, file)

    for file in files:
        add(file)
    return list(found.values())


def built_in(name: str) -> FileDescriptorProto | None:
    """Return the built-in file with this import path, or None."""
    if name in _MESSAGES:
        return _confluent_file(name)
    if not _GOOGLE.fullmatch(name):
        return None
    try:
        module = importlib.import_module(name.removesuffix(".proto").replace("/", ".") + "_pb2")
    except ImportError:
        return None
    return FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)


def _confluent_file(name: str) -> FileDescriptorProto:
    file = FileDescriptorProto(name=name, package=name.rpartition("/")[0].replace("/", "."), syntax="proto3")
    for message, fields in _MESSAGES[name].items():
        file.message_type.add(name=message, field=[_field(text, i) for i, text in enumerate(fields, 1)])
    if name == META:
        entry = [_field("string key", 1), _field("string value", 2)]
        file.message_type[0].nested_type.add(name="ParamsEntry", field=entry).options.map_entry = True
        file.dependency.append("google/protobuf/descriptor.proto")
        for target in ("file", "message", "field", "enum", "enum_value"):
            file.extension.append(_field(f"Meta {target}_meta", _META_NUMBER))
            file.extension[-1].extendee = f".google.protobuf.{target.title().replace('_', '')}Options"
    return file


def _field(text: str, number: int) -> Field:
    written, name = text.split()
    kind = written.removesuffix("[]")
    field = Field(name=name, number=number, label=Field.LABEL_OPTIONAL if kind == written else Field.LABEL_REPEATED)
    if kind.islower():
        field.type = Field.Type.Value(f"TYPE_{kind.upper()}")
    else:
        field.type, field.type_name = Field.TYPE_MESSAGE, f".confluent.{kind}"
    return field
