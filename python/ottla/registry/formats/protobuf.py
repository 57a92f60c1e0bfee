"""Protobuf schemas, as .proto text or as a serialized FileDescriptorProto in base64.

`proto_schema_parser` reads and writes the text. Google's `protobuf` resolves the types and validates the schema.
"""

from __future__ import annotations

import base64
import binascii
import importlib
import re
from collections.abc import Mapping
from functools import cached_property

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError
from proto_schema_parser import ast
from proto_schema_parser.generator import Generator
from proto_schema_parser.parser import Parser

from ottla._schemas import protobuf_types
from ottla.registry.formats.base import ParsedSchema, SchemaError
from ottla.registry.formats.protobuf_comparison import differences
from ottla.registry.formats.protobuf_text import to_descriptor, to_syntax_tree

FILE_NAME = "default"


class ProtobufSchema:
    def __init__(self, text: str, references: Mapping[str, str]) -> None:
        pool = DescriptorPool()
        for name, other in references.items():
            _add(pool, to_descriptor(_parse(other), name))
        self._tree = _parse(text)
        self.descriptor: FileDescriptor = _add(pool, to_descriptor(self._tree, FILE_NAME))
        self._pool = pool
        self.canonical: str = Generator().generate(self._tree)

    @cached_property
    def normalized(self) -> str:
        return Generator().generate(to_syntax_tree(self._resolved()))

    @property
    def serialized(self) -> str:
        """The FileDescriptorProto in base64, for clients that request `format=serialized`."""
        return base64.b64encode(self._resolved().SerializeToString(deterministic=True)).decode()

    def _resolved(self) -> FileDescriptorProto:
        resolved = FileDescriptorProto()
        self.descriptor.CopyToProto(resolved)
        return resolved

    def cannot_read(self, writer: ParsedSchema) -> list[str]:
        assert isinstance(writer, ProtobufSchema)
        return differences(writer.descriptor, self.descriptor)


def _parse(text: str) -> ast.File:
    try:
        serialized = base64.b64decode(text, validate=True)
        return to_syntax_tree(FileDescriptorProto.FromString(serialized)) if serialized else _parse_text(text)
    except (binascii.Error, DecodeError, ValueError):
        return _parse_text(text)


def _parse_text(text: str) -> ast.File:
    try:
        tree = Parser().parse(text)
    except Exception as error:  # the generated parser raises arbitrary exception types
        raise SchemaError(f"not a .proto file: {error}") from error
    if not tree.file_elements:
        raise SchemaError("an empty .proto file")
    _drop_comments(tree)
    return tree


def _drop_comments(node: object) -> None:
    """Remove the comments, which do not distinguish schemas."""
    for name in ("file_elements", "elements"):
        if isinstance(inner := getattr(node, name, None), list):
            inner[:] = [e for e in inner if not isinstance(e, ast.Comment)]
            for element in inner:
                _drop_comments(element)


def _add(pool: DescriptorPool, proto: FileDescriptorProto) -> FileDescriptor:
    for name in proto.dependency:
        _add_well_known(pool, name)
    try:
        return pool.AddSerializedFile(proto.SerializeToString())
    except TypeError as error:
        raise SchemaError(str(error)) from error


def _add_well_known(pool: DescriptorPool, name: str) -> None:
    """Add an imported file if it is missing and is one of google/protobuf/*.proto, or of Confluent's logical types."""
    try:
        pool.FindFileByName(name)
    except KeyError:
        if name in protobuf_types.files():
            _add(pool, protobuf_types.files()[name])
            return
        if not re.fullmatch(r"google/protobuf/(compiler/)?\w+\.proto", name):
            raise SchemaError(f'"{name}" is imported, and not among the references') from None
        try:
            module = importlib.import_module(name.removesuffix(".proto").replace("/", ".") + "_pb2")
        except ImportError as error:
            raise SchemaError(f'"{name}" is not a well-known Protobuf file') from error
        known = FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
        _add(pool, known)
