"""What a queue has not finished: the offset that retention must keep, and the bytes that count toward its limit.

The data plane accepts a partition's granted bytes without Python. The request that finds them used up waits while the
whole queue is measured, and is rejected only on that fresh figure. So nothing polls, and an idle queue costs nothing.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from ottla._common.queues import QUEUE_BYTES, QUEUE_MAX_BYTES, delay_topic
from ottla._common.topics import SHARE_GROUP_STATE
from ottla._native import Partition
from ottla._protocol.messages import read_share_group_state_summary as summary
from ottla._protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla._protocol.versions import ApiKey
from ottla.broker.config import ResourceType
from ottla.broker.config.queues import delay_target, has_delay_topic, queue_group, queue_max_bytes
from ottla.broker.metadata.core.image import TopicImage
from ottla.broker.observability.event_log import EventLog
from ottla.broker.queues.core import usage
from ottla.broker.queues.core.usage import Progress
from ottla.broker.queues.level import Context
from ottla.broker.rpc.broker_peers import BrokerPeers
from ottla.broker.share.routing import ShareStateRouter
from ottla.broker.tasks import start_unless_stopped
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import Request
    from ottla.broker.network.connection import Connection
    from ottla.broker.storage.api import BucketReport

log = EventLog("queues")

MEASURING_TIMEOUT_S: Final = 1.0
"""A partition that cannot be measured within this time counts with its last known size."""
PROGRESS_TIMEOUT_S: Final = 5.0
"""How long a retention check waits for the share coordinators."""
LOG_INTERVAL_S: Final = 60.0
UNLIMITED: Final = 2**62


@dataclass(eq=False)
class _Measurement:
    done: trio.Event = field(default_factory=trio.Event)
    rejection: str | None = None


@dataclass(eq=False)
class Queue:
    topic: TopicImage
    group: str
    max_bytes: int | None
    delayed: TopicImage | None
    sizes: dict[tuple[str, int], int] = field(default_factory=dict)
    """The last known bytes of each partition."""
    measuring: trio.Lock = field(default_factory=trio.Lock)
    upcoming: _Measurement | None = None
    """The measurement that has not begun yet, which all waiting requests share."""
    logs_from_s: float = -math.inf

    @property
    def topics(self) -> tuple[TopicImage, ...]:
        return (self.topic,) if self.delayed is None else (self.topic, self.delayed)


class QueueSizes:
    def __init__(
        self, context: Context, peers: BrokerPeers, states: ShareStateRouter, bucket: BucketReport | None
    ) -> None:
        self._context, self._peers, self._states, self._bucket = context, peers, states, bucket
        self.queues: dict[str, Queue] = {}
        self.rejections: Counter[str] = Counter()
        """Produce requests that a full queue has rejected, by queue."""

    def update(self, names: Collection[str]) -> None:
        """Follow the metadata of these queues, and withdraw what was decided under the old metadata."""
        image = self._context.image()
        overrides_of = partial(image.config, ResourceType.TOPIC)
        for name in names:
            old, topic = self.queues.pop(name, None), image.topic(name)
            if topic is None or not (group := queue_group(overrides_of(name))):
                continue
            delayed = image.topic(delay_topic(name)) if has_delay_topic(name, overrides_of) else None
            queue = self.queues[name] = Queue(topic, group, queue_max_bytes(overrides_of(name)), delayed)
            if old is not None and [each.topic_id for each in old.topics] == [each.topic_id for each in queue.topics]:
                queue.sizes = old.sizes
            for each in queue.topics:
                for native in self._local(each):
                    native.set_unfinished_offset(0)
                    native.grant_bytes(UNLIMITED if queue.max_bytes is None else 0)

    def _local(self, topic: TopicImage, *, only_led: bool = False) -> Iterator[Partition]:
        for index, partition in topic.partitions.items():
            native = self._context.plane.partition(topic.name, index)
            is_wanted = not only_led or partition.leader == self._context.node_id
            if is_wanted and native is not None and native.topic_id == topic.topic_id.bytes:
                yield native

    def _queue_of(self, topic: str) -> Queue | None:
        return self.queues.get(delay_target(self._context.image().config(ResourceType.TOPIC, topic)) or topic)

    async def _progress(self, queue: Queue, native: Partition) -> Progress:
        """Return the group's committed progress in a partition that this broker leads. May raise `KafkaError`."""
        if self._context.image().topic(SHARE_GROUP_STATE) is None:
            return Progress()  # no share group has ever had a member
        wanted = summary.PartitionData(partition=native.partition, leader_epoch=-1)
        topic = summary.ReadStateSummaryData(topic_id=queue.topic.topic_id, partitions=(wanted,))
        request = summary.ReadShareGroupStateSummaryRequest(group_id=queue.group, topics=(topic,))
        found = (await self._states.read_share_group_state_summary(request)).results[0].partitions[0]
        if found.error_code is not ErrorCode.NONE:
            raise KafkaError(found.error_code, found.error_message)
        progress = Progress(max(found.start_offset, 0), max(found.delivery_complete_count, 0))
        # A power failure or a restore can cut the log below the group's state. See `share.truncation`.
        offsets = native.offsets()
        is_older = 0 <= found.leader_epoch < offsets.leader_epoch
        end_offset = native.end_offset_for_epoch(found.leader_epoch)[1] if is_older else -1
        return usage.trusted(progress, offsets.log_end_offset if end_offset < 0 else end_offset)

    # Retention

    async def before_retention(self) -> None:
        """Let retention delete what the groups have finished. Followers only follow their leader's log start offset."""
        with trio.move_on_after(PROGRESS_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for queue in self.queues.values():
                    for native in self._local(queue.topic, only_led=True):
                        nursery.start_soon(self._release_finished, queue, native)

    async def _release_finished(self, queue: Queue, native: Partition) -> None:
        native.set_unfinished_offset(0)  # the group's offsets may have been reset
        offsets = native.offsets()
        if offsets.log_start_offset < offsets.log_end_offset:
            with suppress(KafkaError):
                progress = await self._progress(queue, native)
                if self.queues.get(queue.topic.name) is queue:
                    native.set_unfinished_offset(progress.start_offset)

    # The size limit

    async def partition_bytes(self, native: Partition) -> int:
        """Return the unfinished bytes of a partition that this broker leads. May raise `KafkaError` or OSError."""
        if (queue := self._queue_of(native.topic)) is None:
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"{native.topic} is not a queue")  # as Kafka responds
        offsets = native.offsets()
        if offsets.log_start_offset >= offsets.log_end_offset:
            return 0
        progress = await self._progress(queue, native) if native.topic == queue.topic.name else Progress()
        if progress.start_offset < offsets.log_start_offset:
            progress = Progress(offsets.log_start_offset)
        measure = partial(native.size_from, progress.start_offset)
        first_offset, size_bytes = await in_thread(measure, limiter=self._context.disk_threads[native.log_dir])
        offsets = native.offsets()
        if progress.start_offset < offsets.log_start_offset:
            progress = Progress(offsets.log_start_offset)
        if first_offset > progress.start_offset and self._bucket is not None and native.is_remote:
            first_offset, size_bytes = self._bucket.size_from(native.topic, native.partition, progress.start_offset)
        return usage.unfinished_bytes(
            progress, first_offset=first_offset, end_offset=offsets.log_end_offset, size_bytes=size_bytes
        )

    async def led_bytes(self, queue: Queue) -> int | None:
        """Return the unfinished bytes of the queue's partitions that this broker leads, or None if it leads none."""
        led = [native for topic in queue.topics for native in self._local(topic, only_led=True)]
        await self._measure_here(queue, led)
        return sum(queue.sizes.get((native.topic, native.partition), 0) for native in led) if led else None

    def on_query(self, connection: Connection, query: Request) -> None:
        """Decide whether a waiting Produce request may write to its queues."""
        if connection.is_node(query[4]):
            self._resume(connection.session_id, [])  # it moves jobs that were accepted before
        else:
            start_unless_stopped(self._context.services, self._decide, connection.session_id, query[5].decode())

    def _resume(self, session_id: int, full: Sequence[tuple[str, str]]) -> None:
        self._context.plane.set_full_queues(session_id, full)
        self._context.plane.permit(session_id, [])

    async def _decide(self, session_id: int, topics: str) -> None:
        full = []
        for queue in dict.fromkeys(map(self._queue_of, topics.split(","))):
            if queue is not None and (rejection := await self._rejection(queue)) is not None:
                self.rejections[queue.topic.name] += 1
                full += [(topic.name, rejection) for topic in queue.topics]
        self._resume(session_id, full)

    async def _rejection(self, queue: Queue) -> str | None:
        """Measure a queue, beginning after this call. Return the error message for producers if it is full."""
        if (max_bytes := queue.max_bytes) is None:
            return None
        if (measurement := queue.upcoming) is not None:
            await measurement.done.wait()
            return measurement.rejection
        measurement = queue.upcoming = _Measurement()
        async with queue.measuring:
            queue.upcoming = None
            name, used_bytes = queue.topic.name, await self._measure(queue)
            for topic in queue.topics if self.queues.get(name) is queue else ():
                granted = usage.grant(max_bytes=max_bytes, used_bytes=used_bytes, partitions=len(topic.partitions))
                for native in self._local(topic):
                    native.grant_bytes(granted)
        if used_bytes >= max_bytes:
            if trio.current_time() >= queue.logs_from_s:
                queue.logs_from_s = trio.current_time() + LOG_INTERVAL_S
                log.warning("queue_full", queue=name, used_bytes=used_bytes, max_bytes=max_bytes)
            measurement.rejection = (
                f"The queue {name} is full: its unfinished and delayed jobs have {used_bytes} bytes, and "
                f"{QUEUE_MAX_BYTES} is {max_bytes}. Wait for its workers, or raise that setting."
            )
        measurement.done.set()
        return measurement.rejection

    async def _measure(self, queue: Queue) -> int:
        others = defaultdict[int, list[tuple[str, int]]](list)
        for topic in queue.topics:
            for index, partition in topic.partitions.items():
                if partition.leader not in (self._context.node_id, -1):
                    others[partition.leader].append((topic.name, index))
        with trio.move_on_after(MEASURING_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for leader, partitions in others.items():
                    nursery.start_soon(self._measure_at, leader, queue, partitions)
                await self.led_bytes(queue)
        return sum(queue.sizes.values())

    async def _measure_here(self, queue: Queue, partitions: Sequence[Partition]) -> None:
        for native in partitions:
            with suppress(KafkaError, OSError):
                queue.sizes[native.topic, native.partition] = await self.partition_bytes(native)

    async def _measure_at(self, leader: int, queue: Queue, partitions: Sequence[tuple[str, int]]) -> None:
        wanted = defaultdict[str, list[ListOffsetsPartition]](list)
        for name, index in partitions:
            wanted[name].append(ListOffsetsPartition(partition_index=index, timestamp=QUEUE_BYTES))
        topics = tuple(ListOffsetsTopic(name=name, partitions=tuple(some)) for name, some in wanted.items())
        with suppress(KafkaError):
            response = await self._peers.request(
                leader, ApiKey.LIST_OFFSETS, ListOffsetsRequest(replica_id=-1, topics=topics)
            )
            for topic in response.topics:
                for found in topic.partitions:
                    if found.error_code is ErrorCode.NONE:
                        queue.sizes[topic.name, found.partition_index] = found.offset
