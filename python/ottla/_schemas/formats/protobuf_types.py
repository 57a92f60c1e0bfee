"""The translation of Protobuf messages into `Type`, with Confluent's logical types. Requires `protobuf`.

The option `(confluent.field_meta)` holds what a field's type does not say, such as the scale of a decimal.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from msgspec import UNSET
from msgspec.structs import replace

from ottla._schemas.formats.protobuf import is_map
from ottla._schemas.formats.protobuf_imports import META, built_in
from ottla._schemas.logical import precision_of
from ottla._schemas.types import ANY, Expansion, Field, Kind, Type, annotated, expanded

DECIMAL: Final = "confluent.type.Decimal"
DATE: Final = "google.type.Date"
TIME: Final = "google.type.TimeOfDay"
TIMESTAMP: Final = "google.protobuf.Timestamp"
_FIELD: Final = descriptor_pb2.FieldDescriptorProto
JSON_MESSAGES: Final = {
    "google.protobuf.Struct": "fields",
    "google.protobuf.ListValue": "values",
    "google.protobuf.Value": "",
}
"""The messages that stand for JSON values, and the field that holds the value."""
WRAPPERS: Final = frozenset(
    f"google.protobuf.{name}Value"
    for name in ("Bool", "Bytes", "Double", "Float", "Int32", "Int64", "String", "UInt32", "UInt64")
)
"""The messages that stand for a scalar that may be null."""
SCALARS: Final[Mapping[Kind, str]] = {
    "boolean": "BOOL",
    "bytes": "BYTES",
    "double": "DOUBLE",
    "float": "FLOAT",
    "int": "INT32 SINT32 SFIXED32",
    "long": "INT64 SINT64 SFIXED64 UINT32 FIXED32",
    "string": "STRING",
    "unsigned": "UINT64 FIXED64",
}
"""The Protobuf types of each kind. The first one is used for writing."""
_TYPES: Final = {
    _FIELD.Type.Value(f"TYPE_{name}"): Type(kind, wire=name.lower())
    for kind, names in SCALARS.items()
    for name in names.split()
}
MESSAGES: Final[Mapping[Kind, str]] = {"timestamp": TIMESTAMP, "decimal": DECIMAL, "date": DATE, "time": TIME}
_LOGICAL: Final = {name: kind for kind, name in MESSAGES.items()}


def file_of(message: str) -> str:
    """Return the name of the file that declares `DECIMAL`, `DATE`, `TIME` or `TIMESTAMP`."""
    return message.lower().replace(".", "/") + ".proto"


@cache
def _options_class() -> Any:
    """A message with the option as its only field. Registering an extension would affect the whole process."""
    file, pool = built_in(META), descriptor_pool.DescriptorPool()
    assert file is not None
    number = file.extension[0].number
    del file.extension[:], file.dependency[:]
    options = file.message_type.add(name="Options")
    options.field.add(name="meta", number=number, label=_FIELD.LABEL_OPTIONAL, type_name=".confluent.Meta")
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("confluent.Options"))


def params_of(options: Any) -> dict[str, str]:
    """Return the parameters in a field's options, in name order."""
    return dict(sorted(_options_class().FromString(options.SerializeToString()).meta.params.items()))


def set_params(options: Any, params: Mapping[str, str]) -> None:
    """Add parameters to a field's options."""
    holder = _options_class()()
    holder.meta.params.update(params)
    options.MergeFromString(holder.SerializeToString(deterministic=True))


def type_of_message(message_type: Any) -> Type:
    """Translate the descriptor of a message."""
    return expanded(lambda expansion: _record(message_type, expansion, ()))


def _record(message_type: Any, expansion: Expansion, enclosing: tuple[str, ...]) -> Type:
    name = message_type.full_name
    if name in enclosing:
        return Type("recursion", name=name)
    if expansion.is_repeated(name):
        return ANY
    fields = []
    for field in message_type.fields:
        entry = field.message_type.fields_by_name if is_map(field) else None
        type_ = _element(entry["value"] if entry else field, expansion, (*enclosing, name))
        if field.has_options:
            params = params_of(field.GetOptions())
            type_ = annotated(type_, params.pop("connect.name", ""), params)
        if entry:
            key = _TYPES[entry["key"].type]
            type_ = Type("map", parts=(type_,), key=None if key.kind == "string" else key)
        elif field.is_repeated:
            type_ = Type("array", parts=(type_,), wire="repeated")
        oneof = field.containing_oneof.name if field.containing_oneof and field.containing_oneof.fields[1:] else ""
        type_ = replace(type_, nullable=True)  # every field may be left unset
        fields.append(Field(field.name, type_, _zero(field, type_), number=field.number, oneof=oneof))
    return Type("record", name=name, fields=tuple(fields), wire="message")


def _zero(field: Any, type_: Type) -> Any:
    """Return what a field without presence has if it is absent."""
    if field.is_repeated:
        return {} if type_.kind == "map" else []
    if field.has_presence:
        return UNSET
    return type_.symbols[0] if type_.symbols else "" if type_.kind == "bytes" else field.default_value


def _element(field: Any, expansion: Expansion, enclosing: tuple[str, ...]) -> Type:
    if expansion.is_exhausted(len(enclosing)):
        return ANY
    if field.enum_type is not None:
        symbols, numbers = zip(*((value.name, value.number) for value in field.enum_type.values), strict=True)
        return Type("enum", symbols=symbols, numbers=numbers, wire="enum")
    if field.message_type is None:
        return _TYPES[field.type]
    if field.message_type.full_name == DECIMAL:
        params = params_of(field.GetOptions())
        precision = int(params.get("precision", precision_of(params))) if "scale" in params else 0
        return Type("decimal", precision=precision, scale=int(params.get("scale", 0)), wire="message")
    if field.message_type.full_name in JSON_MESSAGES:
        return ANY
    if field.message_type.full_name in WRAPPERS:
        return replace(_TYPES[field.message_type.fields[0].type], wire="wrapper", name=field.message_type.name)
    if field.message_type.full_name in _LOGICAL:
        return Type(_LOGICAL[field.message_type.full_name], wire="message")
    found = _record(field.message_type, expansion, enclosing)
    return replace(found, wire="group") if field.type == field.TYPE_GROUP and found is not ANY else found
