"""The Protobuf files that Confluent's serializers import without a reference, for logical types. Requires `protobuf`.

The option `(confluent.field_meta)` holds what a field's type does not say, such as the scale of a decimal.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

META_FILE: Final = "confluent/meta.proto"
DECIMAL: Final = "confluent.type.Decimal"
DATE: Final = "google.type.Date"
TIME: Final = "google.type.TimeOfDay"
_FIELD: Final = descriptor_pb2.FieldDescriptorProto
_META_NUMBER: Final = 1088
_MESSAGES: Final = {
    DECIMAL: {"value": _FIELD.TYPE_BYTES, "precision": _FIELD.TYPE_UINT32, "scale": _FIELD.TYPE_INT32},
    DATE: dict.fromkeys(("year", "month", "day"), _FIELD.TYPE_INT32),
    TIME: dict.fromkeys(("hours", "minutes", "seconds", "nanos"), _FIELD.TYPE_INT32),
}


def file_of(message: str) -> str:
    """Return the name of the file that declares `DECIMAL`, `DATE`, `TIME` or `google.protobuf.Timestamp`."""
    return message.lower().replace(".", "/") + ".proto"


def _meta_file() -> Any:
    file = descriptor_pb2.FileDescriptorProto(name=META_FILE, package="confluent", syntax="proto3")
    meta = file.message_type.add(name="Meta")
    entry = meta.nested_type.add(name="ParamsEntry")
    entry.options.map_entry = True
    for into, name, number in ((meta, "doc", 1), (entry, "key", 1), (entry, "value", 2)):
        into.field.add(name=name, number=number, label=_FIELD.LABEL_OPTIONAL, type=_FIELD.TYPE_STRING)
    meta.field.add(name="params", number=2, label=_FIELD.LABEL_REPEATED, type_name=".confluent.Meta.ParamsEntry")
    return file


@cache
def files() -> Mapping[str, Any]:
    """Return the `FileDescriptorProto` of each file, by name. None of them imports another."""
    found = {META_FILE: _meta_file()}
    for full_name, fields in _MESSAGES.items():
        package, _, name = full_name.rpartition(".")
        file = descriptor_pb2.FileDescriptorProto(name=file_of(full_name), package=package, syntax="proto3")
        message = file.message_type.add(name=name)
        for number, (field, kind) in enumerate(fields.items(), 1):
            message.field.add(name=field, number=number, label=_FIELD.LABEL_OPTIONAL, type=kind)
        found[file.name] = file
    return found


@cache
def _options_class() -> Any:
    """A message with the option as its only field. Registering an extension would affect the whole process."""
    file, pool = _meta_file(), descriptor_pool.DescriptorPool()
    options = file.message_type.add(name="Options")
    options.field.add(name="meta", number=_META_NUMBER, label=_FIELD.LABEL_OPTIONAL, type_name=".confluent.Meta")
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
