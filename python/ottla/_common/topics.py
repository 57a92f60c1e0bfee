"""Topic name validation, and the names of internal topics."""

from __future__ import annotations

import re
from typing import Final

from ottla.errors import ErrorCode, KafkaError

NAME_LENGTH_MAX: Final = 249
CONSUMER_OFFSETS: Final = "__consumer_offsets"
TRANSACTION_STATE: Final = "__transaction_state"
SHARE_GROUP_STATE: Final = "__share_group_state"
INTERNAL_TOPICS: Final = frozenset({CONSUMER_OFFSETS, TRANSACTION_STATE, SHARE_GROUP_STATE})
METADATA_TOPIC: Final = "__cluster_metadata"
METADATA_PARTITION: Final = f"{METADATA_TOPIC}-0"
ELECTION_ACCEPT_LOSS: Final = 100
"""Ottla's election type in ElectLeaders: like an unclean election, but a partition without a live log starts empty."""
BACKUP: Final = "ottla.backup.enable"
"""The topic setting that has a cluster with a bucket back a topic up as it does its internal topics."""
SYNC_ENABLE: Final = "ottla.sync.enable"
"""The key of a topic, and of its default on a broker, that makes the high watermark wait for syncs."""
SYNC_REQUIRED_BY: Final = "ottla.sync.required.by"
"""The topic setting that names what relies on the topic's syncs. Brokers warn if they are turned off."""

_SERVICE_TOPIC: Final = re.compile(r"_schemas|(.*[._-])?connect[._-](.*[._-])?(configs?|offsets?|status(es)?)")
_LEGAL: Final = re.compile(r"[a-zA-Z0-9._-]+")


def is_valid_name(name: str) -> bool:
    """Return whether a topic may have this name (Kafka's `Topic.isValid`)."""
    return len(name) <= NAME_LENGTH_MAX and name not in (".", "..") and _LEGAL.fullmatch(name) is not None


def check_topic_name(name: str) -> None:
    """Raise `KafkaError` with INVALID_TOPIC_EXCEPTION and the reason if the name is invalid."""
    if is_valid_name(name):
        return
    if not name:
        wrong = "it is empty"
    elif name in (".", ".."):
        wrong = "'.' and '..' are reserved"
    elif len(name) > NAME_LENGTH_MAX:
        wrong = f"it has {len(name)} characters, at most {NAME_LENGTH_MAX} are allowed"
    else:
        wrong = "only ASCII letters, digits, '.', '_' and '-' are allowed"
    raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"The topic name {name!r} is not legal: {wrong}.")


def collision_key(name: str) -> str:
    """Return the name as metrics see it. Only one topic with a given key may exist."""
    return name.replace(".", "_")


def is_service_topic(name: str) -> bool:
    """Return whether this is a usual name for a topic of the schema registry or of Connect."""
    return _SERVICE_TOPIC.fullmatch(name) is not None


def is_internal(name: str) -> bool:
    """Return whether the topic belongs to a coordinator."""
    return name in INTERNAL_TOPICS
