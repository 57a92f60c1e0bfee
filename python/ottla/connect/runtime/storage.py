"""The worker's config, status and offset storage: its interface, and the three topics of distributed mode.

A change is written first and takes effect when it is read back (`replay`), on the writer as on all other workers.
"""

from __future__ import annotations

import logging
import math
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import replace
from typing import Final

import anyio
import msgspec

from ottla.client import LATEST, Admin, Consumer, NewTopic, Producer, TopicPartition
from ottla.client.lowlevel import (
    SyncWatch,
    discard_cancelled_errors,
    ensure_state_topic,
)
from ottla.connect.runtime.clients import connection_settings, open_admin
from ottla.connect.worker.codec import StorageRecord, TaskId
from ottla.connect.worker.configs import Configs
from ottla.connect.worker.histories import TopicIds, is_end_note
from ottla.connect.worker.offsets import Json, OffsetChanges, SourceOffsets, offset_record
from ottla.connect.worker.statuses import Statuses
from ottla.errors import ErrorCode, KafkaError

log = logging.getLogger("ottla.connect.storage")

WRITE_TIMEOUT_S: Final = 30.0
READ_TIMEOUT_S: Final = 60.0
SYNC_CHECK_INTERVAL_S: Final = 30.0
USER: Final = "Connect"


class ConnectorTopic(msgspec.Struct, frozen=True, kw_only=True):
    """A source's `offsets.storage.topic`. The connector chooses the name, so the worker's login must never use it."""

    name: str
    settings: Mapping[str, str]
    """The settings of the connector's producer, whose login creates, reads and writes the topic."""


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """A source connector whose offsets are read or altered."""

    name: str
    own_topic: ConnectorTopic | None = None
    """Set only in distributed mode. Its offsets take precedence over those in the worker's topic."""
    config: Mapping[str, str] = {}
    """Set only in standalone mode, like `producer_settings`, which may name another cluster than the worker's."""
    producer_settings: Mapping[str, str] = {}


class Storage(ABC):
    """The storage of `configs`, `statuses` and source offsets. Each change sets and replaces the event `changed`.

    The methods for offsets may raise `KafkaError`, `OSError` or `ConnectError`.
    """

    def __init__(self) -> None:
        self.configs, self.statuses = Configs(), Statuses()
        self.changed = anyio.Event()

    def notify(self) -> None:
        self.changed.set()
        self.changed = anyio.Event()

    @abstractmethod
    async def open(self, stack: AsyncExitStack) -> None:
        """Load the existing records, or raise `KafkaError` or `OSError`."""

    @abstractmethod
    async def catch_up(self, *, past_transactions: bool = False) -> None:
        """Wait until this worker has read all earlier records.

        Args:
            past_transactions: Also wait for open transactions to end, because they hide offsets committed after them.

        Raises:
            KafkaError: The end offsets cannot be fetched.
        """

    @abstractmethod
    async def write_configs(self, records: Sequence[StorageRecord]) -> None:
        """Write records and wait until they are replayed. All write methods may raise `KafkaError` or `OSError`."""

    @abstractmethod
    async def write_statuses(self, records: Sequence[StorageRecord]) -> None: ...

    @abstractmethod
    async def offsets_of(self, source: Source) -> list[tuple[Json, Json]]:
        """Return a source's committed offsets, to show them to a user."""

    @abstractmethod
    async def alter(self, source: Source, offsets: OffsetChanges) -> None:
        """Write the offsets that a user has set."""

    @abstractmethod
    async def resume(self, task: TaskId, source: Source, cluster_id: str | None) -> list[tuple[Json, Json]]:
        """Return the offsets at which a task resumes, whose producer writes to this cluster."""

    @abstractmethod
    async def commit(
        self, task: TaskId, offsets: OffsetChanges, own: ConnectorTopic | None, topic_ids: TopicIds
    ) -> None:
        """Write the offsets of a task, which has written to the topics in `topic_ids` since its last commit."""


class KafkaStorage(Storage):
    """The storage of a distributed worker, in Kafka Connect's internal topics and formats."""

    def __init__(
        self,
        producer_settings: Mapping[str, str],
        consumer_settings: Mapping[str, str],
        *,
        configs: NewTopic,
        statuses: NewTopic,
        offsets: NewTopic,
    ) -> None:
        super().__init__()
        self._producer_settings, self._consumer_settings = producer_settings, consumer_settings
        self._topics = configs, statuses, offsets
        self._offsets = SourceOffsets()
        self._replays = {
            configs.name: self.configs.replay,
            statuses.name: self.statuses.replay,
            offsets.name: self._offsets.replay,
        }
        self._next_offsets: dict[TopicPartition, int] = {}
        self._polled = anyio.Event()

    async def open(self, stack: AsyncExitStack) -> None:
        self._admin = await stack.enter_async_context(open_admin(self._consumer_settings))
        self._partitions = [p for topic in self._topics for p in await self._make(self._admin, topic)]
        self._consumer = await stack.enter_async_context(_reader(self._consumer_settings))
        self._producer = await stack.enter_async_context(Producer(self._producer_settings, linger_ms=0))
        # The state in memory is that of one cluster. None of it may be written to another, or be mixed with its state.
        for client in (self._admin, self._consumer, self._producer):
            await client.network.pin_cluster()
        await self._consumer.assign(self._partitions)
        ends = await self._ends()
        while self._is_lagging(ends):
            await self._read_some()

    async def _ends(self, *, read_committed: bool = True) -> Mapping[TopicPartition, int]:
        requested = dict.fromkeys(self._partitions, LATEST)
        found = await self._admin.offsets.list_offsets(requested, read_committed=read_committed)
        return {partition: end.offset for partition, end in found.items()}

    def _is_lagging(self, ends: Mapping[TopicPartition, int]) -> bool:
        return any((self._consumer.position(partition) or 0) < end for partition, end in ends.items())

    async def catch_up(self, *, past_transactions: bool = False) -> None:
        ends = await self._ends(read_committed=not past_transactions)
        while self._is_lagging(ends):
            await self._polled.wait()

    async def follow(self) -> None:
        """Replay new records until cancelled, or until the consumer raises `KafkaError`."""
        syncs, due_s = SyncWatch(self._admin.network, USER), 0.0
        while True:
            if anyio.current_time() >= due_s:
                await syncs.check(self._replays.keys())
                due_s = anyio.current_time() + SYNC_CHECK_INTERVAL_S
            await self._read_some()

    async def fail_when_replaced(self) -> None:
        """Raise `KafkaError` once another cluster has taken the address of this one."""
        reason = await self._admin.network.wait_until_replaced()
        text = f"{reason}, which has this worker's connectors and offsets: start the worker again to use the new one"
        raise KafkaError(ErrorCode.INCONSISTENT_CLUSTER_ID, text)

    async def _read_some(self) -> None:
        records = await self._consumer.poll(timeout_ms=100)
        for record in records:
            if record.key is not None:
                self._replays[record.topic](record.key, record.value)
            self._next_offsets[TopicPartition(record.topic, record.partition)] = record.offset + 1
        self._polled.set()
        self._polled = anyio.Event()
        if records:
            self.notify()

    async def _make(self, admin: Admin, topic: NewTopic) -> list[TopicPartition]:
        """Create a topic if it is missing. An existing one must be compacted, or retention would delete state."""
        count = await ensure_state_topic(admin, topic, "the worker's records", user=USER)
        if topic is self._topics[0] and count != 1:
            text = f"the config topic {topic.name} has {count} partitions: it must have one"
            raise KafkaError(ErrorCode.INVALID_PARTITIONS, text)
        return [TopicPartition(topic.name, partition) for partition in range(count)]

    async def write_configs(self, records: Sequence[StorageRecord]) -> None:
        await self._write(self._topics[0].name, records, partition=0)

    async def write_statuses(self, records: Sequence[StorageRecord]) -> None:
        await self._write(self._topics[1].name, records)

    async def offsets_of(self, source: Source) -> list[tuple[Json, Json]]:
        offsets = await self._read_offsets(source.name, source.own_topic, past_transactions=False)
        return [pair for pair in offsets if not is_end_note(pair[0])]

    async def alter(self, source: Source, offsets: OffsetChanges) -> None:
        # The user has decided where the source continues in the cluster as it is now.
        notes = [(partition, None) for partition, _ in self._offsets.of(source.name) if is_end_note(partition)]
        await self._write_offsets(source.name, [*offsets, *notes], source.own_topic)

    async def resume(self, task: TaskId, source: Source, cluster_id: str | None) -> list[tuple[Json, Json]]:
        return await self._read_offsets(source.name, source.own_topic, past_transactions=True)

    async def commit(
        self, task: TaskId, offsets: OffsetChanges, own: ConnectorTopic | None, topic_ids: TopicIds
    ) -> None:
        await self._write_offsets(task.connector, offsets, own)

    async def _write_offsets(self, connector: str, offsets: OffsetChanges, own: ConnectorTopic | None) -> None:
        """Write offsets to the connector's topic, if it has one, and to the worker's."""
        records = [offset_record(connector, partition, offset) for partition, offset in offsets]
        if own is not None:
            with _using(own, WRITE_TIMEOUT_S):
                async with open_admin(own.settings) as admin:
                    await self._make(admin, replace(self._topics[2], name=own.name))
                async with Producer(connection_settings(own.settings), linger_ms=0) as producer:
                    for key, value in records:
                        await producer.send_and_wait(own.name, value, key=key)
        await self._write(self._topics[2].name, records)

    async def _read_offsets(
        self, connector: str, own: ConnectorTopic | None, *, past_transactions: bool
    ) -> list[tuple[Json, Json]]:
        await self.catch_up(past_transactions=past_transactions)
        found = SourceOffsets()
        for pair in self._offsets.of(connector):
            found.replay(*offset_record(connector, *pair))
        if own is not None:
            with _using(own, math.inf if past_transactions else READ_TIMEOUT_S):
                async with open_admin(own.settings) as admin:
                    requested = dict.fromkeys(await self._make(admin, replace(self._topics[2], name=own.name)), LATEST)
                    ends = await admin.offsets.list_offsets(requested, read_committed=not past_transactions)
                async with _reader(connection_settings(own.settings)) as reader:
                    await reader.assign(requested)
                    while any((reader.position(partition) or 0) < end.offset for partition, end in ends.items()):
                        for record in await reader.poll(100):
                            found.replay(record.key or b"", record.value)
        return found.of(connector)

    async def _write(self, topic: str, records: Sequence[StorageRecord], partition: int | None = None) -> None:
        try:
            with anyio.fail_after(WRITE_TIMEOUT_S):
                sent = [
                    await self._producer.send(topic, record.value, key=record.key, partition=partition)
                    for record in records
                ]
                for delivery in sent:
                    written = await delivery
                    place = TopicPartition(topic, written.partition)
                    while self._next_offsets.get(place, 0) <= written.offset:
                        await self.changed.wait()
        except TimeoutError:
            discard_cancelled_errors(self._producer)  # a later write must not raise this write's error
            text = f"{topic} did not acknowledge a record within {WRITE_TIMEOUT_S:.0f} s"
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, text) from None


def _reader(settings: Mapping[str, str]) -> Consumer:
    """Create a `read_committed` consumer, because exactly-once sources write their offsets in transactions."""
    return Consumer(settings, auto_offset_reset="earliest", isolation_level="read_committed")


@contextmanager
def _using(topic: ConnectorTopic, timeout_s: float) -> Iterator[None]:
    """Limit the time for a connector's topic, because the connector also chooses the brokers."""
    with anyio.move_on_after(timeout_s) as scope:
        yield
    if scope.cancelled_caught:
        text = f"{topic.name} (offsets.storage.topic) did not respond within {timeout_s:.0f} s: check its brokers"
        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, text)
