"""AlterPartition: sends the ISR changes that this broker's leaders propose to the controller, and applies results.

The data plane detects that a follower has caught up or lags. It must not change the ISR by itself, or a deposed leader
could acknowledge records that the next leader does not have.
"""

from __future__ import annotations

import uuid
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, TypeAlias

import trio

from ottla._protocol.messages.alter_partition import (
    AlterPartitionRequest,
    AlterPartitionRequestPartitionData,
    AlterPartitionRequestTopicData,
    AlterPartitionResponse,
    AlterPartitionResponsePartitionData,
    BrokerState,
)
from ottla.broker.clock import now_ms, wall_ms
from ottla.broker.config import TOPIC_KEYS, BrokerConfig, ResourceType, topic_setting
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.observability.event_log import EventLog
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane
    from ottla.broker.metadata.channel import ControllerChannel

log = EventLog("isr")

Proposal: TypeAlias = tuple[str, int, int, int, list[tuple[int, int]]]
"""Topic, partition, leader epoch, partition epoch, and the new ISR with broker epochs."""

RETRY_S: Final = 0.05
PROPOSALS_MAX: Final = 250
"""Maximum proposals per request. The controller processes them in one step, and sends no heartbeat meanwhile."""
_RETRIABLE: Final = frozenset({ErrorCode.NOT_CONTROLLER, ErrorCode.STALE_BROKER_EPOCH})
"""Retriable errors: the controller's state is older than this leader's, or this broker is about to re-register."""
_NOT_DONE: Final = frozenset({ErrorCode.INELIGIBLE_REPLICA, ErrorCode.OPERATION_NOT_ATTEMPTED})
"""Errors that guarantee that the ISR is unchanged."""


class IsrChanges:
    """Sends proposals to the controller, one request at a time. Those that arrive meanwhile form the next batch."""

    def __init__(
        self,
        plane: DataPlane,
        controller: ControllerChannel,
        *,
        node_id: int,
        broker_epoch: Callable[[], int],
        image: Callable[[], MetadataImage],
        config: Callable[[], BrokerConfig],
    ) -> None:
        self._plane = plane
        self._controller = controller
        self._node_id = node_id
        self._broker_epoch = broker_epoch
        self._image = image
        self._config = config
        self.changes = 0
        """The number of ISR changes that this broker proposed and the controller accepted."""

    async def run(self) -> None:
        """Propose until cancelled."""
        fileno = self._plane.replication_fileno()
        while True:
            await trio.lowlevel.wait_readable(fileno)
            proposals = self._take()
            while proposals:
                again = await self._propose(proposals[:PROPOSALS_MAX])
                proposals = proposals[PROPOSALS_MAX:] + again
                if again:
                    await trio.sleep(RETRY_S)
                    proposals += self._take()

    def _take(self) -> list[Proposal]:
        """Return the new proposals, without those that add a replica which cannot write.

        Such a replica may keep fetching, and the controller would write a record for each rejection.
        """
        image, config, proposals = self._image(), self._config(), []
        for proposal in self._plane.take_isr_changes():
            topic, index, _, partition_epoch, isr = proposal
            known = image.partition(topic, index)
            overrides = image.config(ResourceType.TOPIC, topic)
            min_isr, _ = topic_setting(TOPIC_KEYS["min.insync.replicas"], overrides, config)
            if known and not known.directories_allow((n for n, _ in isr), topic=topic, min_isr=min_isr):
                self._plane.reject_isr_change(topic, index, partition_epoch)
            else:
                proposals.append(proposal)
        return proposals

    async def _propose(self, proposals: Sequence[Proposal]) -> list[Proposal]:
        """Send proposals to the controller, and return those that must be retried."""
        image = self._image()
        by_topic: dict[uuid.UUID, dict[int, Proposal]] = defaultdict(dict)
        for proposal in proposals:
            topic_id = image.topic_ids.get(proposal[0])
            if topic_id is None:
                self._plane.reject_isr_change(proposal[0], proposal[1], proposal[3])
            else:
                by_topic[topic_id][proposal[1]] = proposal
        if not by_topic:
            return []
        request = AlterPartitionRequest(
            broker_id=self._node_id,
            broker_epoch=self._broker_epoch(),
            topics=tuple(
                AlterPartitionRequestTopicData(topic_id=topic_id, partitions=tuple(map(_wanted, partitions.values())))
                for topic_id, partitions in by_topic.items()
            ),
        )
        try:
            response: AlterPartitionResponse = await self._controller.handle(request)
        except KafkaError as error:
            log.warning("isr_changes_failed", reason=str(error), count=len(proposals))
            return list(proposals)
        if response.error_code is not ErrorCode.NONE:
            log.warning("isr_changes_rejected", reason=response.error_code.name, count=len(proposals))
            return list(proposals)
        again: list[Proposal] = []
        for topic in response.topics:
            partitions: dict[int, Proposal] = {} if topic.topic_id is None else by_topic.get(topic.topic_id, {})
            for result in topic.partitions:
                proposed = partitions.get(result.partition_index)
                if proposed is None or self._image().topic_ids.get(proposed[0]) != topic.topic_id:
                    # Ignore results for a deleted topic: its epochs could exceed those of a new topic with the same
                    # name.
                    continue
                if not self._apply_response(proposed, result):
                    again.append(proposed)
        return again

    def _apply_response(self, proposal: Proposal, result: AlterPartitionResponsePartitionData) -> bool:
        """Apply the controller's response to a proposal. Return False if it must be retried."""
        topic, index, _, partition_epoch, _ = proposal
        if result.error_code in _RETRIABLE:
            return False
        partition = self._image().partition(topic, index)
        if result.error_code is not ErrorCode.NONE or partition is None:
            log.info("isr_change_rejected", topic=topic, partition=index, reason=result.error_code.name)
            if result.error_code in _NOT_DONE:
                self._plane.reject_isr_change(topic, index, partition_epoch)
            # After any other error, an earlier attempt may have succeeded. The metadata log will deliver the actual
            # ISR.
            return True
        self.changes += 1
        log.info("isr_changed", topic=topic, partition=index, isr=",".join(map(str, result.isr)))
        try:
            self._plane.lead(
                topic,
                [index],
                leader_epoch=result.leader_epoch,
                partition_epoch=result.partition_epoch,
                replicas=partition.replicas,
                isr=result.isr,
                now_ms=now_ms(),
                wall_ms=wall_ms(),
            )
        except KeyError:
            log.info("isr_change_too_late", topic=topic, partition=index)
        return True


def _wanted(proposal: Proposal) -> AlterPartitionRequestPartitionData:
    _, index, leader_epoch, partition_epoch, isr = proposal
    return AlterPartitionRequestPartitionData(
        partition_index=index,
        leader_epoch=leader_epoch,
        partition_epoch=partition_epoch,
        new_isr_with_epochs=tuple(BrokerState(broker_id=node, broker_epoch=epoch) for node, epoch in isr),
    )
