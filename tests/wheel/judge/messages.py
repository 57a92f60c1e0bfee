"""Fills Protobuf messages with drawn values, and reads them with Google's library."""

from __future__ import annotations

import random
from datetime import UTC
from typing import Any, Final

from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor

_DEPTH_MAX: Final = 7
_SCALARS: Final[dict[int, list[Any]]] = {
    FieldDescriptor.CPPTYPE_BOOL: [True, False],
    FieldDescriptor.CPPTYPE_DOUBLE: [0.1, -1e300, 5.0],
    FieldDescriptor.CPPTYPE_FLOAT: [0.5, -47.25],
    FieldDescriptor.CPPTYPE_INT32: [0, 7, -(2**31)],
    FieldDescriptor.CPPTYPE_INT64: [0, 2**53 + 1, -(2**63)],
    FieldDescriptor.CPPTYPE_STRING: ["", "größe", "12"],
    FieldDescriptor.CPPTYPE_UINT32: [1, 2**32 - 1],
    FieldDescriptor.CPPTYPE_UINT64: [1, 2**64 - 1],
}


def _scalar(field: Any, chance: random.Random) -> Any:
    if field.enum_type is not None:
        return chance.choice(field.enum_type.values).number
    if field.type == FieldDescriptor.TYPE_BYTES:
        return chance.randbytes(chance.choice([0, 8]))
    return chance.choice(_SCALARS[field.cpp_type])


def _is_map(field: Any) -> bool:
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def filled(message: Any, chance: random.Random, depth: int = 0) -> Any:
    """Set the required fields of a message, and most of the others."""
    match message.DESCRIPTOR.full_name:
        case "google.protobuf.Timestamp":
            message.FromMicroseconds(chance.choice([1_700_000_000_123_456, 253_402_300_799_000_000]))
            return message
        case "google.protobuf.Struct":
            message.update({"n": 1.5, "list": ["a", True]})
            return message
    for field in message.DESCRIPTOR.fields:
        if field.is_required or chance.random() > depth / _DEPTH_MAX:
            _fill_field(message, field, chance, depth + 1)
    return message


def _fill_field(message: Any, field: Any, chance: random.Random, depth: int) -> None:
    target = getattr(message, field.name)
    if _is_map(field):
        key, value = field.message_type.fields
        if value.message_type is None:
            target[_scalar(key, chance)] = _scalar(value, chance)
        else:
            filled(target[_scalar(key, chance)], chance, depth)
    elif field.is_repeated:
        for _ in range(chance.choice([1, 2])):
            if field.message_type is None:
                target.append(_scalar(field, chance))
            else:
                filled(target.add(), chance, depth)
    elif field.containing_oneof and message.WhichOneof(field.containing_oneof.name) and chance.random() < 0.7:
        return
    elif field.message_type is None:
        setattr(message, field.name, _scalar(field, chance))
    else:
        target.SetInParent()
        filled(target, chance, depth)


def as_python(message: Any) -> Any:
    """Return a message as a dict. A field that has presence and is not set is None, and an enum is its symbol."""
    match message.DESCRIPTOR.full_name:
        case "google.protobuf.Timestamp":
            return message.ToDatetime(UTC)
        case "google.protobuf.Struct":
            return json_format.MessageToDict(message)
    return {field.name: _field(message, field) for field in message.DESCRIPTOR.fields}


def _field(message: Any, field: Any) -> Any:
    value = getattr(message, field.name)
    if _is_map(field):
        return {key: _one(field.message_type.fields[1], part) for key, part in value.items()}
    if field.is_repeated:
        return [_one(field, part) for part in value]
    if field.has_presence and not message.HasField(field.name):
        return None
    return _one(field, value)


def _one(field: Any, value: Any) -> Any:
    if field.enum_type is not None:
        return field.enum_type.values_by_number[value].name
    return value if field.message_type is None else as_python(value)
