"""Message versions of Kafka 4.4 that kio lacks, each defined as a change to the previous version.

Only `ottla._protocol.generate` reads this module. `tests/golden/messages` checks the result against the bytes of
Kafka's own classes. Remove an entry once kio has that version; the generator reports when it does.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from dataclasses import MISSING
from types import NoneType
from typing import Any, Final, TypeAlias, get_args, get_origin

from kio.schema.errors import ErrorCode as KioErrorCode
from kio.static.primitive import i32Timedelta

from ottla._protocol.schema import Side
from ottla._protocol.versions import ApiKey

Fields: TypeAlias = dict[str, tuple[Any, dataclasses.Field[Any]]]
"""Annotation and field of each name, in wire order."""
Change: TypeAlias = Callable[[Fields], Fields]

_ANNOTATIONS: Final[Mapping[str, Any]] = {
    "string": str,
    "string?": str | None,
    "uuid": str,
    "bool": bool,
    "int8": int,
    "int32": int,
    "int64": int,
    "error_code": KioErrorCode,
    "timedelta_i32": i32Timedelta,
}


def _field(kind: str, default: Any = MISSING) -> tuple[Any, dataclasses.Field[Any]]:
    """Return a field of a primitive type, declared as in kio."""
    made: dataclasses.Field[Any] = dataclasses.field(default=default, metadata={"kafka_type": kind.removesuffix("?")})
    return _ANNOTATIONS[kind], made


def _struct(cls: type, *, is_array: bool = False, is_nullable: bool = False) -> tuple[Any, dataclasses.Field[Any]]:
    annotation: Any = tuple[cls, ...] if is_array else cls  # type: ignore[valid-type]
    return (annotation | None if is_nullable else annotation), dataclasses.field()


def _make_class(name: str, fields: Fields) -> type:
    made = dataclasses.make_dataclass(name, [(name, *field) for name, field in fields.items()], kw_only=True)
    made.__flexible__ = True  # type: ignore[attr-defined]
    return made


def _append(**added: tuple[Any, dataclasses.Field[Any]]) -> Change:
    """Return a change that appends fields."""
    return lambda fields: fields | added


def _insert_after(place: str, **added: tuple[Any, dataclasses.Field[Any]]) -> Change:
    """Return a change that inserts or moves fields to just after the field `place`."""

    def change(fields: Fields) -> Fields:
        names = [name for name in fields if name not in added]
        cut = names.index(place) + 1
        return {name: fields[name] for name in names[:cut]} | added | {name: fields[name] for name in names[cut:]}

    return change


def _replace(place: str, **added: tuple[Any, dataclasses.Field[Any]]) -> Change:
    """Return a change that replaces the field `place` with new fields."""

    def change(fields: Fields) -> Fields:
        found = _insert_after(place, **added)(fields)
        del found[place]
        return found

    return change


def _texts() -> tuple[Any, dataclasses.Field[Any]]:
    return tuple[str, ...], dataclasses.field(metadata={"kafka_type": "string"})


_NODE: Final = _make_class(
    "TopologyDescriptionNode",
    {
        "name": _field("string"),
        "node_type": _field("int8"),
        "source_topics": _texts(),
        "sink_topic": _field("string?", None),
        "stores": _texts(),
        "successors": _texts(),
    },
)
_SUBTOPOLOGY: Final = _make_class(
    "TopologyDescriptionSubtopology", {"subtopology_id": _field("string"), "nodes": _struct(_NODE, is_array=True)}
)
_GLOBAL_STORE: Final = _make_class(
    "TopologyDescriptionGlobalStore", {"source": _struct(_NODE), "processor": _struct(_NODE)}
)
_TOPOLOGY: Final = _make_class(
    "TopologyDescription",
    {
        "subtopologies": _struct(_SUBTOPOLOGY, is_array=True),
        "global_stores": _struct(_GLOBAL_STORE, is_array=True),
    },
)

_NEW: Final[Mapping[tuple[ApiKey, int, Side], type]] = {
    (ApiKey.UNREGISTER_CONTROLLER, 0, "request"): _make_class(
        "UnregisterControllerRequest", {"controller_id": _field("int32")}
    ),
    (ApiKey.UNREGISTER_CONTROLLER, 0, "response"): _make_class(
        "UnregisterControllerResponse",
        {
            "throttle_time": _field("timedelta_i32"),
            "error_code": _field("error_code"),
            "error_message": _field("string?"),
        },
    ),
    (ApiKey.STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE, 0, "request"): _make_class(
        "StreamsGroupTopologyDescriptionUpdateRequest",
        {
            "group_id": _field("string"),
            "member_id": _field("string"),
            "topology_epoch": _field("int32"),
            "topology_description": _struct(_TOPOLOGY),
        },
    ),
    (ApiKey.STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE, 0, "response"): _make_class(
        "StreamsGroupTopologyDescriptionUpdateResponse",
        {
            "throttle_time": _field("timedelta_i32"),
            "error_code": _field("error_code"),
            "error_message": _field("string?", None),
        },
    ),
}
"""Messages of new APIs."""

_CHANGED: Final[Mapping[tuple[ApiKey, int, Side], Mapping[str, Change]]] = {
    (ApiKey.API_VERSIONS, 5, "request"): {
        "ApiVersionsRequest": _append(cluster_id=_field("string?", None), node_id=_field("int32", -1))
    },
    (ApiKey.API_VERSIONS, 5, "response"): {},
    (ApiKey.TXN_OFFSET_COMMIT, 6, "request"): {
        "TxnOffsetCommitRequestTopic": _replace("name", topic_id=_field("uuid"))
    },
    (ApiKey.TXN_OFFSET_COMMIT, 6, "response"): {
        "TxnOffsetCommitResponseTopic": _replace("name", topic_id=_field("uuid"))
    },
    (ApiKey.DELETE_GROUPS, 3, "request"): {},
    (ApiKey.DELETE_GROUPS, 3, "response"): {"DeletableGroupResult": _append(error_message=_field("string?", None))},
    (ApiKey.STREAMS_GROUP_HEARTBEAT, 1, "request"): {},
    (ApiKey.STREAMS_GROUP_HEARTBEAT, 1, "response"): {
        "StreamsGroupHeartbeatResponse": lambda fields: _insert_after(
            "warmup_tasks", topology_description_required=_field("bool")
        )(
            # This field moved and has a wider type.
            _insert_after("task_offset_interval", acceptable_recovery_lag=_field("int64"))(fields)
        )
    },
    (ApiKey.STREAMS_GROUP_DESCRIBE, 1, "request"): {
        "StreamsGroupDescribeRequest": _append(include_topology_description=_field("bool"))
    },
    (ApiKey.STREAMS_GROUP_DESCRIBE, 1, "response"): {
        "DescribedGroup": _append(
            topology_description=_struct(_TOPOLOGY, is_nullable=True),
            topology_description_status=_field("int8", 0),
            assignor_name=_field("string?", None),
        )
    },
}
"""The changes to each message's classes. Unlisted classes are unchanged."""

CUSTOM_TAGS_FROM: Final = 20_000
"""The first tag of Ottla's custom tagged fields (KIP-482), far above Kafka's. Other brokers skip them."""


def _custom_field(number: int, annotation: Any, default: Any, **metadata: str) -> tuple[Any, dataclasses.Field[Any]]:
    return annotation, dataclasses.field(default=default, metadata={"tag": CUSTOM_TAGS_FROM + number, **metadata})


_MEMBER_EVENT: Final = _make_class(
    "MemberEvent",
    {
        "time_ms": _field("int64"),
        "change": _field("string"),
        "member_id": _field("string"),
        "client_id": _field("string"),
        "client_host": _field("string"),
        "waited_ms": _field("int32"),
        "reason": _field("string"),
    },
)
_REMOTE_PARTITION: Final = _make_class(
    "RemotePartition",
    {
        "is_diskless": _field("bool"),
        "is_waiting": _field("bool"),
        "size_bytes": _field("int64"),
        "upload_lag_bytes": _field("int64"),
        "upload_lag_ms": _field("int64"),
        "read_bytes": _field("int64"),
        "last_reader": _field("string"),
        "error": _field("string"),
    },
)
_BUCKET_USE: Final = _make_class(
    "BucketUse",
    {
        "requests": _field("int64"),
        "failed_requests": _field("int64"),
        "copy_limit": _field("int64"),
        "fetch_limit": _field("int64"),
        "error": _field("string"),
    },
)
_STRAYS: Final = _make_class("StrayPartitions", {"count": _field("int32"), "size_bytes": _field("int64")})
_STORAGE_CONDITION: Final = _make_class(
    "StorageCondition",
    {
        "kind": _field("string"),
        "topic": _field("string"),
        "partition_index": _field("int32", -1),
        "first_offset": _field("int64", -1),
        "end_offset": _field("int64", -1),
        "time_ms": _field("int64", -1),
        "reason": _field("string"),
        "path": _field("string"),
    },
)
_SCRUB_PROGRESS: Final = _make_class(
    "ScrubProgress",
    {
        "verified_bytes": _field("int64"),
        "total_bytes": _field("int64"),
        "passes": _field("int64"),
        "last_pass_ms": _field("int64", -1),
    },
)
_METADATA_REQUEST: Final = {"MetadataRequest": _append(sync_required_by=_custom_field(0, str, "", kafka_type="string"))}
_LOG_DIRS_REQUEST: Final = {
    "DescribeLogDirsRequest": _append(
        include_remote=_custom_field(0, bool, False, kafka_type="bool"),
        include_strays=_custom_field(1, bool, False, kafka_type="bool"),
        include_storage=_custom_field(2, bool, False, kafka_type="bool"),
    )
}
_LOG_DIRS_RESPONSE: Final = {
    "DescribeLogDirsResult": _append(strays=_custom_field(0, _struct(_STRAYS, is_array=True)[0], ())),
    "DescribeLogDirsPartition": _append(remote=_custom_field(0, _struct(_REMOTE_PARTITION, is_array=True)[0], ())),
    "DescribeLogDirsResponse": _append(
        bucket=_custom_field(0, _struct(_BUCKET_USE, is_array=True)[0], ()),
        storage=_custom_field(1, _struct(_STORAGE_CONDITION, is_array=True)[0], ()),
        scrub=_custom_field(2, _struct(_SCRUB_PROGRESS, is_array=True)[0], ()),
    ),
}
_SHARE_DELIVERIES: Final = _make_class(
    "ShareDeliveries",
    {
        "waiting": _field("int64"),
        "acquired": _field("int64"),
        "in_backoff": _field("int64"),
        "awaiting_dead_letter": _field("int64"),
        "dead_letter_error": _field("string"),
        "discarded": _field("int64"),
        "last_discard_age_ms": _field("int64"),
        "oldest_age_ms": _field("int64"),
        "is_paused": _field("bool"),
    },
)
_INCLUDE_DELIVERIES: Final = _append(include_deliveries=_custom_field(0, bool, False, kafka_type="bool"))
_DELIVERIES: Final = _append(deliveries=_custom_field(0, _struct(_SHARE_DELIVERIES, is_array=True)[0], ()))
_EXTENDED: Final[Mapping[tuple[ApiKey, int, Side], Mapping[str, Change]]] = {
    **{(ApiKey.METADATA, version, "request"): _METADATA_REQUEST for version in range(9, 14)},
    (ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, 1, "request"): {"DescribeShareGroupOffsetsRequest": _INCLUDE_DELIVERIES},
    (ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, 1, "response"): {"DescribeShareGroupOffsetsResponsePartition": _DELIVERIES},
    (ApiKey.READ_SHARE_GROUP_STATE_SUMMARY, 1, "request"): {"ReadShareGroupStateSummaryRequest": _INCLUDE_DELIVERIES},
    (ApiKey.READ_SHARE_GROUP_STATE_SUMMARY, 1, "response"): {"PartitionResult": _DELIVERIES},
    **{(ApiKey.DESCRIBE_LOG_DIRS, version, "request"): _LOG_DIRS_REQUEST for version in (4, 5)},
    **{(ApiKey.DESCRIBE_LOG_DIRS, version, "response"): _LOG_DIRS_RESPONSE for version in (4, 5)},
    (ApiKey.DESCRIBE_GROUPS, 6, "request"): {
        "DescribeGroupsRequest": _append(include_member_events=_custom_field(0, bool, False, kafka_type="bool"))
    },
    (ApiKey.DESCRIBE_GROUPS, 6, "response"): {
        "DescribedGroup": _append(
            has_member_events=_custom_field(0, bool, False, kafka_type="bool"),
            member_events=_custom_field(1, _struct(_MEMBER_EVENT, is_array=True)[0], ()),
        )
    },
}
"""Ottla's custom fields, which are sent only if a client requests them (docs/decisions/member-events.md)."""


def extended_class(api: ApiKey, version: int, side: Side, cls: type) -> type:
    """Return Kafka's class of a message, extended with Ottla's custom tagged fields if it has any."""
    changes = _EXTENDED.get((api, version, side))
    return cls if changes is None else _changed(cls, changes)


def later_class(api: ApiKey, version: int, side: Side, before: Callable[[], type]) -> type | None:
    """Return the kio-style dataclass of a version that is defined here, or None.

    Args:
        before: Returns the class of the previous version.
    """
    key = (api, version, side)
    if key in _CHANGED:
        return _changed(before(), _CHANGED[key])
    return _NEW.get(key)


def _changed(cls: type, changes: Mapping[str, Change]) -> type:
    """Return a copy of a class with the changes applied to it and to its nested classes."""
    fields: Fields = {}
    for f in dataclasses.fields(cls):
        copied: dataclasses.Field[Any] = dataclasses.field(default=f.default, metadata=f.metadata)
        fields[f.name] = (_annotation(f.type, changes), copied)
    change = changes.get(cls.__name__)
    return _make_class(cls.__name__, fields if change is None else change(fields))


def _annotation(annotation: Any, changes: Mapping[str, Change]) -> Any:
    """Return a field's annotation with the changes applied to any class in it."""
    if dataclasses.is_dataclass(annotation) and isinstance(annotation, type):
        return _changed(annotation, changes)
    if get_origin(annotation) is tuple:
        return tuple[_annotation(get_args(annotation)[0], changes), ...]  # type: ignore[misc]
    parts = get_args(annotation)
    if NoneType in parts and len(parts) == 2:
        return _annotation(next(part for part in parts if part is not NoneType), changes) | None
    return annotation
