"""Error responses that reject a whole request or some of its entries.

A response echoes the identifiers in the request and adds an error code to each, with field names that differ by API.
Instead of about fifty functions, one function works from the schemas: identifying fields are copied from the request,
error code fields get the error, and each array gets one entry per entry of the corresponding request array.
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
"""The identifying fields of responses, with their possible names in requests."""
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
    "results": ("creations", "groups_names", "resources", "topics"),
    "results_by_partition": ("partitions",),
    "results_by_topic_v3_and_below": ("v3_and_below_topics",),
    "topics": ("topics",),
    "transaction_states": ("transactional_ids",),
}
"""The arrays of responses, with their possible names in requests."""


_UNKNOWN: Final[Mapping[str, int]] = {"low_watermark": -1, "start_offset": -1, "transaction_start_time_ms": 0}
"""The "unknown" values for rejected entries, where they differ from the field's default."""


def rejection_response(
    api: ApiKey, version: int, request: Any, code: ErrorCode, message: str | None = None, *, in_full: bool = False
) -> Any:
    """Build the response that rejects a whole request.

    Args:
        message: The error message, for responses that have a field for it.
        in_full: Set the error in each entry too, even if the response has a top-level error code.
    """
    shape = message_shape(api, version, "response")
    names = {field.name for field in shape.fields}
    if "error_code" in names and not in_full:
        extra = {"error_message": message} if message and "error_message" in names else {}
        return response_class(api)(error_code=code, **extra)
    if api is ApiKey.ALTER_REPLICA_LOG_DIRS:  # the request is grouped by directory, the response by topic
        topics = (topic for directory in request.dirs for topic in directory.topics)
        return response_class(api)(results=rejected_entries(api, version, "results", topics, code))
    if api is ApiKey.ALTER_USER_SCRAM_CREDENTIALS:  # the request has two arrays, and the response one entry per user
        users = dict.fromkeys(entry.name for entry in (*request.deletions, *request.upsertions))
        return response_class(api)(results=rejected_entries(api, version, "results", users, code, message))
    return _entry(shape, request, code, message)


def rejected_entries(
    api: ApiKey, version: int, into: str, requested: Iterable[Any], code: ErrorCode, message: str | None = None
) -> tuple[Any, ...]:
    """Build the entries of the response array `into` for rejected request entries."""
    for field in message_shape(api, version, "response").fields:
        if field.name == into and field.struct is not None:
            return tuple(_entry(field.struct, entry, code, message) for entry in requested)
    return ()


def _entry(shape: StructShape, requested: Any, code: ErrorCode, message: str | None) -> Any:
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
            entries = _first(requested, _ARRAYS.get(field.name, ()))
            if entries is not None:
                values[field.name] = tuple(_entry(field.struct, entry, code, message) for entry in entries)
        elif field.name in _NAMES:
            if isinstance(requested, (str, int)):
                # The request entry is a bare name or index.
                if not is_named and isinstance(requested, str) != field.name.startswith("partition"):
                    values[field.name], is_named = requested, True
            elif (name := _first(requested, _NAMES[field.name])) is not None:
                values[field.name] = name
    return shape.target(**values)


def _first(requested: Any, names: Iterable[str]) -> Any:
    return next((found for name in names if (found := getattr(requested, name, None)) is not None), None)
