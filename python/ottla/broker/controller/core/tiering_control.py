"""The end of tiering for a topic. Its objects become void only after every replica holds the same records itself.

A topic whose `remote.storage.enable` was turned off is *leaving*: it uploads nothing, deletes nothing locally, and
still reads from the bucket. Each replica reports from which offset it has the records, and recalls them down to the
lowest such offset. A compacted topic needs them all. Reports are not recorded, since replicas repeat them.
"""

from __future__ import annotations

import uuid

from ottla.broker.config import TOPIC_KEYS, ResourceType, topic_setting
from ottla.broker.config.bucket import TIERING_EPOCH, is_leaving, tiering_changes
from ottla.broker.controller.core.configuration_control import ConfigurationControl
from ottla.broker.controller.core.result import ControllerResult
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.holdings import Holding, HoldingsRequest, HoldingsResponse
from ottla.broker.metadata.core.image import TopicImage
from ottla.broker.metadata.core.records import NO_LEADER, ConfigRecord


class TieringControl:
    def __init__(self, metadata: MetadataDelta, configuration: ConfigurationControl) -> None:
        self._metadata, self._configuration = metadata, configuration
        self._holdings: dict[tuple[uuid.UUID, int], dict[int, dict[int, Holding]]] = {}
        """By topic id and `tiering_changes`, by partition, by broker."""

    def report(self, request: HoldingsRequest) -> ControllerResult[HoldingsResponse]:
        """Note a broker's holdings, and end the tiering epoch of each topic whose replicas all agree."""
        self._holdings = {key: each for key, each in self._holdings.items() if self._leaving(*key) is not None}
        offsets: list[int | None] = []
        for holding in request.holdings:
            topic = self._leaving(holding.topic_id, holding.tiering_changes)
            if topic is None or not self._counts(topic, request.broker_id, holding):
                offsets.append(None)
                continue
            of_topic = self._holdings.setdefault((holding.topic_id, holding.tiering_changes), {})
            of_topic.setdefault(holding.partition, {})[request.broker_id] = holding
            offsets.append(self._kept_from(topic, of_topic[holding.partition]))
        records = [
            ConfigRecord(resource_type=ResourceType.TOPIC, resource_name=topic.name, name=TIERING_EPOCH, value=str(n))
            for (topic_id, n), of_topic in self._holdings.items()
            for topic in (self._metadata.topics[topic_id],)
            if all(self._is_complete(topic, index, of_topic.get(index, {})) for index in topic.partitions)
        ]
        return ControllerResult(response=HoldingsResponse(offsets=tuple(offsets)), records=records)

    def _leaving(self, topic_id: uuid.UUID, changes: int) -> TopicImage | None:
        topic = self._metadata.topics.get(topic_id)
        overrides = {} if topic is None else self._metadata.config(ResourceType.TOPIC, topic.name)
        return topic if is_leaving(overrides) and tiering_changes(overrides) == changes else None

    def _counts(self, topic: TopicImage, broker_id: int, holding: Holding) -> bool:
        """Return whether a replica is known to be in sync. One that returns with an empty disk changes the epoch."""
        partition, broker = topic.partitions.get(holding.partition), self._metadata.brokers.get(broker_id)
        if partition is None or broker is None or not broker.is_live or partition.leader == NO_LEADER:
            return False
        return holding.partition_epoch == partition.partition_epoch and broker_id in partition.isr

    def _kept_from(self, topic: TopicImage, holdings: dict[int, Holding]) -> int:
        overrides = self._metadata.config(ResourceType.TOPIC, topic.name)
        policy, _ = topic_setting(TOPIC_KEYS["cleanup.policy"], overrides, self._configuration.effective_config())
        return 0 if "compact" in policy else min(holding.offset for holding in holdings.values())

    def _is_complete(self, topic: TopicImage, index: int, holdings: dict[int, Holding]) -> bool:
        return all(
            replica in holdings
            and self._counts(topic, replica, holdings[replica])
            and holdings[replica].offset <= self._kept_from(topic, holdings)
            for replica in topic.partitions[index].replicas
        )
