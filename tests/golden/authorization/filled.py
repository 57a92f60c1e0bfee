"""Requests generated from their field names. Only the authorization errors in their responses are compared."""

from __future__ import annotations

import re
import typing
import uuid
from collections.abc import Mapping
from typing import Any, Final

from msgspec import StructMeta

from ottla._protocol.codec import message_module, message_name
from ottla._protocol.versions import ApiKey

VERSIONS: Final = {
    **{
        api: 0
        for api in ApiKey
        if re.search("SHARE_GROUP_(STATE|OFFSETS)|STREAMS_GROUP_(DESCRIBE|HEARTBEAT)$", api.name)
    },
    **dict.fromkeys((ApiKey.ADD_RAFT_VOTER, ApiKey.REMOVE_RAFT_VOTER), 0),
    **dict.fromkeys((ApiKey.SHARE_GROUP_HEARTBEAT, ApiKey.SHARE_GROUP_DESCRIBE, ApiKey.SHARE_FETCH), 1),
    **dict.fromkeys((ApiKey.SHARE_ACKNOWLEDGE, ApiKey.ALTER_REPLICA_LOG_DIRS), 1),
}


def filled(api: ApiKey, *, group: str, topic: str, topic_id: uuid.UUID | None = None) -> Any:
    """A request with one entry in each list, for this group and this topic."""
    values = {
        **dict.fromkeys(("name", "topic", "topic_name", "resource_name"), topic),
        **dict.fromkeys(("subscribed_topic_names", "source_topics"), (topic,)),
        "topic_id": topic_id,
        "group_id": group,
        "group_ids": (group,),
        "member_id": group.replace("-", "").ljust(22, "A"),
        "resource_type": 2,
        "acknowledgement_batches": (),
        "forgotten_topics_data": (),
        "copartition_groups": (),
        "max_records": 1,
        "batch_size": 1,
    }
    if api is ApiKey.SHARE_ACKNOWLEDGE:
        values["share_session_epoch"] = 1
    return _fill(getattr(message_module(api), f"{message_name(api)}Request"), values)


def _fill(cls: type, values: Mapping[str, Any]) -> Any:
    found = {}
    for name, hint in typing.get_type_hints(cls).items():
        if type(None) in typing.get_args(hint):
            hint = typing.get_args(hint)[0]
        item = typing.get_args(hint)[0] if typing.get_origin(hint) is tuple else None
        if name in values:
            found[name] = values[name]
        elif isinstance(hint, StructMeta):
            found[name] = _fill(hint, values)
        elif item is int or isinstance(item, StructMeta):
            found[name] = (0 if item is int else _fill(item, values),)
    return cls(**found)


def rejections(response: Any) -> list[str]:
    """Return the authorization errors anywhere in a response."""
    return sorted(set(re.findall(r"\w+_AUTHORIZATION_FAILED", repr(response))))
