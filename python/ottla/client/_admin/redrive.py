"""Moving a queue's dead letters back into the queue.

Each transaction writes jobs and commits its position in the dead-letter topic for the group `NAME.redrive`. The letters
before that position are then deleted, because the group's offsets expire. The offset's metadata lists the later letters
that were moved singly, with the leader epoch of that time: after a loss, other letters may have their offsets.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from ottla._common.dead_letters import origin_of
from ottla._common.position import Position
from ottla._common.queues import dead_letter_topic, redrive_group
from ottla._common.topic_partition import TopicPartition
from ottla.client._admin.offsets import EARLIEST, LATEST
from ottla.client._network.peek import EXPANDED_BYTES_MAX, fetch, records_of
from ottla.client._network.positions import check_positions
from ottla.client._network.thread import log
from ottla.client._producer.dead_letters import letter_bytes
from ottla.client._records import OffsetAndMetadata, ProducerRecord, known_timestamp
from ottla.client._tracing import continuing
from ottla.errors import AuthorizationError, ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import ConsumerRecord
    from ottla.client._admin.parts import AdminParts
    from ottla.client._base import Client
    from ottla.client._network.network import Network
    from ottla.client._producer.producer import Producer

LISTED_BYTES_MAX: Final = 16 << 20
BATCH_BYTES: Final = 16 << 10
"""A worker that takes one job of a compressed batch receives the whole batch."""
OVERHEAD_BYTES: Final = 100
"""What a job adds to a queue at most besides its key, value and headers, if it has a batch to itself."""
EPOCH_PREFIX: Final = "epoch="
FULL: Final = "the queue is full, so redrive again when its workers have caught up"


@dataclass(frozen=True, slots=True, kw_only=True)
class Redriven:
    """The result of `admin.queues.redrive`.

    Attributes:
        moved: The number of dead letters that are jobs again.
        kept: By reason, the number of dead letters that could not be moved. They remain dead letters.
    """

    moved: int
    kept: Mapping[str, int]


class DeadRange(NamedTuple):
    """The letters of a partition that have not been moved: those from `start` to before `end`, except `moved`."""

    start: int
    end: int
    moved: frozenset[int]
    leader_epoch: int = -1

    @property
    def size(self) -> int:
        return self.end - self.start - len(self.moved)

    def position(self, offset: int) -> OffsetAndMetadata:
        """Return what to commit after the letters before `offset` have been moved."""
        while offset in self.moved:
            offset += 1
        listed = [str(at) for at in sorted(self.moved) if at > offset]
        if listed:
            listed.append(f"{EPOCH_PREFIX}{self.leader_epoch}")
        return OffsetAndMetadata(offset, metadata=",".join(listed))


async def dead_ranges(admin: AdminParts, queue: str, *, is_moving: bool = False) -> dict[TopicPartition, DeadRange]:
    """Return the dead letters of a queue. Raises `KafkaError`."""
    (view,) = await admin.topics.describe([dead_letter_topic(queue)])
    partitions = [TopicPartition(view.name, index) for index in view.partitions]
    starts = await admin.offsets.list_offsets(dict.fromkeys(partitions, EARLIEST))
    ends = await admin.offsets.list_offsets(dict.fromkeys(partitions, LATEST))
    committed = {}
    if any(starts[at].offset < ends[at].offset for at in partitions):
        try:
            committed = await admin.offsets.committed(redrive_group(queue), partitions, require_stable=is_moving)
        except AuthorizationError:  # a count can do without: moved letters are normally deleted
            if is_moving:
                raise
    found = {}
    for at in partitions:
        start, end, position = starts[at].offset, ends[at].offset, committed.get(at)
        moved: frozenset[int] = frozenset()
        if position is not None and position.offset <= end:  # a higher one is from before a restore or a truncation
            start = max(start, position.offset)
            listed = await _moved_singly(admin.network, at, position.metadata)
            moved = frozenset(offset for offset in listed if start <= offset < end)
        found[at] = DeadRange(start, end, moved, ends[at].leader_epoch)
    return found


async def _moved_singly(network: Network, at: TopicPartition, metadata: str) -> list[int]:
    """Return the offsets that a commit lists, without those that the log has lost since."""
    words = [word for word in metadata.split(",") if word.isascii()]
    offsets = [int(word) for word in words if word.isdigit()]
    epoch = words[-1].removeprefix(EPOCH_PREFIX) if offsets and words[-1].startswith(EPOCH_PREFIX) else ""
    if epoch.isdigit() and (lost := await check_positions(network, {at: Position(max(offsets) + 1, int(epoch))})):
        return [offset for offset in offsets if offset < lost[at].shared_offset]
    return offsets


async def latest_letters(admin: AdminParts, queue: str, max_records: int) -> list[ConsumerRecord]:
    """See `QueuesClient.dead_letters`."""
    found: list[ConsumerRecord] = []
    left_bytes = LISTED_BYTES_MAX
    for at, letters in (await dead_ranges(admin, queue)).items():
        offset = max(letters.start, letters.end - max_records - len(letters.moved))
        while offset < letters.end and left_bytes > 0:
            records, offset = await _read(admin.network, at, offset)
            found += [record for record in records if record.offset not in letters.moved]
            left_bytes -= sum(letter_bytes(record.raw_key, record.raw_value, record.headers) for record in records)
    return sorted(found, key=lambda record: record.timestamp_ms)[-max_records:]


async def _read(network: Network, at: TopicPartition, offset: int) -> tuple[list[ConsumerRecord], int]:
    """Return some records from an offset on, and the offset after them."""

    async def once() -> tuple[list[ConsumerRecord], int]:
        try:
            data = await fetch(network, at, offset, bytes_max=EXPANDED_BYTES_MAX, read_committed=True)
        except KafkaError:
            await network.refresh([at.topic])
            raise
        records, end = records_of(at, offset, data)
        if end <= offset:
            raise KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, f"an open transaction holds back {at} at offset {offset}")
        return records, end

    return await network.retrying(once)


async def redrive(
    admin: AdminParts,
    client: Client,
    queue: str,
    only: tuple[int, int] | None,
    free_bytes: Callable[[], Awaitable[float]],
) -> Redriven:
    """See `QueuesClient.redrive`. The producers get the brokers and credentials of `client`."""
    from ottla.client._consumer.decoding import dead_letter_producer

    settings = {"transactional.id": redrive_group(queue), "batch.size": str(BATCH_BYTES), "linger.ms": "5"}
    async with dead_letter_producer(client, settings) as producer, dead_letter_producer(client) as keeper:
        await producer.init_transactions()  # this ends the transaction of an earlier redrive, and fences it
        mover = _Mover(admin, queue, producer, keeper)
        ranges = await dead_ranges(admin, queue, is_moving=True)
        if only is None:
            for at, letters in ranges.items():
                await mover.move_all(at, letters, free_bytes)
        else:
            at, offset = TopicPartition(dead_letter_topic(queue), only[0]), only[1]
            if at not in ranges or offset not in range(ranges[at].start, ranges[at].end) or offset in ranges[at].moved:
                text = f"{at} has no dead letter at offset {offset}, or it was already sent again"
                raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, text)
            await mover.move_one(at, ranges[at], offset)
    return Redriven(moved=mover.moved, kept=dict(mover.kept))


class _Mover:
    def __init__(self, admin: AdminParts, queue: str, producer: Producer, keeper: Producer) -> None:
        self._admin, self._queue, self._producer, self._keeper = admin, queue, producer, keeper
        self._may_delete = True
        self.moved = 0
        self.kept: Counter[str] = Counter()

    async def move_all(
        self, at: TopicPartition, letters: DeadRange, free_bytes: Callable[[], Awaitable[float]]
    ) -> None:
        offset = letters.start
        try:
            while offset < letters.end and (left_bytes := await free_bytes()) > 0:
                offset = await self._move_some(at, letters, offset, left_bytes)
        except KafkaError as error:
            if error.code is not ErrorCode.POLICY_VIOLATION:  # other producers have filled the queue meanwhile
                raise
        if left := letters.end - offset - sum(each >= offset for each in letters.moved):
            self.kept[FULL] += left
        if letters.start == letters.end > 0:
            await self._delete(at, letters.start)  # an earlier redrive may have been interrupted before this

    async def _move_some(self, at: TopicPartition, letters: DeadRange, offset: int, left_bytes: float) -> int:
        """Move letters in one transaction, and return the next offset.

        Only jobs that fit are sent, because the copies of a rejected transaction would fill the queue. A queue that
        is not full accepts a single job of any size.
        """
        records, offset = await _read(self._admin.network, at, offset)
        jobs: list[ProducerRecord] = []
        for record in records:
            if record.offset >= letters.end or record.offset in letters.moved:
                continue
            key, value = record.raw_key, record.raw_value
            left_bytes -= letter_bytes(key, value, record.headers) + OVERHEAD_BYTES
            if jobs and left_bytes < 0:
                offset = record.offset
                break
            if (job := self._job(record)) is not None:
                jobs.append(job)
            else:  # outside the transaction, whose marker would count as a dead letter
                time_ms = known_timestamp(record.timestamp_ms)
                with continuing(record.headers):
                    await self._keeper.send(at.topic, value, key=key, headers=record.headers, timestamp_ms=time_ms)
        await self._keeper.flush()
        position = letters.position(min(offset, letters.end))
        await self._commit(jobs, at, position)
        return position.offset

    async def move_one(self, at: TopicPartition, letters: DeadRange, offset: int) -> None:
        records, _ = await _read(self._admin.network, at, offset)
        if records and records[0].offset == offset and (job := self._job(records[0])) is not None:
            await self._commit([job], at, letters._replace(moved=letters.moved | {offset}).position(letters.start))

    def _job(self, letter: ConsumerRecord) -> ProducerRecord | None:
        """Restore a job, or count why it cannot be. It never goes to another topic, whatever the headers say."""
        origin = origin_of(letter.headers)
        if origin is None or origin.topic != self._queue:
            self.kept[f"they are not from {self._queue}"] += 1
            return None
        if origin.headers is None:
            self.kept["they have no copy of the job"] += 1
            return None
        view = self._admin.network.view.topics.get(self._queue)
        partition = origin.partition if view is not None and origin.partition in view.partitions else None
        return ProducerRecord(letter.raw_value, key=letter.raw_key, headers=origin.headers, partition=partition)

    async def _commit(self, jobs: list[ProducerRecord], at: TopicPartition, position: OffsetAndMetadata) -> None:
        producer = self._producer
        await producer.begin_transaction()
        try:
            await producer.send_many(jobs, topic=self._queue)
            await producer.commit_transaction(redrive_group(self._queue), {at: position})
        except KafkaError as error:
            await producer.abort_transaction()
            text = f"{str(error).rstrip('.')}. {self.moved} dead letters were moved, and the next redrive continues"
            raise KafkaError(error.code, text) from error
        self.moved += len(jobs)
        await self._delete(at, position.offset)

    async def _delete(self, at: TopicPartition, offset: int) -> None:
        try:
            if self._may_delete:
                await self._admin.network.retrying(partial(self._admin.topics.delete_records, {at: offset}))
        except KafkaError as error:
            self._may_delete = False
            text = "the moved letters stay in %s, and are moved again after the offsets of the group %s expire: %s"
            log.warning(text, at.topic, redrive_group(self._queue), error)
