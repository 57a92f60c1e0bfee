"""Topics whose records must survive a power failure, because a position or an id elsewhere depends on them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace
from typing import TYPE_CHECKING, Final, TypeVar

from ottla._common.topics import SYNC_ENABLE, SYNC_REQUIRED_BY
from ottla._protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from ottla._protocol.versions import ApiKey
from ottla.client._admin.configs import ResourceType
from ottla.client._network.thread import log
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.client._admin.topics import NewTopic
    from ottla.client._network.network import Network

T = TypeVar("T")

_REJECTIONS: Final = (ErrorCode.INVALID_CONFIG, ErrorCode.POLICY_VIOLATION, ErrorCode.INVALID_REQUEST)
"""How Apache Kafka and hosted clusters respond to a setting that they do not know."""


async def create_synced(create: Callable[[NewTopic], Awaitable[T]], topic: NewTopic, user: str) -> T:
    """Create a topic with `ottla.sync.enable=true`, unless it sets that key itself or the brokers do not know it.

    Args:
        create: Creates a topic. It is called again without Ottla's settings if the brokers reject them.
        topic: The topic.
        user: What relies on the syncs, as in `the connector orders`. The brokers' warnings name it.

    Raises:
        KafkaError: As from `create`.
    """
    if SYNC_ENABLE in topic.configs:
        return await create(topic)
    try:
        return await create(replace(topic, configs={**topic.configs, SYNC_ENABLE: "true", SYNC_REQUIRED_BY: user}))
    except KafkaError as error:
        if error.code not in _REJECTIONS:
            raise
        log.debug("%s is created without %s: %s", topic.name, SYNC_ENABLE, error)
    return await create(topic)


class SyncWatch:
    """Warns once each time that one of a service's topics stops being synced.

    Attributes:
        unsynced: The topics that were not synced at their last check.
    """

    def __init__(self, network: Network, user: str) -> None:
        """`user` names what relies on the syncs, as in `the schema registry`."""
        self._network, self._user = network, user
        self.unsynced: set[str] = set()

    async def check(self, topics: Collection[str]) -> None:
        """Read the topics' setting, in one attempt. It is unknown in Apache Kafka, and without `DescribeConfigs`."""
        resources = tuple(
            DescribeConfigsResource(
                resource_type=ResourceType.TOPIC, resource_name=topic, configuration_keys=(SYNC_ENABLE,)
            )
            for topic in sorted(topics)
        )
        if not resources:
            return
        try:
            response = await self._network.send_any(
                ApiKey.DESCRIBE_CONFIGS, DescribeConfigsRequest(resources=resources)
            )
        except KafkaError as error:
            log.info("%s of the topics of %s is not checked: %s", SYNC_ENABLE, self._user, error)
            return
        for result in response.results:
            topic = result.resource_name
            if any(entry.name == SYNC_ENABLE and entry.value == "false" for entry in result.configs):
                self._on_unsynced(topic)
            elif result.error_code is ErrorCode.NONE:
                self.unsynced.discard(topic)

    def _on_unsynced(self, topic: str) -> None:
        if topic not in self.unsynced:
            self.unsynced.add(topic)
            text = "%s has %s=false, so a power failure can lose records that %s relies on. Run `%s`"
            log.warning(text, topic, SYNC_ENABLE, self._user, f"ottla configs set topic {topic} {SYNC_ENABLE}=true")
