"""Reports this broker's logs of leaderless partitions to the controller, which elects the most complete one."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import trio
from msgspec import Struct

from ottla.broker.config import ResourceType
from ottla.broker.config.sync import can_lose_tail
from ottla.broker.metadata.core.image import EMPTY_IMAGE, Replica
from ottla.broker.metadata.core.log_reports import (
    EpochStart,
    LogReport,
    LogReportsRequest,
    LogReportsResponse,
    LogState,
)
from ottla.broker.metadata.core.records import NO_LEADER
from ottla.broker.observability.event_log import EventLog
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane, Partition
    from ottla.broker.metadata.channel import ControllerChannel
    from ottla.broker.metadata.runtime import MetadataPublisher, Published

log = EventLog("elections")

REPEAT_S: Final = 2.0
"""Interval at which reports are repeated, because a new controller has none."""
PAUSE_S: Final = 0.1
"""Minimum time between two rounds of reports. The elections of one round publish many images."""
REPAIR_TIMEOUT_S: Final = 10.0
"""How long an election waits for a repair that finds no copy. The other replicas may still be starting."""
REPORTS_MAX: Final = 250
"""Maximum reports per request. The controller processes them in one step."""
EPOCHS_MAX: Final = 8
"""The newest epochs in a report. Logs are compared where they end."""


class _Corruption(Struct, frozen=True, kw_only=True):
    ranges: tuple[tuple[int, int], ...]
    unchanged_since_s: float


class LogReporter:
    def __init__(
        self,
        plane: DataPlane,
        metadata: MetadataPublisher,
        controller: ControllerChannel,
        *,
        broker_epoch: Callable[[], int],
        is_repair_stuck: Callable[[Partition], bool],
    ) -> None:
        self._plane = plane
        self._metadata = metadata
        self._is_repair_stuck = is_repair_stuck
        self._controller = controller
        self._node_id = metadata.node_id
        self._broker_epoch = broker_epoch
        self._image = EMPTY_IMAGE
        self._leaderless: set[Replica] = set()
        self._corruption: dict[Replica, _Corruption] = {}
        self._woken = trio.Event()

    def on_published(self, published: Published) -> None:
        """Track the leaderless partitions. Their roles are applied by now, so their logs no longer change."""
        self._image, delta = published.image, published.delta
        if delta.removed_topics:
            self._leaderless = {at for at in self._leaderless if at[0] in self._image.topics}
            self._corruption = {
                at: corruption for at, corruption in self._corruption.items() if at[0] in self._image.topics
            }
        # An election may also have waited for a broker, a setting or a log that failed to open.
        has_changed = bool(delta.changed_brokers or delta.changed_configs) or published.is_retry
        for topic_id, indexes in delta.changed_partitions.items():
            partitions = self._image.topics[topic_id].partitions
            for index in indexes:
                partition = partitions[index]
                if partition.leader == NO_LEADER and self._node_id in partition.replicas:
                    self._leaderless.add((topic_id, index))
                    has_changed = True
                elif self._leaderless:
                    self._leaderless.discard((topic_id, index))
        if has_changed and self._leaderless:
            self._woken.set()

    async def run(self) -> None:
        """Send reports until cancelled."""
        while True:
            if not self._leaderless:
                await self._woken.wait()
            self._woken = trio.Event()
            try:
                await self._report_all()
            except KafkaError as error:
                log.info("log_reports_postponed", count=len(self._leaderless), reason=str(error))
            await trio.sleep(PAUSE_S)
            with trio.move_on_after(REPEAT_S):
                await self._woken.wait()

    async def _report_all(self) -> None:
        wanted = sorted(self._leaderless)
        for start in range(0, len(wanted), REPORTS_MAX):
            batch = wanted[start : start + REPORTS_MAX]
            described = (self._report(at) for at in batch if at in self._leaderless)
            reports = tuple(report for report in described if report is not None)
            request = LogReportsRequest(broker_id=self._node_id, broker_epoch=self._broker_epoch(), reports=reports)
            response: LogReportsResponse = await self._controller.handle(request)
            if response.error_code is not ErrorCode.NONE:
                raise KafkaError(response.error_code)

    def _report(self, at: Replica) -> LogReport | None:
        """Describe a log. Return None while it is being rewritten, so that the election waits for it."""
        topic_id, index = at
        topic = self._image.topics[topic_id]
        leader_epoch = topic.partitions[index].leader_epoch
        offline = LogReport(topic_id=topic_id, partition=index, leader_epoch=leader_epoch, state=LogState.OFFLINE)
        partition = self._plane.partition(topic.name, index)
        if partition is None or partition.topic_id != topic_id.bytes:
            return offline
        try:
            end_offset, epochs = partition.log_tail(EPOCHS_MAX)
        except KafkaError as error:
            return None if error.code is ErrorCode.NOT_LEADER_OR_FOLLOWER else offline
        is_synced = not can_lose_tail(self._image.config(ResourceType.TOPIC, topic.name), self._metadata.broker_config)
        return LogReport(
            topic_id=topic_id,
            partition=index,
            leader_epoch=leader_epoch,
            state=self._state(at, partition),
            end_offset=end_offset,
            epochs=tuple(EpochStart(epoch, offset) for epoch, offset in epochs),
            durable_offset=partition.offsets().high_watermark if is_synced else 0,
        )

    def _state(self, at: Replica, partition: Partition) -> LogState:
        ranges = tuple((each.first_offset, each.end_offset) for each in partition.corrupt_ranges())
        if not ranges:
            self._corruption.pop(at, None)
            return LogState.SOUND
        now_s = trio.current_time()
        if at not in self._corruption or self._corruption[at].ranges != ranges:
            self._corruption[at] = _Corruption(ranges=ranges, unchanged_since_s=now_s)
        if now_s - self._corruption[at].unchanged_since_s < REPAIR_TIMEOUT_S:
            return LogState.REPAIRING
        # A repair can take much longer: it waits for those of other partitions, and rewrites a whole segment.
        return LogState.CORRUPT if self._is_repair_stuck(partition) else LogState.REPAIRING
