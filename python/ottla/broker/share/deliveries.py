"""What a share partition's leader reports about its unfinished records, to clients and in metrics.

A share partition that is not loaded is described from the share coordinator's state, which this does not change.
See docs/decisions/share-queues.md.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final

import trio

from ottla._common.queues import QUEUE_GROUP
from ottla._native import FetchedRecords
from ottla._protocol.messages.read_share_group_state_summary import (
    PartitionData,
    PartitionResult,
    ReadShareGroupStateSummaryRequest,
    ReadShareGroupStateSummaryResponse,
    ReadStateSummaryData,
    ReadStateSummaryResult,
    ShareDeliveries,
)
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import now_ms, wall_ms
from ottla.broker.config import ResourceType
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.network.time_slices import pause
from ottla.broker.rpc.broker_peers import BrokerPeers
from ottla.broker.share.core.records import RecordState
from ottla.broker.share.core.sessions import ShareKey
from ottla.broker.share.reads import INLINE_READ_BYTES, READ_BYTES, is_control
from ottla.broker.share.runtime import SharePartitions
from ottla.broker.share.settings import ShareSettingsTable
from ottla.broker.storage.reads import through_bucket
from ottla.broker.threads import in_thread
from ottla.errors import KafkaError

if TYPE_CHECKING:
    from ottla._native import Partition

BUDGET_S: Final = 2.0
"""How long a report waits for other brokers. It omits the share partitions that are still unknown then."""
TIMESTAMP_WAIT_S: Final = 0.5
REPORTS_AT_ONCE: Final = 8
EXPORTED_PARTITIONS_MAX: Final = 1_000
"""The number of share partitions that a broker exports metrics for. Those of queues come first."""

Reports = dict[ShareKey, ShareDeliveries]


class Deliveries:
    """Describes share partitions, whichever broker leads them."""

    def __init__(
        self,
        partitions: SharePartitions,
        settings: ShareSettingsTable,
        peers: BrokerPeers,
        *,
        node_id: int,
        image: Callable[[], MetadataImage],
    ) -> None:
        self._partitions, self._settings, self._peers = partitions, settings, peers
        self._node_id, self._image = node_id, image

    async def of_group(self, group_id: str, partitions: Iterable[tuple[uuid.UUID, int]]) -> Reports:
        """Describe the share partitions whose leaders respond in time."""
        by_leader: dict[int, dict[ShareKey, None]] = {}
        for key in (ShareKey(group_id, *at) for at in partitions):
            by_leader.setdefault(self._leader(key), {})[key] = None
        found: Reports = {}
        with trio.move_on_after(BUDGET_S):
            async with trio.open_nursery() as nursery:
                for leader, keys in by_leader.items():
                    if leader == self._node_id:
                        nursery.start_soon(self._describe_all, keys, found)
                    elif leader >= 0:
                        nursery.start_soon(self._request, leader, group_id, keys, found)
        return found

    async def exported(self) -> list[tuple[str, ShareKey, ShareDeliveries]]:
        """Describe the queues and the recently used share partitions that this broker leads, with their topic names."""
        image, found = self._image(), Reports()
        keys = dict.fromkeys(chain(_queue_partitions(image), self._partitions.recent()))
        led = [key for key in keys if self._leader(key) == self._node_id]
        with trio.move_on_after(BUDGET_S):
            await self._describe_all(islice(led, EXPORTED_PARTITIONS_MAX), found)
        return [(image.topics[key.topic_id].name, key, found[key]) for key in led if key in found]

    def _leader(self, key: ShareKey) -> int:
        topic = self._image().topics.get(key.topic_id)
        partition = None if topic is None else topic.partitions.get(key.partition)
        return -1 if partition is None else partition.leader

    async def _request(self, leader: int, group_id: str, keys: Iterable[ShareKey], found: Reports) -> None:
        topics = tuple(
            ReadStateSummaryData(topic_id=key.topic_id, partitions=(PartitionData(partition=key.partition),))
            for key in keys
        )
        request = ReadShareGroupStateSummaryRequest(group_id=group_id, topics=topics, include_deliveries=True)
        with suppress(KafkaError):
            response = await self._peers.request(leader, ApiKey.READ_SHARE_GROUP_STATE_SUMMARY, request)
            for topic in response.results:
                for result in topic.partitions:
                    found.update(
                        (ShareKey(group_id, topic.topic_id, result.partition), one) for one in result.deliveries
                    )

    async def respond(self, request: Any) -> ReadShareGroupStateSummaryResponse:
        """Respond to another broker's request, with only the deliveries of the share partitions that are led here."""
        found: Reports = {}
        keys = (ShareKey(request.group_id, t.topic_id, p.partition) for t in request.topics for p in t.partitions)
        with trio.move_on_after(BUDGET_S * 3 / 4):
            await self._describe_all(keys, found)
        return ReadShareGroupStateSummaryResponse(
            results=tuple(
                ReadStateSummaryResult(
                    topic_id=key.topic_id, partitions=(PartitionResult(partition=key.partition, deliveries=(one,)),)
                )
                for key, one in found.items()
            )
        )

    async def _describe_all(self, keys: Iterable[ShareKey], found: Reports) -> None:
        waiting = iter(keys)

        async def describe_next() -> None:
            for key in waiting:
                await pause()
                with suppress(KafkaError, OSError):
                    found[key] = await self._describe(key)

        async with trio.open_nursery() as nursery:
            for _ in range(REPORTS_AT_ONCE):
                nursery.start_soon(describe_next)

    async def _describe(self, key: ShareKey) -> ShareDeliveries:
        _, native = self._partitions.find(key)
        settings = self._settings.of(key.group_id)
        machine = await self._partitions.peek(key, settings)
        offsets = native.offsets()
        machine.evict_before(offsets.log_start_offset)
        end = offsets.last_stable_offset if settings.committed_only else offsets.high_watermark
        in_backoff = sum(run.size for run in machine.runs() if run.state is RecordState.AVAILABLE and run.deadline_ms)
        waiting = machine.count(RecordState.AVAILABLE) - in_backoff + max(0, end - machine.end_offset)
        acquired, archiving = machine.count(RecordState.ACQUIRED), machine.count(RecordState.ARCHIVING)
        is_paused, start, delivered_end = machine.capacity <= 0, machine.start_offset, machine.end_offset
        oldest_ms = -1
        if start < end:
            with suppress(KafkaError):  # the other figures do not wait for the bucket
                read = partial(_first_record, native, start, committed_only=settings.committed_only)
                offset, oldest_ms = await through_bucket(partial(in_thread, read), wait_s=TIMESTAMP_WAIT_S)
                undelivered = range(max(offset, delivered_end), end)
                count = partial(_skipped, native, undelivered, committed_only=settings.committed_only)
                waiting -= max(0, min(offset, end) - delivered_end)
                if undelivered:
                    waiting -= await through_bucket(partial(in_thread, count), wait_s=TIMESTAMP_WAIT_S)
        led, history = self._partitions.get(key), self._partitions.history(key)
        return ShareDeliveries(
            waiting=waiting,
            acquired=acquired,
            in_backoff=in_backoff,
            awaiting_dead_letter=archiving,
            dead_letter_error="" if led is None else led.dead_letter_error,
            discarded=history.discarded,
            last_discard_age_ms=now_ms() - history.discarded_ms if history.discarded else -1,
            oldest_age_ms=-1 if oldest_ms < 0 else max(0, wall_ms() - oldest_ms),
            is_paused=is_paused,
        )


def _queue_partitions(image: MetadataImage) -> Iterator[ShareKey]:
    for resource, configs in image.configs.items():
        group_id = configs.get(QUEUE_GROUP) if resource.type == ResourceType.TOPIC else None
        if group_id and (topic := image.topic(resource.name)) is not None:
            yield from (ShareKey(group_id, topic.topic_id, index) for index in topic.partitions)


def _skipped(native: Partition, offsets: range, *, committed_only: bool) -> int:
    """Count the markers and aborted records among the first of some offsets, which makes a short queue exact."""
    data, batches = native.read_batches(offsets.start, max_bytes=INLINE_READ_BYTES, committed_only=committed_only)
    return sum(
        max(0, min(last + 1, offsets.stop) - max(first, offsets.start))
        for first, last, position, is_aborted in batches
        if is_aborted or is_control(data, position)
    )


def _first_record(native: Partition, offset: int, *, committed_only: bool) -> tuple[int, int]:
    """Return the offset and timestamp of the first record to deliver from `offset` on. Blocking.

    If there is none nearby, return the offset at which the search ended, and -1.
    """
    for max_bytes in (1, READ_BYTES):
        data, batches = native.read_batches(offset, max_bytes=max_bytes, committed_only=committed_only)
        for _, last_offset, position, is_aborted in batches:
            if not is_aborted and not is_control(data, position):
                records = FetchedRecords("", 0, data[position:], offset, [], ahead_bytes=0).take(1)
                return (records[0].offset, records[0].timestamp_ms) if records else (offset, -1)
            offset = last_offset + 1
    return offset, -1
