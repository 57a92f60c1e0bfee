"""Storage in the schemas topic: replays the topic into `Subjects`, and writes changes to it as the only writer.

Several registries may share a topic. The one that takes over fences the previous writer through their common
transactional id (KIP-98), and then announces itself in the topic. After it has read its announcement back, it has read
every committed change, so it cannot assign an id twice.
"""

from __future__ import annotations

import contextlib
import logging
import uuid
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

import msgspec
import trio

from ottla._common.issued_ids import encode_issued_ids
from ottla._common.lost_offsets import ACCEPT_LOST_OFFSETS, accepted_offsets
from ottla.client import Admin, ConfigsClient, Consumer, NewTopic, Producer, ResourceType, TopicPartition
from ottla.client.lowlevel import SyncWatch, ensure_state_topic
from ottla.errors import ErrorCode, FencedError, KafkaError
from ottla.registry.bounded import run_bounded
from ottla.registry.changes import Change, Records, skip_ids
from ottla.registry.errors import RegistryError
from ottla.registry.records import NOOP, encode_key
from ottla.registry.subjects import Defaults, Subjects

log = logging.getLogger("ottla.registry")

REPLICATION_FACTOR: Final = 3
POLL_TIMEOUT_MS: Final = 1000
USER: Final = "the schema registry"
WRITER_KEY: Final = encode_key(NOOP, "ottla.writer")
"""The key of a writer's announcement. Other registries ignore records of this type."""
RESERVATION_KEY: Final = encode_issued_ids(0)[0]
"""The key of the record that reserves ids in all contexts."""
_UNREADABLE: Final = (ErrorCode.CORRUPT_MESSAGE, ErrorCode.KAFKA_STORAGE_ERROR)


class Writer(msgspec.Struct, frozen=True, kw_only=True):
    """The announcement of the registry that may write."""

    id: str
    """Random, and new for each process."""
    url: str
    cluster_id: str | None = None
    """A migration copies the announcement of the source's writer, which must not get the target's requests."""


class NotWriterError(Exception):
    """This registry is not the writer, or it was fenced. Nothing was written."""


class SchemasTopic:
    """The schemas topic. The other methods require that `run` is running and `ready` is set.

    Attributes:
        own: This registry, as it announces itself. The server sets the URL.
        writer: The latest announcement, if there is one.
    """

    def __init__(self, servers: str | Mapping[str, str], topic: str, defaults: Defaults, *, timeout_ms: int) -> None:
        self.subjects = Subjects(defaults)
        self.ready = trio.Event()
        self.own = Writer(id=uuid.uuid4().hex, url="")
        self.writer: Writer | None = None
        self.timeout_s = timeout_ms / 1000
        self._servers = servers
        self._topic = topic
        self._partition = TopicPartition(topic, 0)
        self._lock = trio.Lock()
        self._applied = trio.Event()
        self._next_offset = 0
        self._reserved_offset = 0
        """The offset of the latest reservation for all contexts. It covers the ids of all records before it."""
        self._loss: str | None = None
        """The reason for rejecting all changes, once the topic has been replaced."""
        self._producer: Producer | None = None
        self._release = trio.Event()
        """Closes the producer."""
        self._consumer: Consumer
        self._syncs: SyncWatch
        self._nursery: trio.Nursery

    @property
    def is_writer(self) -> bool:
        return self._producer is not None and self.writer == self.own

    async def run(self) -> None:
        """Create the topic if it is missing, then consume it until cancelled. Raise `KafkaError` on failure."""
        await self._make_topic()
        async with trio.open_nursery() as self._nursery:
            while True:
                async with Consumer(
                    self._servers,
                    client_id="ottla-registry",
                    auto_offset_reset="earliest",
                    isolation_level="read_committed",
                    allow_auto_create_topics=False,
                ) as self._consumer:
                    event = await self._consume()
                    if self.subjects != Subjects():
                        await self._serve_from_memory(event)
                # Nothing is lost. `ottla migrate` replaces an unused topic with the copy of another cluster's.
                log.info("the unused topic %s was %s, and is read again", self._topic, event)
                self.writer, self._producer, self._next_offset = None, None, 0
                self._reserved_offset = 0
                self._release.set()

    async def _consume(self) -> str:
        """Replay the topic until another one has replaced it, and return what has happened."""
        consumer = self._consumer
        await consumer.assign([self._partition])
        end = (await consumer.end_offsets())[self._partition]
        topic_id = consumer.network.view.topic_id(self._topic)
        self._syncs = SyncWatch(consumer.network, USER)
        await self._syncs.check([self._topic])
        self.own = msgspec.structs.replace(self.own, cluster_id=consumer.network.view.cluster_id)
        reported_offset = None
        while True:
            # The consumer fetches ahead. An error is that of the position only if no record follows it here.
            error = consumer.current_error
            records = await consumer.poll(timeout_ms=POLL_TIMEOUT_MS if self.ready.is_set() else 10)
            if topic_id is not None and consumer.network.view.topic_id(self._topic) not in (None, topic_id):
                return "deleted and created again"
            position = records[0].offset if records else consumer.position(self._partition)
            if position is not None and position < self._next_offset:
                return "truncated or restored"
            if not records and error is not None and error.code in _UNREADABLE and position != reported_offset:
                reported_offset = position
                text = "the registry waits, because offset %s cannot be read (%s): `ottla why topic %s` shows the cause"
                log.error(text, position, error, self._topic)
            for record in records:
                self._replay(record.key, record.value)
                self._next_offset = record.offset + 1
                if record.key == RESERVATION_KEY:
                    self._reserved_offset = record.offset
            self._applied.set()
            self._applied = trio.Event()
            if (consumer.position(self._partition) or 0) >= end:
                self.ready.set()

    async def _serve_from_memory(self, event: str) -> None:
        """Stop replaying a topic that has replaced the original one: its ids may stand for other schemas."""
        self._loss = (
            f"The topic {self._topic} was {event}, so this registry may hold the only copy of its "
            "schemas and accepts no changes. Save GET /schemas?deleted=true before you restart it"
        )
        if not self.ready.is_set():
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, f"the schemas topic {self._topic} was replaced during startup")
        log.error(self._loss)
        self._applied.set()
        await trio.sleep_forever()

    def _check_topic(self) -> None:
        if self._loss is not None:
            raise RegistryError(50001, self._loss)

    def _replay(self, key: bytes | None, value: bytes | None) -> None:
        if key == WRITER_KEY:
            self.writer = None
            with contextlib.suppress(msgspec.DecodeError):
                writer = msgspec.json.decode(value or b"", type=Writer)
                self.writer = writer if writer.cluster_id in (None, self.own.cluster_id) else None
        self.subjects.replay(key, value)
        while self.subjects.warnings:
            log.warning(self.subjects.warnings.pop(0))

    async def _make_topic(self) -> None:
        async with Admin(self._servers) as admin:
            topic = NewTopic(name=self._topic, partitions=1, replication_factor=REPLICATION_FACTOR)
            if (count := await ensure_state_topic(admin, topic, "the registry's schemas", user=USER)) != 1:
                text = f"the schemas topic {self._topic} has {count} partitions: it must have one"
                raise KafkaError(ErrorCode.INVALID_PARTITIONS, text)

    async def catch_up(self) -> None:
        """Wait until the changes that another writer has acknowledged are replayed. Raise `RegistryError`."""
        with self._errors("Reading"):
            end = (await self._consumer.end_offsets())[self._partition]
            while (self._consumer.position(self._partition) or 0) < end:
                self._check_topic()
                await self._applied.wait()

    async def take_over(self, previous: Writer | None) -> None:
        """Become the writer, unless `previous` was replaced meanwhile. Raise `NotWriterError` or `RegistryError`."""
        async with self._lock:
            self._check_topic()
            if self.is_writer or self.writer != previous:
                return
            self._release.set()
            self._release = trio.Event()
            self._producer = await self._nursery.start(self._hold_producer, self._release)
            await self._write([(WRITER_KEY, msgspec.json.encode(self.own))])
            await self._skip_lost_ids()
            log.info("this registry is now the writer of %s", self._topic)

    async def _skip_lost_ids(self) -> None:
        """Reserve one id for each offset whose loss was accepted since the last reservation, or stop being the writer.

        Lost offsets before the record with the highest id count too. That record may be a later copy, such as a soft
        deletion, whose original was compacted away.
        """
        with self._resigning_on_error(), self._errors("Reading the settings of"):
            accepted = await self._accepted_losses()
        count = sum(
            len(range(max(lost.start, self._reserved_offset), min(lost.stop, self._next_offset))) for lost in accepted
        )
        if count:
            await self._write(skip_ids(self.subjects, count))
            text = "%s has lost up to %d records (%s). As many ids are skipped, because those records may have had them"
            log.warning(text, self._topic, count, ACCEPT_LOST_OFFSETS)

    async def _accepted_losses(self) -> list[range]:
        configs = ConfigsClient(self._consumer.network)
        try:
            entries = await configs.describe(ResourceType.TOPIC, self._topic, keys=ACCEPT_LOST_OFFSETS)
        except KafkaError as error:
            if error.retriable:
                raise
            log.info("%s of %s is not checked: %s", ACCEPT_LOST_OFFSETS, self._topic, error)
            return []
        return accepted_offsets({entry.name: entry.value or "" for entry in entries}, self._partition.partition)

    async def _hold_producer(self, release: trio.Event, *, task_status: trio.TaskStatus[Producer]) -> None:
        producer: Producer = Producer(
            self._servers,
            client_id="ottla-registry",
            linger_ms=0,
            transactional_id=f"ottla-registry-{self._topic}",
            transaction_timeout_ms=int(self.timeout_s * 1000),
        )
        with trio.CancelScope() as scope:
            async with producer:
                task_status.started(producer)
                await release.wait()
                scope.cancel()  # do not flush: the outcome of the last write was already reported
                await trio.lowlevel.checkpoint()

    async def change(self, decide: Callable[[Subjects], Change]) -> Any:
        """Run `decide`, write its records in one transaction, and return its response.

        Raises:
            NotWriterError: Call `take_over`, or forward the request to the writer.
            RegistryError: The change was rejected, or the write failed.
        """
        async with self._lock:
            self._check_topic()
            if not self.is_writer:
                raise NotWriterError
            change = await run_bounded(partial(decide, self.subjects))
            if change.records:
                if not self.is_writer:
                    raise NotWriterError
                await self._write(change.records)
            return change.response

    async def _write(self, records: Records) -> None:
        """Write the records and wait until they have been replayed."""
        producer, first_offset = self._producer, self._next_offset
        assert producer is not None
        with self._resigning_on_error(), self._errors("Writing to"):
            await self._syncs.check([self._topic])
            await producer.begin_transaction()
            deliveries = [await producer.send(self._topic, value, key=key, partition=0) for key, value in records]
            offsets = [(await delivery.wait()).offset for delivery in deliveries]
            await producer.commit_transaction()
            # An offset below the position is one of another topic with this name, which `run` will notice.
            while self._next_offset <= offsets[-1] or offsets[0] < first_offset:
                self._check_topic()
                await self._applied.wait()

    @contextlib.contextmanager
    def _resigning_on_error(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            # A write's outcome may be unknown. Its transaction is completed or aborted when the next writer starts.
            self._producer = None
            self._release.set()
            raise

    @contextlib.contextmanager
    def _errors(self, action: str) -> Iterator[None]:
        try:
            with trio.fail_after(self.timeout_s):
                yield
        except trio.TooSlowError:
            raise RegistryError(50002, f"{action} {self._topic} timed out after {self.timeout_s:g} s") from None
        except KafkaError as error:
            # The coordinator expires a transactional id that was idle for a week.
            if isinstance(error, FencedError) or error.code is ErrorCode.INVALID_PRODUCER_ID_MAPPING:
                raise NotWriterError from error
            code = 42209 if error.code in (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE) else 50001
            raise RegistryError(code, f"{action} {self._topic} failed: {error}") from error
