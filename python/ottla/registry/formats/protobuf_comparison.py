"""Protobuf compatibility: whether one schema can read data written with another, as in Confluent's registry."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from google.protobuf.descriptor import Descriptor, FieldDescriptor, FileDescriptor, OneofDescriptor

FD = FieldDescriptor
WIRE_FAMILY: Final = {
    **dict.fromkeys(
        (FD.TYPE_INT32, FD.TYPE_INT64, FD.TYPE_UINT32, FD.TYPE_UINT64, FD.TYPE_BOOL, FD.TYPE_ENUM), "varint"
    ),
    **dict.fromkeys((FD.TYPE_SINT32, FD.TYPE_SINT64), "zigzag"),
    **dict.fromkeys((FD.TYPE_STRING, FD.TYPE_BYTES), "text"),
    **dict.fromkeys((FD.TYPE_FIXED32, FD.TYPE_SFIXED32), "fixed32"),
    **dict.fromkeys((FD.TYPE_FIXED64, FD.TYPE_SFIXED64), "fixed64"),
    FD.TYPE_FLOAT: "float",
    FD.TYPE_DOUBLE: "double",
}
"""Wire-compatible families. Types in one family are interchangeable."""


def differences(old: FileDescriptor, new: FileDescriptor) -> list[str]:
    """Return the reasons why a reader with `new` cannot read data written with `old`."""
    found = [f"PACKAGE_CHANGED: {old.package} to {new.package}"] if old.package != new.package else []
    seen: set[tuple[str, str]] = set()
    return found + list(_types(old.message_types_by_name, new.message_types_by_name, "#", seen))


def _types(
    old: dict[str, Descriptor], new: dict[str, Descriptor], path: str, seen: set[tuple[str, str]]
) -> Iterator[str]:
    for name, message in old.items():
        if message.GetOptions().map_entry:
            continue
        if name not in new:
            yield f"MESSAGE_REMOVED at {path}/{name}"
        else:
            yield from _message(message, new[name], f"{path}/{name}", seen)


def _oneof(field: FieldDescriptor) -> OneofDescriptor | None:
    """Return the field's declared oneof, ignoring the synthetic one of a proto3 `optional`."""
    oneof = field.containing_oneof
    return None if oneof is None or (len(oneof.fields) == 1 and oneof.name == f"_{field.name}") else oneof


def _message(old: Descriptor, new: Descriptor, path: str, seen: set[tuple[str, str]]) -> Iterator[str]:
    if (old.full_name, new.full_name) in seen:
        return
    seen.add((old.full_name, new.full_name))
    yield from _new_exclusions(old, new, path)
    for number, field in old.fields_by_number.items():
        here = f"{path}/{number}"
        after = new.fields_by_number.get(number)
        if after is not None:
            yield from _field(field, after, here, seen)
        elif (oneof := _oneof(field)) is not None:
            gone = oneof.name not in new.oneofs_by_name and not any(
                f.number in new.fields_by_number for f in oneof.fields
            )
            if not gone:
                yield f"ONEOF_FIELD_REMOVED at {here}"
        elif field.is_required:
            yield f"REQUIRED_FIELD_REMOVED at {here}"
    for number, field in new.fields_by_number.items():
        if number not in old.fields_by_number and field.is_required:
            yield f"REQUIRED_FIELD_ADDED at {path}/{number}"
    yield from _types(old.nested_types_by_name, new.nested_types_by_name, path, seen)


def _new_exclusions(old: Descriptor, new: Descriptor, path: str) -> Iterator[str]:
    """Yield an incompatibility for each oneof that makes previously independent fields mutually exclusive."""
    for oneof in new.oneofs:
        known = [old.fields_by_number[f.number] for f in oneof.fields if f.number in old.fields_by_number]
        groups = {o.name if (o := _oneof(f)) is not None else f.number for f in known}
        if len(groups) > 1:
            moved = sum(_oneof(f) is None for f in known)
            what = "MULTIPLE_FIELDS_MOVED_TO_ONEOF" if moved > 1 else "FIELD_MOVED_TO_EXISTING_ONEOF"
            yield f"{what} at {path}/{oneof.name}"


def _kind(field: FieldDescriptor) -> str:
    if field.message_type is None:
        return "scalar"
    return "map" if field.message_type.GetOptions().map_entry else "message"


def _field(old: FieldDescriptor, new: FieldDescriptor, path: str, seen: set[tuple[str, str]]) -> Iterator[str]:
    kind = _kind(old)
    if kind != _kind(new):
        yield f"FIELD_KIND_CHANGED at {path}: {kind} to {_kind(new)}"
    elif kind == "map":
        for number in (1, 2):
            pair = (d.message_type.fields_by_number[number] for d in (old, new))
            yield from _field(next(pair), next(pair), path, seen)
    elif kind == "message":
        if _local_name(old.message_type) != _local_name(new.message_type):
            yield f"FIELD_NAMED_TYPE_CHANGED at {path}: {old.message_type.full_name} to {new.message_type.full_name}"
        else:
            yield from _message(old.message_type, new.message_type, path, seen)
    elif WIRE_FAMILY[old.type] != WIRE_FAMILY[new.type]:
        yield f"FIELD_SCALAR_KIND_CHANGED at {path}"
    elif old.is_repeated != new.is_repeated and WIRE_FAMILY[old.type] != "text":
        yield f"FIELD_NUMERIC_LABEL_CHANGED at {path}"


def _local_name(message: Descriptor) -> str:
    return str(message.full_name).removeprefix(message.file.package + ".")
