"""The response that says of all that was asked for, or of a part of it, that it is refused.

Responses repeat what a request names and put an error code beside it, each API under its own names. Instead of some
fifty functions there is one that goes by the schemas: a field of the response that names something takes it from the
request, an error code is the error, and an array has an entry for each entry of its counterpart in the request.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from ottla._protocol.codec import response_class
from ottla._protocol.schema import StructShape, message_shape
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode

_ERRORS: Final = ("error_code", "partition_error_code")
_MESSAGES: Final = ("error_message",)
_NAMES: Final[Mapping[str, tuple[str, ...]]] = {
    "name": ("name",),
    "topic": ("topic", "name"),
    "topic_name": ("topic_name", "name"),
    "topic_id": ("topic_id",),
    "partition_index": ("partition_index", "partition"),
    "partition": ("partition", "partition_index"),
    "partition_id": ("partition_id",),
    "group_id": ("group_id",),
    "key": ("key",),
    "transactional_id": ("transactional_id",),
    "producer_id": ("producer_id",),
    "resource_type": ("resource_type",),
    "resource_name": ("resource_name",),
    "entity_type": ("entity_type",),
    "entity_name": ("entity_name",),
    "user": ("name",),
}
"""Fields of responses that name something, and what a request calls it."""
_ARRAYS: Final[Mapping[str, tuple[str, ...]]] = {
    "coordinators": ("coordinator_keys",),
    "entity": ("entity",),
    "entries": ("entries",),
    "filter_results": ("filters",),
    "groups": ("groups", "group_ids"),
    "markers": ("markers",),
    "partition_result": ("partitions",),
    "partitions": ("partitions", "partition_indexes"),
    "replica_election_results": ("topic_partitions",),
    "responses": ("resources", "topics", "topic_names"),
    "results": ("creations", "groups_names", "resources", "topics", "deletions"),
    "results_by_partition": ("partitions",),
    "results_by_topic_v3_and_below": ("v3_and_below_topics",),
    "topics": ("topics",),
    "transaction_states": ("transactional_ids",),
}
"""Arrays of responses, and their counterparts in requests."""


_UNKNOWN: Final[Mapping[str, int]] = {"low_watermark": -1, "start_offset": -1, "transaction_start_time_ms": 0}
"""What stands for no value in refused entries, where it is not the field's default."""


def refused(
    api: ApiKey, version: int, request: Any, code: ErrorCode, message: str | None = None, *, in_full: bool = False
) -> Any:
    """The response to a request that is refused as a whole.

    Args:
        message: Said where the response has a place for it.
        in_full: Each entry has the error, too, where the response has one for the whole.
    """
    shape = message_shape(api, version, "response")
    names = {field.name for field in shape.fields}
    if "error_code" in names and not in_full:
        said = {"error_message": message} if message and "error_message" in names else {}
        return response_class(api)(error_code=code, **said)
    if api is ApiKey.ALTER_REPLICA_LOG_DIRS:  # the request goes by directory, the response by topic
        topics = (topic for directory in request.dirs for topic in directory.topics)
        return response_class(api)(results=refused_entries(api, version, "results", topics, code))
    return _entry(shape, request, code, message)


def refused_entries(
    api: ApiKey, version: int, into: str, asked: Iterable[Any], code: ErrorCode, message: str | None = None
) -> tuple[Any, ...]:
    """What the array `into` of a response says of entries of a request that are refused."""
    for field in message_shape(api, version, "response").fields:
        if field.name == into and field.struct is not None:
            return tuple(_entry(field.struct, entry, code, message) for entry in asked)
    return ()


def _entry(shape: StructShape, asked: Any, code: ErrorCode, message: str | None) -> Any:
    values: dict[str, Any] = {}
    is_named = False
    for field in shape.fields:
        if field.name in _ERRORS:
            values[field.name] = code
        elif field.name in _MESSAGES:
            values[field.name] = message
        elif field.name in _UNKNOWN:
            values[field.name] = _UNKNOWN[field.name]
        elif field.struct is not None and field.is_array:
            entries = _first(asked, _ARRAYS.get(field.name, ()))
            if entries is not None:
                values[field.name] = tuple(_entry(field.struct, entry, code, message) for entry in entries)
        elif field.name in _NAMES:
            if isinstance(asked, (str, int)):
                # An entry that is nothing but a name.
                if not is_named and isinstance(asked, str) != field.name.startswith("partition"):
                    values[field.name], is_named = asked, True
            elif (name := _first(asked, _NAMES[field.name])) is not None:
                values[field.name] = name
    return shape.target(**values)


def _first(asked: Any, names: Iterable[str]) -> Any:
    return next((found for name in names if (found := getattr(asked, name, None)) is not None), None)
