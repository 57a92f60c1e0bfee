"""Storage in the schemas topic: replays the topic into `Subjects` and writes changes to it."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Any, Final

import anyio

from ottla.client import Admin, Consumer, NewTopic, Producer, TopicPartition
from ottla.client.lowlevel import discard_cancelled_errors
from ottla.errors import ErrorCode, KafkaError
from ottla.registry.changes import Change, Records
from ottla.registry.errors import RegistryError
from ottla.registry.records import encode_key
from ottla.registry.subjects import Subjects

log = logging.getLogger("ottla.registry")

REPLICATION_FACTOR: Final = 3
NOOP: Final[tuple[bytes, bytes | None]] = (encode_key("NOOP"), None)
"""A barrier record. After reading it back, the registry has read all earlier writes."""


class SchemasTopic:
    """The schemas topic. Only one registry may write to it at a time, because ids are assigned from the local state.

    `change` requires that `run` is running and `ready` is set.
    """

    def __init__(self, servers: str | Mapping[str, str], topic: str, *, timeout_ms: int) -> None:
        self.subjects = Subjects()
        self.ready = anyio.Event()
        self._servers = servers
        self._topic = topic
        self._timeout_ms = timeout_ms
        self._lock = anyio.Lock()
        self._applied = anyio.Event()
        self._next_offset = 0
        self._needs_barrier = True
        """Whether there may be a write with an unknown outcome."""
        self._producer: Producer

    async def run(self) -> None:
        """Create the topic if it is missing, then consume it until cancelled. Raise `KafkaError` on failure."""
        await self._make_topic()
        partition = TopicPartition(self._topic, 0)
        async with (
            Producer(self._servers, client_id="ottla-registry", linger_ms=0) as self._producer,
            Consumer(self._servers, client_id="ottla-registry", auto_offset_reset="earliest") as consumer,
            anyio.create_task_group() as tasks,
        ):
            await consumer.assign([partition])
            tasks.start_soon(self._catch_up)
            while True:
                for record in await consumer.poll(timeout_ms=1000):
                    self.subjects.replay(record.key, record.value)
                    self._next_offset = record.offset + 1
                while self.subjects.warnings:
                    log.warning(self.subjects.warnings.pop(0))
                self._applied.set()
                self._applied = anyio.Event()

    async def _make_topic(self) -> None:
        async with Admin(self._servers) as admin:
            brokers = len((await admin.describe_cluster()).brokers)
            topic = NewTopic(
                name=self._topic,
                partitions=1,
                replication_factor=min(REPLICATION_FACTOR, brokers),
                configs={"cleanup.policy": "compact"},
            )
            try:
                await admin.topics.create([topic])
            except KafkaError as error:
                if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                    raise
            (view,) = await admin.topics.describe([self._topic])
            if len(view.partitions) != 1:
                raise KafkaError(
                    ErrorCode.INVALID_PARTITIONS,
                    f"the schemas topic {self._topic} has {len(view.partitions)} partitions: it must have one",
                )

    async def _catch_up(self) -> None:
        while not self.ready.is_set():
            try:
                async with self._lock:
                    await self._write_barrier()
                self.ready.set()
            except RegistryError as error:
                log.warning("still reading %s: %s", self._topic, error.message)

    async def change(self, decide: Callable[[Subjects], Change]) -> Any:
        """Run `decide` on the up-to-date state, write its records and return its response, or raise `RegistryError`."""
        async with self._lock:
            if self._needs_barrier:
                await self._write_barrier()
            change = decide(self.subjects)
            if change.records:
                await self._write(change.records)
            return change.response

    async def _write_barrier(self) -> None:
        await self._write([NOOP])
        self._needs_barrier = False

    async def _write(self, records: Records) -> None:
        """Write the records and wait until they have been replayed."""
        self._needs_barrier = True
        try:
            with anyio.fail_after(self._timeout_ms / 1000):
                deliveries = [
                    await self._producer.send(self._topic, value, key=key, partition=0) for key, value in records
                ]
                offsets = [(await delivery.wait()).offset for delivery in deliveries]
                while self._next_offset <= offsets[-1]:
                    await self._applied.wait()
        except TimeoutError:
            discard_cancelled_errors(self._producer)  # a later write must not fail with this write's error
            raise RegistryError(50002, f"Write to {self._topic} timed out after {self._timeout_ms} ms") from None
        except KafkaError as error:
            code = 42209 if error.code in (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE) else 50001
            raise RegistryError(code, f"Write to {self._topic} failed: {error}") from error
        self._needs_barrier = False
