"""The consumers and the admin requests of one Streams thread.

Except for `poll` and `wake`, the methods run on the client thread: call them through a `Bridge`.
"""

from __future__ import annotations

import asyncio
import logging
import math
import re
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping
from contextlib import AsyncExitStack, suppress
from types import TracebackType
from typing import Any, Final, NamedTuple, TypeVar

import anyio

from ottla._common.position import restores_of
from ottla._common.topic_partition import TopicPartition
from ottla._native import RecordSlice
from ottla.client import (
    EARLIEST,
    LATEST,
    ConfigsClient,
    Consumer,
    NewTopic,
    OffsetAndMetadata,
    OffsetsClient,
    ResourceType,
    TopicsClient,
    TransactionsClient,
)
from ottla.client.lowlevel import Tasks, create_synced, now_ms
from ottla.errors import AuthorizationError, ErrorCode, KafkaError
from ottla.streams.runtime.bridge import Bridge
from ottla.streams.runtime.offset_metadata import changelog_marker
from ottla.streams.runtime.settings import RuntimeSettings

R = TypeVar("R")

RECORDS_MAX: Final = 100_000
"""The maximum number of records that one poll takes from a consumer.

A poll should drain everything that was fetched. The next fetch then covers all partitions, instead of waiting at the
broker for only the idle ones.
"""
_RESTORE_STEP_RECORDS: Final = 256
"""A restore creates this many record objects at a time. More would trigger Python's collector of reference cycles."""
BEST_EFFORT_TIMEOUT_S: Final = 2.0
DELETE_RETENTION_MS: Final = 24 * 60 * 60 * 1000
"""Kafka's default, for an application that may not read a topic's configuration."""

logger = logging.getLogger("ottla.streams")


class Polled(NamedTuple):
    inputs: dict[TopicPartition, list[RecordSlice]]
    changes: dict[TopicPartition, list[RecordSlice]]
    """Changelog records, in short slices for `source_records`."""
    lagging: set[TopicPartition]
    """Input partitions with records that have not been read yet."""
    restored: dict[TopicPartition, int]
    """The restore consumer's position in each changelog."""
    missing: dict[TopicPartition, int]
    """The lag of each changelog, where it is known."""


class Bounds(NamedTuple):
    first: int
    end: int


class Changelog(NamedTuple):
    """A partition that a store restores from."""

    first: int
    end: int
    topic_id: str
    delete_retention_ms: int
    marker: tuple[str, int] = ("", 0)
    """The result of `changelog_marker`."""
    restores: int = 0
    """Changes when the cluster is restored, after which the same offsets hold other records."""
    cluster_id: str = ""


class ThreadClient:
    """An input consumer and a restore consumer, plus requests about offsets, transactions and topics."""

    def __init__(self, settings: RuntimeSettings, client_id: str) -> None:
        self._settings = settings
        self._client_id = client_id
        self._stack = AsyncExitStack()
        self._tasks = Tasks(self.notify)
        self._woken = anyio.Event()
        self._error: Exception | None = None
        self._last_poll_ms = 0
        self._retention_ms: dict[str, int] = {}
        self._paused: set[TopicPartition] = set()

    def _consumer(self, role: str) -> Consumer:
        settings = self._settings
        config: dict[str, object] = {
            "bootstrap.servers": settings.bootstrap_servers,
            "client.id": f"{self._client_id}-{role}",
            "auto.offset.reset": settings.auto_offset_reset if role == "consumer" else "earliest",
            "enable.auto.commit": "false",
            "allow.auto.create.topics": "false",
            "fetch.max.wait.ms": max(settings.poll_ms, 10),
            "request.timeout.ms": settings.request_timeout_ms,
        }
        return Consumer(config | dict(settings.consumer), client_config=settings.client_config)

    async def __aenter__(self) -> ThreadClient:
        self._loop = asyncio.get_running_loop()
        inputs, changes = self._consumer("consumer"), self._consumer("restore-consumer")
        self._inputs = await self._stack.enter_async_context(inputs)
        self._changes = await self._stack.enter_async_context(changes)
        self.network = self._inputs.network
        self._offsets = OffsetsClient(self.network)
        self.topics = TopicsClient(self.network)
        self._transactions = TransactionsClient(self.network)
        self._last_poll_ms = now_ms()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._tasks.aclose()
        await self._stack.aclose()

    # ---- for the group ----

    def start(self, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a coroutine until the client closes. If it fails, the next `poll` raises its error."""
        self._tasks.start_soon(function)

    def idle_ms(self) -> int:
        """The time since the last poll."""
        return now_ms() - self._last_poll_ms

    async def joining(self, join: Callable[[], Awaitable[R]]) -> R:
        """Await `join`, and reset the poll timer before and after it."""
        self._last_poll_ms = now_ms()
        joined = await join()
        self._last_poll_ms = now_ms()
        return joined

    async def best_effort(
        self, function: Callable[..., Awaitable[R]], *arguments: Any, limit_s: float = BEST_EFFORT_TIMEOUT_S
    ) -> R | None:
        """Try an optional request. Returns None if it fails or exceeds the time limit."""
        with suppress(KafkaError), anyio.move_on_after(limit_s):
            return await function(*arguments)
        return None

    def notify(self, error: Exception | None) -> None:
        """Wake a waiting `poll`, which raises the error if there is one."""
        self._error = error or self._error
        self._woken.set()

    def wake(self) -> None:
        """Wake a waiting `poll`, from any thread."""
        self._loop.call_soon_threadsafe(self.notify, None)

    # ---- records ----

    async def assign(self, inputs: Mapping[TopicPartition, int | None], changes: Mapping[TopicPartition, int]) -> None:
        """Read these partitions from these offsets. An offset of None keeps the current position."""
        for consumer, wanted in ((self._inputs, inputs), (self._changes, changes)):
            if set(consumer.assignment()) != set(wanted):
                await consumer.assign(wanted)
            for partition, offset in wanted.items():
                if offset is not None and offset != consumer.position(partition):
                    consumer.seek(partition, offset)
        self._paused &= set(inputs)

    def poll(self, bridge: Bridge, timeout_ms: int, full: set[TopicPartition]) -> Polled:
        """Return as soon as there are records or a notification. `full` are the inputs to pause. Raises KafkaError.

        Call this on the stream thread.
        """
        inputs: list[RecordSlice] = []
        changes: list[RecordSlice] = []
        progress = bridge.call(self._poll, inputs, changes, timeout_ms, full)
        return Polled(_by_partition(inputs), _by_partition(changes), *progress)

    async def _poll(
        self, records: list[RecordSlice], changelog: list[RecordSlice], timeout_ms: int, full: set[TopicPartition]
    ) -> tuple[set[TopicPartition], dict[TopicPartition, int], dict[TopicPartition, int]]:
        """Fill the two lists. Returns the remaining fields of `Polled`."""
        self._last_poll_ms = now_ms()
        inputs, changes = self._inputs, self._changes
        if full != self._paused:
            if resumed := self._paused - full:
                inputs.resume(*resumed)
            if paused := full - self._paused:
                inputs.pause(*paused)
            self._paused = set(full)
        restoring = changes.assignment()
        readers = [(inputs, records), (changes, changelog)] if restoring else [(inputs, records)]
        for consumer, slices in readers:
            await self._take(consumer, slices, 0)
        if not (records or changelog or self._error or self._woken.is_set()) and timeout_ms > 0:
            await self._wait(readers, timeout_ms)
        self._woken = anyio.Event()
        if self._error is not None:
            error, self._error = self._error, None
            raise error.with_traceback(None)
        return (
            {partition for partition in inputs.assignment() if inputs.lag(partition) != 0},
            {partition: position for partition in restoring if (position := changes.position(partition)) is not None},
            {partition: lag for partition in restoring if (lag := changes.lag(partition)) is not None},
        )

    async def _take(self, consumer: Consumer, slices: list[RecordSlice], timeout_ms: int) -> None:
        """Append what the consumer has fetched, one topic per slice. Cancellation loses no records."""
        left, step = RECORDS_MAX, RECORDS_MAX if consumer is self._inputs else _RESTORE_STEP_RECORDS
        while left and (taken := await consumer.poll_raw(0 if slices else timeout_ms, max_records=min(left, step))):
            slices.append(taken)
            left -= len(taken)

    async def _wait(self, readers: list[tuple[Consumer, list[RecordSlice]]], timeout_ms: int) -> None:
        async with anyio.create_task_group() as tasks:

            async def read(consumer: Consumer, slices: list[RecordSlice]) -> None:
                try:
                    await self._take(consumer, slices, timeout_ms)
                except KafkaError as error:
                    self._error = error
                tasks.cancel_scope.cancel()

            for reader in readers:
                tasks.start_soon(read, *reader)
            await self._woken.wait()
            tasks.cancel_scope.cancel()

    def positions(self) -> dict[TopicPartition, OffsetAndMetadata]:
        """For each input partition, the offset after the last polled record, and that record's leader epoch."""
        return self._inputs.positions()

    # ---- offsets ----

    async def changelogs(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, Changelog]:
        """Describe changelog partitions, or raise KafkaError.

        Their ends are high watermarks, since committed records may follow an open transaction.
        """
        bounds = await self.bounds(partitions, stable=False)
        found: dict[TopicPartition, Changelog] = {}
        for topic in await self.topics.describe({partition.topic for partition in partitions}) if partitions else ():
            if topic.name not in self._retention_ms:
                self._retention_ms[topic.name] = await self._delete_retention_ms(topic.name)
            marker = changelog_marker(self.network.view.cluster_id, topic.name, topic.topic_id)
            cluster_id = self.network.view.cluster_id or ""
            for partition, (first, end) in bounds.items():
                if partition.topic == topic.name:
                    restores = restores_of(topic.partitions[partition.partition].leader_epoch)
                    found[partition] = Changelog(
                        first, end, str(topic.topic_id), self._retention_ms[topic.name], marker, restores, cluster_id
                    )
        return found

    async def _delete_retention_ms(self, topic: str) -> int:
        try:
            found = await ConfigsClient(self.network).describe(ResourceType.TOPIC, topic, keys=["delete.retention.ms"])
        except KafkaError as error:
            if error.retriable:
                raise
            found = []
        return next((int(entry.value) for entry in found if entry.value), DELETE_RETENTION_MS)

    async def bounds(
        self, partitions: Collection[TopicPartition], *, stable: bool = True
    ) -> dict[TopicPartition, Bounds]:
        """The first offset of each partition, and the offset after its last readable record. Raises KafkaError."""
        committed = stable and self._settings.consumer.get("isolation.level") != "read_uncommitted"
        first = await self._offsets.list_offsets(dict.fromkeys(partitions, EARLIEST))
        end = await self._offsets.list_offsets(dict.fromkeys(partitions, LATEST), read_committed=committed)
        return {partition: Bounds(first[partition].offset, end[partition].offset) for partition in partitions}

    async def committed(
        self, partitions: Collection[TopicPartition], stable: bool = True
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        """The group's committed offsets. `stable` waits for pending transactional commits. Raises KafkaError."""
        return (
            await self._offsets.committed(self._settings.application_id, partitions, require_stable=stable)
            if partitions
            else {}
        )

    async def state_without_offsets(self, changelogs: Collection[TopicPartition]) -> str | None:
        """If the group has no offsets at all, a changelog with committed records, if any. Raises KafkaError."""
        group = self._settings.application_id
        if not changelogs or await self._offsets.committed(group, None, require_stable=False):
            return None
        ends = {p: found for p, found in (await self.bounds(changelogs)).items() if found.end}
        written = next((p.topic for p, found in ends.items() if found.first), None)
        if ends and written is None:
            async with self._consumer("restore-consumer") as consumer:  # the records may all be aborted
                await consumer.assign(ends)
                while written is None and any((consumer.position(p) or 0) < found.end for p, found in ends.items()):
                    written = next((record.topic for record in await consumer.poll(100, max_records=1)), None)
        # Another instance may have made the application's first commit since.
        return None if written is None or await self._offsets.committed(group, None) else written

    async def commit(
        self, offsets: Mapping[TopicPartition, OffsetAndMetadata], identity: tuple[int, str, str | None]
    ) -> None:
        """Commit offsets for the group, or raise KafkaError."""
        generation_id, member_id, group_instance_id = identity

        async def once() -> None:
            await self._offsets.commit(
                self._settings.application_id,
                offsets,
                generation_id=generation_id,
                member_id=member_id,
                group_instance_id=group_instance_id,
            )

        await self.network.retrying(once)

    async def fence(self, departed: Callable[[list[str]], Awaitable[list[str]]]) -> None:
        """Abort the transactions of departed instances, instead of waiting for them to time out.

        `departed` selects, from a list of transactional ids, those whose instances have left the group.
        """
        done = anyio.Event()

        async def keep_trying() -> None:
            try:
                await self.network.retrying(lambda: self._fence(departed))
            except KafkaError as error:
                logger.warning("%s cannot fence, and waits for transactions to time out: %s", self._client_id, error)
            done.set()

        # Listing transactions needs every broker. If one is down, continue in the background.
        self._tasks.start_soon(keep_trying)
        await self.best_effort(done.wait)

    async def _fence(self, departed: Callable[[list[str]], Awaitable[list[str]]]) -> None:
        # Match the whole transactional id, because another application's id may begin with "<this application's id>-".
        own = re.compile(re.escape(self._settings.application_id) + r"-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}-\d+")
        ongoing = await self._transactions.list_transactions(states=["Ongoing"])
        if found := [each.transactional_id for each in ongoing if own.fullmatch(each.transactional_id)]:
            for transactional_id in await departed(found):
                await self._transactions.fence(transactional_id)

    # ---- topics ----

    async def partition_counts(self, inputs: Collection[str] = ()) -> dict[str, int]:
        """The partition count of every topic. Raises KafkaError, also if an ACL hides one of `inputs`."""
        counts = {topic.name: len(topic.partitions) for topic in await self.topics.list_topics()}
        if missing := sorted(set(inputs) - counts.keys()):
            await self.network.refresh(missing)
            for error in map(self.network.view.error_of, missing):
                if isinstance(error, AuthorizationError):
                    raise error
        return counts

    async def find_topic(self, topic: str) -> int:
        """The partition count of a topic, which is auto-created if the broker allows it. Raises KafkaError."""
        try:
            timeout_ms = self._settings.request_timeout_ms
            await self.network.refresh_until_known([topic], auto_create=True, timeout_ms=timeout_ms)
        except AuthorizationError as error:  # the network is a consumer's, so its message names Read
            raise AuthorizationError(error.code, self.network.denial_of_topic(topic, "WRITE")) from None
        if not (count := self.network.view.partition_count(topic)):
            raise self.network.view.error_of(topic)
        return count

    async def create_topic(self, topic: NewTopic) -> None:
        """Create a topic, unless another instance already has. Raises KafkaError.

        It is synced, because the committed offsets claim that it has the results of the earlier input.
        """
        try:
            await create_synced(self.topics.create, topic, f"the application {self._settings.application_id}")
        except KafkaError as error:
            if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                raise
        await self.network.refresh_until_known(
            [topic.name], auto_create=False, timeout_ms=self._settings.request_timeout_ms
        )

    async def delete_before(self, times: Mapping[TopicPartition, int]) -> None:
        """Delete the first records of partitions, up to one with this timestamp or a later one. Raises KafkaError."""
        found = await self._offsets.list_offsets(times, read_committed=True)
        if offsets := {partition: each.offset for partition, each in found.items() if each.offset > 0}:
            await self.topics.delete_records(offsets)

    async def extend_retention(self, topic: str, configs: Mapping[str, str]) -> None:
        """Make an existing changelog keep its records as long as `configs` require. Raises retriable errors only."""
        wanted = {key: configs[key] for key in ("retention.ms", "min.compaction.lag.ms") if key in configs}
        if not wanted:
            return
        client = ConfigsClient(self.network)
        try:
            found = await client.describe(ResourceType.TOPIC, topic, keys=wanted)
            if short := {e.name: wanted[e.name] for e in found if _duration(e.value) < _duration(wanted[e.name])}:
                await client.alter(ResourceType.TOPIC, topic, short)
                level = logging.INFO if short == {"retention.ms": "-1"} else logging.WARNING
                logger.log(level, "%s kept records for less time than its store, and now has %s", topic, short)
        except KafkaError as error:
            if error.retriable:
                raise
            logger.warning("cannot ensure that %s has at least %s, which a restore needs: %s", topic, wanted, error)


def _duration(text: str | None) -> float:
    """The value of a retention setting, in which -1 means no limit."""
    return math.inf if text is None or int(text) < 0 else int(text)


def _by_partition(slices: list[RecordSlice]) -> dict[TopicPartition, list[RecordSlice]]:
    found: dict[TopicPartition, list[RecordSlice]] = {}
    for each in slices:
        for partition, part in each.by_partition():
            found.setdefault(TopicPartition(each.topic, partition), []).append(part)
    return found
