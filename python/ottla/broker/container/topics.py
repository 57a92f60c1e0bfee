"""The topics of `KAFKA_CREATE_TOPICS`, which Wurstmeister's image creates at startup."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from ottla._protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from ottla.broker.config import InvalidConfig
from ottla.errors import ErrorCode

TOPICS: Final = "KAFKA_CREATE_TOPICS"
SEPARATOR: Final = "KAFKA_CREATE_TOPICS_SEPARATOR"
_TOPIC: Final = re.compile(r"([^:]+):([0-9]{1,9}):([0-9]{1,4})(?::([^:]*))?")
_TIMEOUT_MS: Final = 60_000


def wanted_topics(environment: Mapping[str, str]) -> list[CreatableTopic]:
    """Return the topics that the variable lists, or raise `InvalidConfig`."""
    text, separator = environment.get(TOPICS, ""), environment.get(SEPARATOR) or ","
    topics = []
    for entry in filter(None, map(str.strip, text.split(separator.replace(r"$'\n'", "\n")))):
        if (found := _TOPIC.fullmatch(entry)) is None:
            raise InvalidConfig(f"{TOPICS} has {entry!r}: write name:partitions:replicas, and optionally :compact")
        name, partitions, replicas, policy = found.groups()
        configs = (CreatableTopicConfig(name="cleanup.policy", value=policy),) if policy else ()
        topics.append(
            CreatableTopic(name=name, num_partitions=int(partitions), replication_factor=int(replicas), configs=configs)
        )
    return topics


async def create_topics(
    environment: Mapping[str, str], send: Callable[[CreateTopicsRequest], Awaitable[CreateTopicsResponse]]
) -> None:
    """Create the listed topics that do not exist.

    Raises:
        InvalidConfig: The controller rejected a topic. A client could otherwise create it with other settings.
    """
    response = await send(CreateTopicsRequest(topics=tuple(wanted_topics(environment)), timeout_ms=_TIMEOUT_MS))
    for topic in response.topics:
        if topic.error_code not in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
            reason = (topic.error_message or topic.error_code.name).rstrip(".")
            raise InvalidConfig(f"{TOPICS} has {topic.name}, which cannot be created ({reason}): change that entry.")
