"""Protobuf schemas, as .proto text or as a serialized FileDescriptorProto in base64. `protoc` compiles them."""

from __future__ import annotations

import base64
import re
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from functools import cached_property, lru_cache
from pathlib import Path
from typing import Final

import grpc_tools
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError

from ottla._schemas.formats.protobuf_imports import META, built_in, with_imports
from ottla.registry.formats.base import ParsedSchema, SchemaError
from ottla.registry.formats.protobuf_comparison import differences
from ottla.registry.formats.protobuf_text import to_text

FILE_NAME: Final = "default"
COMPILE_TIMEOUT_S: Final = 10
ERROR_LINES_MAX: Final = 5
_PROTOC: Final = (
    "import sys; sys.path.append(sys.argv[1]); from grpc_tools._protoc_compiler import run_main; "
    "sys.exit(run_main([argument.encode() for argument in sys.argv[1:]]))"
)
_BUILT_IN_NAME: Final = re.compile(r"\b(?:google|confluent)/[a-z_/]{1,40}\.proto")


class ProtobufSchema:
    def __init__(self, text: str, references: Mapping[str, str]) -> None:
        self._files = [*_compile_all(tuple(references.items()))]
        self._files = _imported([*self._files, _to_descriptor(text, FILE_NAME, self._files)])
        self.descriptor: FileDescriptor = _pool(self._files).FindFileByName(FILE_NAME)
        self.canonical = self.resolved = to_text(self._files, self.descriptor.pool)

    @cached_property
    def normalized(self) -> str:
        return to_text(self._files, self.descriptor.pool, normalize=True)

    @property
    def serialized(self) -> str:
        """The FileDescriptorProto in base64, for clients that request `format=serialized`."""
        return base64.b64encode(self._files[-1].SerializeToString(deterministic=True)).decode()

    def validate(self) -> None:
        """Every schema that compiles may be registered."""

    def cannot_read(self, writer: ParsedSchema) -> list[str]:
        assert isinstance(writer, ProtobufSchema)
        return differences(writer.descriptor, self.descriptor)


@lru_cache(256)
def _compile_all(references: tuple[tuple[str, str], ...]) -> Sequence[FileDescriptorProto]:
    files: list[FileDescriptorProto] = []
    for name, text in references:
        if name == FILE_NAME:
            raise SchemaError(f'a reference may not be named "{FILE_NAME}"')
        files.append(_to_descriptor(text, name, files))
    return files


def _to_descriptor(text: str, name: str, references: Sequence[FileDescriptorProto]) -> FileDescriptorProto:
    if (given := _decode(text)) is not None:
        # The schema is stored as text, so convert the descriptor to text and check that the text compiles.
        given.name = name
        files = _imported([*references, given])
        text = to_text(files, _pool(files))
    names = sorted({*_BUILT_IN_NAME.findall(text), META} - {file.name for file in references})
    imports = _imported([*references, *filter(None, map(built_in, names))])
    try:
        file = _compile(text, imports)
    except SchemaError as error:
        if '"(confluent.' not in str(error) or META in text:
            raise
        # Confluent's registry accepts its own options without an import, so add the import and retry.
        file = _compile(f'{text}\nimport "{META}";', imports)
    if not (file.message_type or file.enum_type or file.service or file.extension or file.dependency or file.syntax):
        raise SchemaError("the .proto file is empty")
    file.name = name
    return file


def _decode(text: str) -> FileDescriptorProto | None:
    """Return the descriptor if `text` is one in base64."""
    try:
        return FileDescriptorProto.FromString(base64.b64decode(text, validate=True))
    except (DecodeError, ValueError):
        return None


def _compile(text: str, imports: Sequence[FileDescriptorProto]) -> FileDescriptorProto:
    """Run `protoc` in a child process, where it can be given a timeout and where its errors can be read.

    The imports are passed as descriptors, so no name from a request is used as a path.
    """
    with tempfile.TemporaryDirectory(prefix="ottla-protoc-") as temporary:
        directory = Path(temporary)
        (directory / "source").mkdir()
        (directory / "source" / FILE_NAME).write_bytes(text.encode())
        (directory / "imports").write_bytes(FileDescriptorSet(file=imports).SerializeToString())
        command = [sys.executable, "-I", "-S", "-c", _PROTOC, str(Path(grpc_tools.__file__).parents[1])]
        command += [
            "--descriptor_set_in=imports",
            "--descriptor_set_out=out",
            "--retain_options",
            "-Isource",
            FILE_NAME,
        ]
        try:
            done = subprocess.run(command, cwd=directory, capture_output=True, timeout=COMPILE_TIMEOUT_S, check=False)
        except subprocess.TimeoutExpired:
            raise SchemaError(f"protoc did not finish within {COMPILE_TIMEOUT_S} s") from None
        if done.returncode:
            lines = [
                line for line in done.stderr.decode(errors="replace").splitlines() if "warning:" not in line.lower()
            ]
            errors = [line.removeprefix(f"source/{FILE_NAME}:").strip()[:500] for line in lines[:ERROR_LINES_MAX]]
            raise SchemaError(" ".join(errors) or f"protoc exited with status {done.returncode}")
        return FileDescriptorSet.FromString((directory / "out").read_bytes()).file[0]


def _imported(files: Sequence[FileDescriptorProto]) -> list[FileDescriptorProto]:
    try:
        return with_imports(files)
    except ValueError as error:
        raise SchemaError(str(error)) from error


def _pool(files: Sequence[FileDescriptorProto]) -> DescriptorPool:
    pool = DescriptorPool()
    try:
        for file in files:
            pool.AddSerializedFile(file.SerializeToString())
    except TypeError as error:
        raise SchemaError(str(error)) from error
    return pool
