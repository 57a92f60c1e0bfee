"""Fakes for share partition tests: a partition, and a share coordinator that responds on demand."""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable
from typing import Any, cast

import trio

from ottla._protocol.messages import (
    initialize_share_group_state,
    read_share_group_state,
    read_share_group_state_summary,
    write_share_group_state,
)
from ottla.broker.clock import now_ms
from ottla.broker.metadata.core.image import MetadataImage, PartitionRegistration, TopicImage
from ottla.broker.share.core.acknowledgement import Acknowledgement
from ottla.broker.share.core.partition import FetchedBatch, ShareSettings
from ottla.broker.share.core.sessions import ShareKey
from ottla.broker.share.runtime import LedSharePartition, SharePartitions
from ottla.broker.share.settings import ShareGroupSettings
from ottla.errors import ErrorCode
from tests.kit.fakes import FakePartition

TOPIC = uuid.UUID(int=7)
KEY = ShareKey("g", TOPIC, 0)
SETTINGS = ShareGroupSettings(ShareSettings(record_lock_duration_ms=3_600_000))
ACCEPT = (1,)


class WriteOutcome:
    """The future result of a state write."""

    def __init__(self) -> None:
        self._settled = trio.Event()
        self._error = ErrorCode.NONE

    def settle(self, error: ErrorCode) -> None:
        self._error = error
        self._settled.set()

    async def wait(self) -> ErrorCode:
        await self._settled.wait()
        return self._error


class World:
    """A topic with one partition, and a share coordinator that responds on demand."""

    def __init__(self) -> None:
        led = PartitionRegistration(replicas=(1,), isr=(1,), leader=1, leader_epoch=3, partition_epoch=0)
        topic = TopicImage(name="t", topic_id=TOPIC, partitions={0: led})
        self.image = MetadataImage(topics={TOPIC: topic}, topic_ids={"t": TOPIC})
        self.native = FakePartition(high_watermark=5, topic_id=TOPIC.bytes)
        self.start_offset = 5
        self.batches: tuple[read_share_group_state.StateBatch, ...] = ()
        self.written_by = 3
        """The epoch of the leader that has written the state."""
        self.restarted: list[initialize_share_group_state.PartitionData] = []
        self.read_error = self.write_error = ErrorCode.NONE
        self.reads: list[read_share_group_state.PartitionData] = []
        self.writes: list[write_share_group_state.PartitionData] = []
        self.may_respond = trio.Event()
        self.may_respond.set()
        self.partitions = SharePartitions(cast(Any, self), cast(Any, self), node_id=1, image=lambda: self.image)
        self.quiet: dict[int, FakePartition] = {}

    def add_quiet_partitions(self, count: int) -> None:
        """Add partitions from index 1 on that have nothing to deliver."""
        self.quiet = {index: FakePartition(high_watermark=5, topic_id=TOPIC.bytes) for index in range(1, count + 1)}
        partitions = dict.fromkeys(range(count + 1), self.image.topics[TOPIC].partitions[0])
        topic = TopicImage(name="t", topic_id=TOPIC, partitions=partitions)
        self.image = MetadataImage(topics={TOPIC: topic}, topic_ids={"t": TOPIC})

    def partition(self, topic: str, index: int) -> FakePartition | None:
        assert topic == "t"
        return self.quiet[index] if index else self.native

    async def read_share_group_state_summary(self, request: Any) -> Any:
        found = read_share_group_state_summary.PartitionResult(
            partition=0, leader_epoch=self.written_by, start_offset=self.start_offset
        )
        result = read_share_group_state_summary.ReadStateSummaryResult(topic_id=TOPIC, partitions=(found,))
        return read_share_group_state_summary.ReadShareGroupStateSummaryResponse(results=(result,))

    async def initialize_share_group_state(
        self, request: initialize_share_group_state.InitializeShareGroupStateRequest
    ) -> Any:
        (data,) = request.topics[0].partitions
        self.restarted.append(data)
        self.start_offset, self.batches, self.written_by = data.start_offset, (), 3
        found = initialize_share_group_state.PartitionResult(partition=0)
        result = initialize_share_group_state.InitializeStateResult(topic_id=TOPIC, partitions=(found,))
        return initialize_share_group_state.InitializeShareGroupStateResponse(results=(result,))

    async def read_share_group_state(self, request: read_share_group_state.ReadShareGroupStateRequest) -> Any:
        self.reads.append(request.topics[0].partitions[0])
        found = read_share_group_state.PartitionResult(
            partition=0,
            error_code=self.read_error,
            start_offset=self.start_offset,
            state_epoch=len(self.reads),
            state_batches=self.batches,
        )
        await self.may_respond.wait()
        result = read_share_group_state.ReadStateResult(topic_id=TOPIC, partitions=(found,))
        return read_share_group_state.ReadShareGroupStateResponse(results=(result,))

    def local_writer(self, key: ShareKey, coordinator_key: str) -> None:
        return None

    async def write_share_group_state(self, request: write_share_group_state.WriteShareGroupStateRequest) -> Any:
        self.writes.append(request.topics[0].partitions[0])
        self.batches += tuple(
            read_share_group_state.StateBatch(
                first_offset=one.first_offset,
                last_offset=one.last_offset,
                delivery_state=one.delivery_state,
                delivery_count=one.delivery_count,
            )
            for one in self.writes[-1].state_batches
        )
        await self.may_respond.wait()
        found = write_share_group_state.PartitionResult(partition=0, error_code=self.write_error)
        result = write_share_group_state.WriteStateResult(topic_id=TOPIC, partitions=(found,))
        return write_share_group_state.WriteShareGroupStateResponse(results=(result,))

    def stall(self) -> None:
        """Block the share coordinator's responses until `may_respond` is set."""
        self.may_respond = trio.Event()

    async def load(self, settings: ShareGroupSettings = SETTINGS) -> LedSharePartition:
        return await self.partitions.load(KEY, settings)

    def acquire(self, led: LedSharePartition, count: int) -> None:
        """Acquire records for member m, one per batch."""
        at = led.machine.end_offset
        batches = [FetchedBatch(offset, offset) for offset in range(at, at + count)]
        assert led.machine.acquire(
            "m", at, batches, max_records=count, batch_size=1, is_limit_strict=False, now_ms=now_ms()
        )
        self.partitions.arm_lock_timer(led)

    def accept(self, led: LedSharePartition, offset: int) -> WriteOutcome:
        number = led.machine.acknowledge("m", [Acknowledgement(offset, offset, ACCEPT)], now_ms())
        assert number is not None
        outcome = WriteOutcome()
        led.awaited.setdefault(number, []).append(outcome.settle)
        self.partitions.write(led)
        return outcome


def run(test: Callable[[World], Awaitable[None]]) -> None:
    async def main() -> None:
        world = World()
        async with trio.open_nursery() as nursery:
            await nursery.start(world.partitions.run)
            await test(world)
            nursery.cancel_scope.cancel()

    trio.run(main)
