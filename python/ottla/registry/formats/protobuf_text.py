"""Conversion between the syntax tree of a .proto file and a Protobuf descriptor."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from google.protobuf import descriptor_pb2 as pb
from google.protobuf.descriptor import FieldDescriptor
from proto_schema_parser import ast

from ottla._schemas.protobuf_types import params_of, set_params
from ottla.registry.formats.base import SchemaError

Proto = pb.FieldDescriptorProto
SCALARS: Final = {
    name.removeprefix("TYPE_").lower(): number
    for name, number in Proto.Type.items()
    if name not in ("TYPE_MESSAGE", "TYPE_ENUM", "TYPE_GROUP")
}
_FIELD_META: Final = "(confluent.field_meta)"
SCALAR_NAMES: Final = {number: name for name, number in SCALARS.items()}
CARDINALITY: Final = {
    None: Proto.LABEL_OPTIONAL,
    ast.FieldCardinality.OPTIONAL: Proto.LABEL_OPTIONAL,
    ast.FieldCardinality.REQUIRED: Proto.LABEL_REQUIRED,
    ast.FieldCardinality.REPEATED: Proto.LABEL_REPEATED,
}
RANGE_END: Final = FieldDescriptor.MAX_FIELD_NUMBER


def to_descriptor(tree: ast.File, name: str) -> pb.FileDescriptorProto:
    """Convert a syntax tree, or raise `SchemaError`. Type names are left for the descriptor pool to resolve."""
    file = pb.FileDescriptorProto(name=name, syntax=tree.syntax or "proto2")
    if tree.edition:
        raise SchemaError("editions of Protobuf are not supported yet: use proto2 or proto3")
    for element in tree.file_elements:
        match element:
            case ast.Package():
                file.package = element.name
            case ast.Import():
                if element.public:
                    file.public_dependency.append(len(file.dependency))
                file.dependency.append(element.name)
            case ast.Option():
                _set_option(file.options, element)
            case ast.Message():
                _message(element, file.message_type.add(), file.syntax)
            case ast.Enum():
                _enum(element, file.enum_type.add())
            case ast.Service():
                _service(element, file.service.add())
    return file


def _set_option(options: Any, option: ast.Option) -> None:
    """Set a built-in option. Custom options remain only in the text."""
    field = options.DESCRIPTOR.fields_by_name.get(option.name)
    if field is None or isinstance(option.value, ast.MessageLiteral):
        return
    value: Any = option.value
    if field.enum_type is not None:
        value = field.enum_type.values_by_name[str(getattr(value, "name", value))].number
    setattr(options, option.name, value)


def _message(message: ast.Message, out: pb.DescriptorProto, syntax: str) -> None:
    out.name = message.name
    explicit: list[pb.FieldDescriptorProto] = []
    for element in message.elements:
        match element:
            case ast.Field():
                field = _field(element, out.field.add())
                if syntax == "proto3" and element.cardinality is ast.FieldCardinality.OPTIONAL:
                    explicit.append(field)
            case ast.MapField():
                _map_field(element, out)
            case ast.OneOf():
                for member in element.elements:
                    if isinstance(member, ast.Field):
                        _field(member, out.field.add()).oneof_index = len(out.oneof_decl)
                out.oneof_decl.add(name=element.name)
            case ast.Message():
                _message(element, out.nested_type.add(), syntax)
            case ast.Enum():
                _enum(element, out.enum_type.add())
            case ast.Reserved():
                for first, last in map(_range, element.ranges):
                    out.reserved_range.add(start=first, end=min(last, RANGE_END) + 1)
                out.reserved_name.extend(n.strip('"') for n in element.names)
            case ast.ExtensionRange():
                for first, last in map(_range, element.ranges):
                    out.extension_range.add(start=first, end=min(last, RANGE_END) + 1)
            case ast.Option():
                _set_option(out.options, element)
            case ast.Group():
                raise SchemaError(f"groups are not supported: {message.name}.{element.name}")
    for field in explicit:  # a proto3 `optional` gets a synthetic oneof, after the declared ones
        field.proto3_optional = True
        field.oneof_index = len(out.oneof_decl)
        out.oneof_decl.add(name=f"_{field.name}")


def _range(text: str) -> tuple[int, int]:
    first, _, last = (part.strip() for part in str(text).partition("to"))
    return int(first), RANGE_END if last == "max" else int(last or first)


def _field(field: ast.Field, out: pb.FieldDescriptorProto) -> pb.FieldDescriptorProto:
    out.name, out.number, out.label = field.name, field.number, CARDINALITY[field.cardinality]
    _set_type(out, field.type)
    for option in field.options:
        if option.name == "json_name":
            out.json_name = str(option.value)
        elif option.name == "default":
            value = getattr(option.value, "name", option.value)
            out.default_value = str(value).lower() if isinstance(value, bool) else str(value)
        elif option.name == _FIELD_META:
            pairs = (_members(entry) for entry in _members(option.value).get("params", ()))
            if params := {
                str(pair["key"][0]): str(pair["value"][0]) for pair in pairs if {"key", "value"} <= pair.keys()
            }:
                set_params(out.options, params)
        else:
            _set_option(out.options, option)
    return out


def _members(literal: Any) -> dict[str, list[Any]]:
    """Return the values of each field of a message literal."""
    found: dict[str, list[Any]] = {}
    for element in getattr(literal, "elements", ()):
        if isinstance(element, ast.MessageLiteralField):
            found.setdefault(element.name, []).extend(
                element.value if isinstance(element.value, list) else [element.value]
            )
    return found


def _literal(**members: Any) -> ast.MessageLiteral:
    return ast.MessageLiteral(elements=[ast.MessageLiteralField(name=name, value=v) for name, v in members.items()])


def _set_type(out: pb.FieldDescriptorProto, written: str) -> None:
    if written in SCALARS:
        out.type = SCALARS[written]
    else:
        out.type_name = written


def _map_field(field: ast.MapField, out: pb.DescriptorProto) -> None:
    entry = out.nested_type.add(name="".join(p[:1].upper() + p[1:] for p in field.name.split("_")) + "Entry")
    entry.options.map_entry = True
    for name, number, written in (("key", 1, field.key_type), ("value", 2, field.value_type)):
        _set_type(entry.field.add(name=name, number=number, label=Proto.LABEL_OPTIONAL), written)
    out.field.add(name=field.name, number=field.number, label=Proto.LABEL_REPEATED, type_name=entry.name)


def _enum(enum: ast.Enum, out: pb.EnumDescriptorProto) -> None:
    out.name = enum.name
    for element in enum.elements:
        match element:
            case ast.EnumValue():
                out.value.add(name=element.name, number=element.number)
            case ast.Option():
                _set_option(out.options, element)
            case ast.EnumReserved():
                for first, last in map(_range, element.ranges):
                    out.reserved_range.add(start=first, end=min(last, 2**31 - 1))
                out.reserved_name.extend(n.strip('"') for n in element.names)


def _service(service: ast.Service, out: pb.ServiceDescriptorProto) -> None:
    out.name = service.name
    for element in service.elements:
        if isinstance(element, ast.Method):
            out.method.add(
                name=element.name,
                input_type=element.input_type.type,
                output_type=element.output_type.type,
                client_streaming=element.input_type.stream,
                server_streaming=element.output_type.stream,
            )


def to_syntax_tree(file: pb.FileDescriptorProto) -> ast.File:
    """Convert a descriptor to the syntax tree of a .proto file, with no custom option but Confluent's."""
    tree = ast.File(syntax=file.syntax or "proto2")
    if file.package:
        tree.file_elements.append(ast.Package(name=file.package))
    for i, name in enumerate(file.dependency):
        tree.file_elements.append(ast.Import(name=name, public=i in file.public_dependency))
    tree.file_elements += _options(file.options)
    scope = f".{file.package}" if file.package else ""
    tree.file_elements += [_message_tree(m, scope, file.syntax) for m in file.message_type]
    tree.file_elements += [_enum_tree(e) for e in file.enum_type]
    for service in file.service:
        methods: list[Any] = [
            ast.Method(
                name=m.name,
                input_type=ast.MessageType(_short(m.input_type, scope), m.client_streaming),
                output_type=ast.MessageType(_short(m.output_type, scope), m.server_streaming),
            )
            for m in service.method
        ]
        tree.file_elements.append(ast.Service(name=service.name, elements=methods))
    return tree


def _options(options: Any) -> list[ast.Option]:
    found = []
    for field, value in options.ListFields():
        if field.enum_type is not None:
            value = ast.Identifier(field.enum_type.values_by_number[value].name)
        if field.message_type is None and not isinstance(value, (list, tuple)) and field.name != "map_entry":
            found.append(ast.Option(name=field.name, value=value))
    return found


def _short(type_name: str, scope: str) -> str:
    """Return a type's name as it is written inside `scope`."""
    return type_name.removeprefix(scope + ".") if scope else type_name.removeprefix(".")


def _message_tree(message: pb.DescriptorProto, outer: str, syntax: str) -> ast.Message:
    scope = f"{outer}.{message.name}"
    entries = {f"{scope}.{m.name}": m for m in message.nested_type if m.options.map_entry}
    out = ast.Message(name=message.name)
    oneofs: dict[int, ast.OneOf] = {}
    for field in message.field:
        if field.type_name in entries:
            key, value = (_type_tree(f, outer) for f in entries[field.type_name].field)
            out.elements.append(ast.MapField(name=field.name, number=field.number, key_type=key, value_type=value))
            continue
        in_oneof = field.HasField("oneof_index") and not field.proto3_optional
        tree = ast.Field(
            name=field.name,
            number=field.number,
            type=_type_tree(field, outer),
            cardinality=None if in_oneof else _cardinality(field, syntax),
            options=list(_field_options(field)),
        )
        if not in_oneof:
            out.elements.append(tree)
        elif field.oneof_index in oneofs:
            oneofs[field.oneof_index].elements.append(tree)
        else:
            oneofs[field.oneof_index] = ast.OneOf(name=message.oneof_decl[field.oneof_index].name, elements=[tree])
            out.elements.append(oneofs[field.oneof_index])
    ranges = list(_ranges((r.start, r.end - 1) for r in message.reserved_range))
    if ranges:
        out.elements.append(ast.Reserved(ranges=ranges))
    if message.reserved_name:
        out.elements.append(ast.Reserved(names=list(message.reserved_name)))
    extensions = list(_ranges((r.start, r.end - 1) for r in message.extension_range))
    if extensions:
        out.elements.append(ast.ExtensionRange(ranges=extensions))
    out.elements += _options(message.options)
    out.elements += [_message_tree(m, scope, syntax) for m in message.nested_type if not m.options.map_entry]
    out.elements += [_enum_tree(e) for e in message.enum_type]
    return out


def _type_tree(field: pb.FieldDescriptorProto, scope: str) -> str:
    return _short(field.type_name, scope) if field.type_name else SCALAR_NAMES[field.type]


def _cardinality(field: pb.FieldDescriptorProto, syntax: str) -> ast.FieldCardinality | None:
    if field.label == Proto.LABEL_OPTIONAL:
        return ast.FieldCardinality.OPTIONAL if syntax != "proto3" or field.proto3_optional else None
    repeated = field.label == Proto.LABEL_REPEATED
    return ast.FieldCardinality.REPEATED if repeated else ast.FieldCardinality.REQUIRED


def _field_options(field: pb.FieldDescriptorProto) -> Iterator[ast.Option]:
    if field.HasField("default_value"):
        text: Any = field.default_value
        if field.type == Proto.TYPE_BOOL:
            text = text == "true"
        elif field.type not in (Proto.TYPE_STRING, Proto.TYPE_BYTES):
            text = ast.Identifier(text)
        yield ast.Option(name="default", value=text)
    first, *rest = field.name.split("_")
    if field.json_name and field.json_name != first + "".join(p[:1].upper() + p[1:] for p in rest):
        yield ast.Option(name="json_name", value=field.json_name)
    yield from _options(field.options)
    if params := params_of(field.options):
        yield ast.Option(name=_FIELD_META, value=_literal(params=[_literal(key=k, value=v) for k, v in params.items()]))


def _ranges(ranges: Iterable[tuple[int, int]]) -> Iterator[str]:
    for first, last in ranges:
        yield str(first) if first == last else f"{first} to {'max' if last >= RANGE_END else last}"


def _enum_tree(enum: pb.EnumDescriptorProto) -> ast.Enum:
    out = ast.Enum(name=enum.name, elements=list(_options(enum.options)))
    out.elements += [ast.EnumValue(name=v.name, number=v.number) for v in enum.value]
    ranges = list(_ranges((r.start, r.end) for r in enum.reserved_range))
    if ranges:
        out.elements.append(ast.EnumReserved(ranges=ranges))
    if enum.reserved_name:
        out.elements.append(ast.EnumReserved(names=list(enum.reserved_name)))
    return out
