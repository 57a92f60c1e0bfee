"""Writes a Protobuf descriptor as the text of a .proto file."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from google.protobuf import descriptor_pb2 as pb
from google.protobuf import message_factory, text_encoding, text_format
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from google.protobuf.descriptor_pool import DescriptorPool

FIELD_NUMBER_MAX: Final = 2**29 - 1
ENUM_NUMBER_MAX: Final = 2**31 - 1
_KEYWORDS: Final = {
    *(name.removeprefix("TYPE_").lower() for name, _ in Field.Type.items()),
    *("map", "oneof", "option", "optional", "repeated", "required"),
    *("reserved", "extend", "extensions", "export", "local"),
}
"""A field cannot begin with a type name that is one of these."""


def to_text(files: Sequence[pb.FileDescriptorProto], pool: DescriptorPool, *, normalize: bool = False) -> str:
    """Write the last of `files`, with its custom options. Messages keep their order, because records refer to it.

    Args:
        files: The file's imports, and then the file.
        pool: A pool with all of them.
        normalize: Sort imports and fields, and write the full names of types.
    """
    return "".join(f"{line}\n" for line in _Writer(files, pool, normalize).file())


def _block(head: str, lines: Iterable[str]) -> Iterator[str]:
    inner = [f"  {line}" for line in lines]
    yield from [f"{head} {{", *inner, "}"] if inner else [f"{head} {{}}"]


def _quote(text: str) -> str:
    return f'"{text_encoding.CEscape(text, as_utf8=True)}"'


def _range(first: int, last: int, maximum: int) -> str:
    return str(first) if first == last else f"{first} to {'max' if last >= maximum else last}"


def _names(scope: str, messages: Iterable[pb.DescriptorProto], others: Iterable[Any]) -> Iterator[str]:
    yield from (f"{scope}.{other.name}" for other in others)
    for message in messages:
        yield (name := f"{scope}.{message.name}")
        yield from _names(name, message.nested_type, message.enum_type)


class _Writer:
    def __init__(self, files: Sequence[pb.FileDescriptorProto], pool: DescriptorPool, normalize: bool) -> None:
        self._file, self._pool, self._normalize = files[-1], pool, normalize
        self._syntax = self._file.syntax or "proto2"
        self._scopes: set[str] = set()
        """The full names of all packages and types."""
        for file in files:
            package = ""
            for part in filter(None, file.package.split(".")):
                self._scopes.add(package := f"{package}.{part}")
            self._scopes.update(_names(package, file.message_type, [*file.enum_type, *file.service]))

    def file(self) -> Iterator[str]:
        file = self._file
        scope = f".{file.package}" if file.package else ""
        edition = pb.Edition.Name(file.edition).removeprefix("EDITION_")
        yield f'edition = "{edition}";' if self._syntax == "editions" else f'syntax = "{self._syntax}";'
        if file.package:
            yield f"package {file.package};"
        kinds = dict.fromkeys(file.public_dependency, "public ") | dict.fromkeys(file.weak_dependency, "weak ")
        imports = [f"import {kinds.get(i, '')}{_quote(name)};" for i, name in enumerate(file.dependency)]
        groups = {field.type_name for field in file.extension if field.type == Field.TYPE_GROUP}
        sections = [
            sorted(imports) if self._normalize else imports,
            self._statements(file.options),
            *(self._message(m, scope) for m in file.message_type if f"{scope}.{m.name}" not in groups),
            *map(self._enum, file.enum_type),
            self._extensions(file.extension, scope, {f"{scope}.{m.name}": m for m in file.message_type}),
            *map(self._service, file.service),
        ]
        for section in filter(None, map(list, sections)):
            yield from ["", *section]

    def _type(self, name: str, scope: str) -> str:
        """Return the shortest name that denotes a type inside `scope`, by the scoping rules of `protoc`."""
        if self._normalize or not name.startswith("."):
            return name
        parts, outer = name.split("."), scope.split(".")
        for start in reversed(range(1, len(parts))):
            scopes = (".".join(outer[:depth]) for depth in reversed(range(1, len(outer) + 1)))
            innermost = next((one for one in scopes if f"{one}.{parts[start]}" in self._scopes), None)
            cuts_package = 1 < start <= len(self._file.package.split("."))
            if innermost == ".".join(parts[:start]) and not cuts_package and parts[start] not in _KEYWORDS:
                return ".".join(parts[start:])
        return name

    def _options(self, options: Any) -> list[str]:
        if not options.ByteSize():
            return []
        try:  # only the pool's own class knows the custom options
            descriptor = self._pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)
        except KeyError:
            descriptor = options.DESCRIPTOR
        options = message_factory.GetMessageClass(descriptor).FromString(options.SerializeToString())
        found = []
        for field, values in options.ListFields():
            name = f"({field.full_name})" if field.is_extension else field.name
            for value in values if field.is_repeated else [values]:
                text = _Text()
                text_format.PrintFieldValue(field, value, text, as_utf8=True, as_one_line=True)
                found.append(f"{name} = {''.join(text).strip()}")
        return found

    def _statements(self, options: Any) -> list[str]:
        return [f"option {option};" for option in self._options(options)]

    def _brackets(self, options: Any, *first: str) -> str:
        found = [*first, *self._options(options)]
        return f" [{', '.join(found)}]" if found else ""

    def _message(self, message: pb.DescriptorProto, outer: str) -> Iterator[str]:
        return _block(f"message {message.name}", self._body(message, f"{outer}.{message.name}"))

    def _body(self, message: pb.DescriptorProto, scope: str) -> Iterator[str]:
        yield from self._statements(message.options)
        yield from self._reserved(message, FIELD_NUMBER_MAX, end_offset=1)
        nested = {f"{scope}.{inner.name}": inner for inner in message.nested_type}
        # A map or group field implicitly declares a nested type at the field's position. To keep the order of nested
        # types, write the types that precede it first.
        implicit = {name for name, inner in nested.items() if inner.options.map_entry}
        implicit |= {f.type_name for f in [*message.field, *message.extension] if f.type == Field.TYPE_GROUP}
        order = {name: index for index, name in enumerate(nested)}
        pending = [name for name in reversed(nested) if name not in implicit]
        units: dict[object, list[Field]] = {}
        for field in sorted(message.field, key=lambda f: f.number) if self._normalize else message.field:
            in_oneof = field.HasField("oneof_index") and not field.proto3_optional
            units.setdefault(field.oneof_index if in_oneof else field.name, []).append(field)
        for oneof, fields in units.items():
            declared = max((order[f.type_name] for f in fields if f.type_name in implicit), default=-1)
            while pending and order[pending[-1]] < declared:
                yield from self._message(nested[pending.pop()], scope)
            lines = [line for field in fields for line in self._field(field, scope, nested)]
            if isinstance(oneof, int):
                declaration = message.oneof_decl[oneof]
                yield from _block(f"oneof {declaration.name}", [*self._statements(declaration.options), *lines])
            else:
                yield from lines
        for span in message.extension_range:
            yield f"extensions {_range(span.start, span.end - 1, FIELD_NUMBER_MAX)}{self._brackets(span.options)};"
        for name in reversed(pending):
            yield from self._message(nested[name], scope)
        for enum in message.enum_type:
            yield from self._enum(enum)
        yield from self._extensions(message.extension, scope, nested)

    def _reserved(self, owner: Any, maximum: int, *, end_offset: int) -> Iterator[str]:
        if owner.reserved_range:
            yield f"reserved {', '.join(_range(r.start, r.end - end_offset, maximum) for r in owner.reserved_range)};"
        if owner.reserved_name:
            yield f"reserved {', '.join(map(str if self._syntax == 'editions' else _quote, owner.reserved_name))};"

    def _field(self, field: Field, scope: str, nested: dict[str, pb.DescriptorProto]) -> Iterator[str]:
        inner = nested.get(field.type_name)
        end = f" = {field.number}{self._brackets(field.options, *_pseudo_options(field))}"
        if inner is not None and inner.options.map_entry:
            yield f"map<{', '.join(self._field_type(part, scope) for part in inner.field)}> {field.name}{end};"
        elif inner is not None and field.type == Field.TYPE_GROUP:
            yield from _block(f"{self._label(field)}group {inner.name}{end}", self._body(inner, field.type_name))
        else:
            yield f"{self._label(field)}{self._field_type(field, scope)} {field.name}{end};"

    def _field_type(self, field: Field, scope: str) -> str:
        return self._type(field.type_name, scope) or str(Field.Type.Name(field.type)).removeprefix("TYPE_").lower()

    def _label(self, field: Field) -> str:
        if field.label != Field.LABEL_OPTIONAL:
            return "repeated " if field.label == Field.LABEL_REPEATED else "required "
        is_written = field.proto3_optional or (self._syntax == "proto2" and not field.HasField("oneof_index"))
        return "optional " if is_written else ""

    def _extensions(self, fields: Iterable[Field], scope: str, nested: dict[str, pb.DescriptorProto]) -> Iterator[str]:
        for field in fields:
            yield from _block(f"extend {field.extendee}", self._field(field, scope, nested))

    def _enum(self, enum: pb.EnumDescriptorProto) -> Iterator[str]:
        lines = [*self._statements(enum.options), *self._reserved(enum, ENUM_NUMBER_MAX, end_offset=0)]
        lines += [f"{value.name} = {value.number}{self._brackets(value.options)};" for value in enum.value]
        return _block(f"enum {enum.name}", lines)

    def _service(self, service: pb.ServiceDescriptorProto) -> Iterator[str]:
        lines = self._statements(service.options)
        for method in service.method:
            # A method with the same name can shadow a request or response type, so write their fully qualified names.
            request = "stream " * method.client_streaming + method.input_type
            response = "stream " * method.server_streaming + method.output_type
            head = f"rpc {method.name} ({request}) returns ({response})"
            options = self._statements(method.options)
            lines += _block(head, options) if options else [f"{head};"]
        return _block(f"service {service.name}", lines)


class _Text(list[str]):
    """Collects what `text_format` writes."""

    def write(self, text: str) -> None:
        self.append(text)


def _pseudo_options(field: Field) -> Iterator[str]:
    if field.HasField("default_value"):
        value = field.default_value  # already escaped if it is bytes
        quoted = {Field.TYPE_STRING: _quote(value), Field.TYPE_BYTES: f'"{value}"'}
        yield f"default = {quoted.get(field.type, value)}"
    first, *rest = field.name.split("_")
    if field.json_name not in ("", first + "".join(part[:1].upper() + part[1:] for part in rest)):
        yield f"json_name = {_quote(field.json_name)}"
