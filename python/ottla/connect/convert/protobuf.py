"""The Protobuf schema for a Connect schema. The registry exchanges descriptors in base64."""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from typing import Any, Final

from google.protobuf import descriptor_pb2

from ottla._schemas.formats import protobuf_types
from ottla._schemas.formats.protobuf_imports import META
from ottla.connect.api import DataError
from ottla.connect.convert.typed import KINDS
from ottla.connect.schema import DATE_NAME, DECIMAL_NAME, TIME_NAME, TIMESTAMP_NAME, UNIT, Field, Schema, SchemaType

_FIELD: Final = descriptor_pb2.FieldDescriptorProto
_TYPES: Final = {
    schema_type: _FIELD.Type.Value(f"TYPE_{protobuf_types.SCALARS[kind].split()[0]}")
    for schema_type, kind in KINDS.items()
    if kind in protobuf_types.SCALARS
}
_MESSAGES: Final[Mapping[str | None, str]] = {
    TIMESTAMP_NAME: protobuf_types.TIMESTAMP,
    DECIMAL_NAME: protobuf_types.DECIMAL,
    DATE_NAME: protobuf_types.DATE,
    TIME_NAME: protobuf_types.TIME,
}
"""The messages that stand for Connect's logical types, as in Confluent's converter."""
_PLAIN_TEXT: Final = re.compile(r"[\w ,.-]*")
_NAME: Final = "connect.name"
"""The parameter for the name of any other logical type, such as Debezium's."""


def _describe(schema: Schema, name: str, into: Any, path: str, earlier: Any) -> None:
    """Fill a message's descriptor. `path` is its full name.

    Fields keep their numbers in `earlier`, its last version, and no number is used twice: readers go by number.
    """
    into.name, numbers = name, {field.name: field.number for field in earlier.field}
    last = max([0, *numbers.values(), *(taken.end - 1 for taken in earlier.reserved_range)])
    for field in schema.fields:
        number = numbers.pop(field.name, None) or (last := last + 1)
        _describe_field(field, number, into, path, earlier)
    into.reserved_range.extend(earlier.reserved_range)
    for number in numbers.values():
        into.reserved_range.add(start=number, end=number + 1)


def _describe_field(field: Field, number: int, into: Any, path: str, earlier: Any) -> None:
    made = into.field.add(name=field.name, number=number, label=_FIELD.LABEL_OPTIONAL)
    options = made.options  # those of a map's values belong to the map, since its entry has no text
    schema, is_single = field.schema, field.schema.element is None
    if schema.type is SchemaType.ARRAY:
        made.label, schema = _FIELD.LABEL_REPEATED, _known(schema.element, field.name)
    elif schema.type is SchemaType.MAP:
        name = "".join(part[:1].upper() + part[1:] for part in field.name.split("_")) + "Entry"
        made.label, made.type, made.type_name = _FIELD.LABEL_REPEATED, _FIELD.TYPE_MESSAGE, f".{path}.{name}"
        key, schema = _known(schema.key, field.name), _known(schema.element, field.name)
        if key.type not in _TYPES:
            raise DataError(f"Protobuf has no maps with keys of {key.type} as in {field.name!r}")
        entry = into.nested_type.add(name=name)
        entry.options.map_entry = True
        entry.field.add(name="key", number=1, label=_FIELD.LABEL_OPTIONAL, type=_TYPES[key.type])
        made = entry.field.add(name="value", number=2, label=_FIELD.LABEL_OPTIONAL)
    is_logical = schema.type is not SchemaType.STRUCT or (schema.name or "").startswith("io.debezium.data.")
    named = {_NAME: schema.name} if schema.name and is_logical and schema.name not in _MESSAGES else {}
    # A registry stores the schema as text, and may not preserve escapes.
    params = {name: text for name, text in schema.parameters.items() if _PLAIN_TEXT.fullmatch(text) and name != UNIT}
    if params := params | named:
        protobuf_types.set_params(options, params)
    if schema.type is SchemaType.STRUCT:
        name = f"{field.name}_message"
        made.type, made.type_name = _FIELD.TYPE_MESSAGE, f".{path}.{name}"
        before = next((one for one in earlier.nested_type if one.name == name), descriptor_pb2.DescriptorProto())
        _describe(schema, name, into.nested_type.add(), f"{path}.{name}", before)
    elif schema.name in _MESSAGES:
        made.type, made.type_name = _FIELD.TYPE_MESSAGE, f".{_MESSAGES[schema.name]}"
    elif schema.type in _TYPES:
        made.type = _TYPES[schema.type]
        if schema.optional and is_single:
            made.proto3_optional, made.oneof_index = True, len(into.oneof_decl)
            into.oneof_decl.add(name=f"_{field.name}")
    else:
        raise DataError(f"Protobuf has no lists of {schema.type} as in {field.name!r}")


def _known(schema: Schema | None, name: str) -> Schema:
    if schema is None:
        raise DataError(f"Protobuf needs a schema for the elements of {name!r}")
    return schema


def _imports(message: Any) -> set[str]:
    """Return the files that a message's descriptor needs."""
    found = {protobuf_types.file_of(f.type_name[1:]) for f in message.field if f.type_name[1:] in _MESSAGES.values()}
    found |= {META for field in message.field if field.HasField("options")}
    return found.union(*map(_imports, message.nested_type))


def to_protobuf(schema: Schema, latest: Any = None) -> str:
    """Return the descriptor of a file with one message. `latest` is that message in the subject's last version.

    Raises:
        DataError: Protobuf cannot express the schema.
    """
    if schema.type is not SchemaType.STRUCT:
        raise DataError(f"Protobuf has messages only: {schema.type} needs a struct around it (HoistField)")
    package, _, name = (schema.name or "ConnectDefault1").rpartition(".")
    file = descriptor_pb2.FileDescriptorProto(name="connect.proto", package=package, syntax="proto3")
    full = f"{package}.{name}" if package else name
    earlier = descriptor_pb2.DescriptorProto()
    if latest is not None:
        latest.CopyToProto(earlier)
    _describe(schema, name, file.message_type.add(), full, earlier)
    file.dependency.extend(sorted(_imports(file.message_type[0])))
    return base64.b64encode(file.SerializeToString(deterministic=True)).decode()
