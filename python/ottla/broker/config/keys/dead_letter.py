"""Dead-letter topics of share groups (KIP-1191)."""

from __future__ import annotations

from typing import Final

from ottla._config.definition import BOOLEAN, STRING, ConfigKey
from ottla.broker.config.keys.row import CLUSTER_WIDE, MEDIUM, internal, key

DEAD_LETTER_KEYS: Final[tuple[ConfigKey, ...]] = (
    key(
        "errors.deadletterqueue.auto.create.topics.enable",
        BOOLEAN,
        "false",
        MEDIUM,
        "Whether the dead-letter topic of a share group is created when it is missing.",
        mode=CLUSTER_WIDE,
    ),
    key(
        "errors.deadletterqueue.topic.name.prefix",
        STRING,
        "dlq.",
        MEDIUM,
        "Required prefix of dead-letter topic names; empty allows any name.",
        mode=CLUSTER_WIDE,
    ),
    internal(
        "group.share.dlq.manager.class.name", STRING, "org.apache.kafka.server.share.dlq.DefaultShareGroupDLQManager"
    ),
)
