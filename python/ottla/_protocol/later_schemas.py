"""Versions of Kafka 4.4 that kio does not have yet, each as what it changes in the version before.

`ottla._protocol.generate` alone reads this. `tests/golden/messages` holds the outcome to the bytes of Kafka's own
classes. An entry goes when kio has its version; the generator says so.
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
    """A field of a primitive type, as kio declares it."""
    made: dataclasses.Field[Any] = dataclasses.field(default=default, metadata={"kafka_type": kind.removesuffix("?")})
    return _ANNOTATIONS[kind], made


def _struct(cls: type, *, is_array: bool = False, is_nullable: bool = False) -> tuple[Any, dataclasses.Field[Any]]:
    annotation: Any = tuple[cls, ...] if is_array else cls  # type: ignore[valid-type]
    return (annotation | None if is_nullable else annotation), dataclasses.field()


def _made(name: str, fields: Fields) -> type:
    made = dataclasses.make_dataclass(name, [(name, *field) for name, field in fields.items()], kw_only=True)
    made.__flexible__ = True  # type: ignore[attr-defined]
    return made


def _after(**added: tuple[Any, dataclasses.Field[Any]]) -> Change:
    """Fields behind all others."""
    return lambda fields: fields | added


def _behind(place: str, **added: tuple[Any, dataclasses.Field[Any]]) -> Change:
    """Fields behind the one of a name; they may have stood elsewhere."""

    def change(fields: Fields) -> Fields:
        names = [name for name in fields if name not in added]
        cut = names.index(place) + 1
        return {name: fields[name] for name in names[:cut]} | added | {name: fields[name] for name in names[cut:]}

    return change


def _instead_of(place: str, **added: tuple[Any, dataclasses.Field[Any]]) -> Change:
    """Fields in the place of one."""

    def change(fields: Fields) -> Fields:
        found = _behind(place, **added)(fields)
        del found[place]
        return found

    return change


def _texts() -> tuple[Any, dataclasses.Field[Any]]:
    return tuple[str, ...], dataclasses.field(metadata={"kafka_type": "string"})


_NODE: Final = _made(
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
_SUBTOPOLOGY: Final = _made(
    "TopologyDescriptionSubtopology", {"subtopology_id": _field("string"), "nodes": _struct(_NODE, is_array=True)}
)
_GLOBAL_STORE: Final = _made("TopologyDescriptionGlobalStore", {"source": _struct(_NODE), "processor": _struct(_NODE)})
_TOPOLOGY: Final = _made(
    "TopologyDescription",
    {
        "subtopologies": _struct(_SUBTOPOLOGY, is_array=True),
        "global_stores": _struct(_GLOBAL_STORE, is_array=True),
    },
)

_NEW: Final[Mapping[tuple[ApiKey, int, Side], type]] = {
    (ApiKey.UNREGISTER_CONTROLLER, 0, "request"): _made(
        "UnregisterControllerRequest", {"controller_id": _field("int32")}
    ),
    (ApiKey.UNREGISTER_CONTROLLER, 0, "response"): _made(
        "UnregisterControllerResponse",
        {
            "throttle_time": _field("timedelta_i32"),
            "error_code": _field("error_code"),
            "error_message": _field("string?"),
        },
    ),
    (ApiKey.STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE, 0, "request"): _made(
        "StreamsGroupTopologyDescriptionUpdateRequest",
        {
            "group_id": _field("string"),
            "member_id": _field("string"),
            "topology_epoch": _field("int32"),
            "topology_description": _struct(_TOPOLOGY),
        },
    ),
    (ApiKey.STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE, 0, "response"): _made(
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
        "ApiVersionsRequest": _after(cluster_id=_field("string?", None), node_id=_field("int32", -1))
    },
    (ApiKey.API_VERSIONS, 5, "response"): {},
    (ApiKey.TXN_OFFSET_COMMIT, 6, "request"): {
        "TxnOffsetCommitRequestTopic": _instead_of("name", topic_id=_field("uuid"))
    },
    (ApiKey.TXN_OFFSET_COMMIT, 6, "response"): {
        "TxnOffsetCommitResponseTopic": _instead_of("name", topic_id=_field("uuid"))
    },
    (ApiKey.DELETE_GROUPS, 3, "request"): {},
    (ApiKey.DELETE_GROUPS, 3, "response"): {"DeletableGroupResult": _after(error_message=_field("string?", None))},
    (ApiKey.STREAMS_GROUP_HEARTBEAT, 1, "request"): {},
    (ApiKey.STREAMS_GROUP_HEARTBEAT, 1, "response"): {
        "StreamsGroupHeartbeatResponse": lambda fields: _behind(
            "warmup_tasks", topology_description_required=_field("bool")
        )(
            # Another place and another width.
            _behind("task_offset_interval", acceptable_recovery_lag=_field("int64"))(fields)
        )
    },
    (ApiKey.STREAMS_GROUP_DESCRIBE, 1, "request"): {
        "StreamsGroupDescribeRequest": _after(include_topology_description=_field("bool"))
    },
    (ApiKey.STREAMS_GROUP_DESCRIBE, 1, "response"): {
        "DescribedGroup": _after(
            topology_description=_struct(_TOPOLOGY, is_nullable=True),
            topology_description_status=_field("int8", 0),
            assignor_name=_field("string?", None),
        )
    },
}
"""By message, what becomes of its classes; the others stay."""

OWN_TAGS_FROM: Final = 20_000
"""Ottla's own tagged fields (KIP-482) start far above Kafka's. Other brokers skip them."""


def _own(number: int, annotation: Any, default: Any, **metadata: str) -> tuple[Any, dataclasses.Field[Any]]:
    return annotation, dataclasses.field(default=default, metadata={"tag": OWN_TAGS_FROM + number, **metadata})


_MEMBER_EVENT: Final = _made(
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
_EXTENDED: Final[Mapping[tuple[ApiKey, int, Side], Mapping[str, Change]]] = {
    (ApiKey.DESCRIBE_GROUPS, 6, "request"): {
        "DescribeGroupsRequest": _after(include_member_events=_own(0, bool, False, kafka_type="bool"))
    },
    (ApiKey.DESCRIBE_GROUPS, 6, "response"): {
        "DescribedGroup": _after(
            has_member_events=_own(0, bool, False, kafka_type="bool"),
            member_events=_own(1, _struct(_MEMBER_EVENT, is_array=True)[0], ()),
        )
    },
}
"""Ottla's own fields, which are on the wire only if a client asks for them (docs/decisions/member-events.md)."""


def extended_class(api: ApiKey, version: int, side: Side, cls: type) -> type:
    """Kafka's class of a message with Ottla's own tagged fields, if it has any."""
    changes = _EXTENDED.get((api, version, side))
    return cls if changes is None else _changed(cls, changes)


def later_class(api: ApiKey, version: int, side: Side, before: Callable[[], type]) -> type | None:
    """The dataclass of a version that stands here, in kio's manner; None for all others.

    Args:
        before: The class of the version before.
    """
    key = (api, version, side)
    if key in _CHANGED:
        return _changed(before(), _CHANGED[key])
    return _NEW.get(key)


def _changed(cls: type, changes: Mapping[str, Change]) -> type:
    """The same with its fields changed, and those of the classes in it."""
    fields: Fields = {}
    for f in dataclasses.fields(cls):
        copied: dataclasses.Field[Any] = dataclasses.field(default=f.default, metadata=f.metadata)
        fields[f.name] = (_annotation(f.type, changes), copied)
    change = changes.get(cls.__name__)
    return _made(cls.__name__, fields if change is None else change(fields))


def _annotation(annotation: Any, changes: Mapping[str, Change]) -> Any:
    """The annotation of a field, with the changed class where it names one."""
    if dataclasses.is_dataclass(annotation) and isinstance(annotation, type):
        return _changed(annotation, changes)
    if get_origin(annotation) is tuple:
        return tuple[_annotation(get_args(annotation)[0], changes), ...]  # type: ignore[misc]
    parts = get_args(annotation)
    if NoneType in parts and len(parts) == 2:
        return _annotation(next(part for part in parts if part is not NoneType), changes) | None
    return annotation
