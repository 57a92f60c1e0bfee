"""The Protobuf messages that Confluent's serializers use for logical types. Requires `protobuf`.

The option `(confluent.field_meta)` holds what a field's type does not say, such as the scale of a decimal.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from ottla._schemas.protobuf_imports import META, built_in

DECIMAL: Final = "confluent.type.Decimal"
DATE: Final = "google.type.Date"
TIME: Final = "google.type.TimeOfDay"
TIMESTAMP: Final = "google.protobuf.Timestamp"
_FIELD: Final = descriptor_pb2.FieldDescriptorProto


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
