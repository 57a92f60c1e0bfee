"""Exchanges: the bindings that all processes share, and the topics that private queues read.

`docs/decisions/celery-transport.md` has the design. Coroutines run on the client thread.
"""

from __future__ import annotations

import json
import math
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

import anyio

from ottla._adapters import RETRY_S, Sender, is_outage, topic_name
from ottla.celery._workers import log
from ottla.client import Consumer, ConsumerRecord, NewTopic, TopicPartition
from ottla.client.lowlevel import Event, Tasks, ensure_service_topic
from ottla.errors import KafkaError

EXCHANGE_TYPES: Final = frozenset({"direct", "fanout", "topic"})
EXCHANGE_TOPIC: Final = {"retention.ms": "600000", "segment.ms": "600000", "max.message.bytes": str(16 << 20)}
RESULTS_TOPIC: Final = EXCHANGE_TOPIC | {"retention.ms": "86400000"}
"""For the default exchange. It has the results of `rpc://`, which Celery keeps for a day."""
BINDINGS_TOPIC: Final = {"cleanup.policy": "compact"}
REPLICAS: Final = 3
IDLE_FETCH_MS: Final = 5_000
BINDINGS_FRESH_S: Final = 1.0
"""How old the bindings may be that route a transient message, such as an event."""


class Binding(NamedTuple):
    """A route from an exchange to a queue. An empty `queue` stands for all private queues of the exchange."""

    exchange: str
    kind: str
    pattern: str
    queue: str

    def matches(self, routing_key: str) -> bool:
        """Apply the rules of AMQP 0-9-1, section 3.1.3."""
        if self.kind != "topic":
            return self.kind == "fanout" or self.pattern == routing_key
        words = routing_key.split(".") if routing_key else []
        ends = {0}  # the numbers of words that the pattern so far can match
        for part in self.pattern.split(".") if self.pattern else []:
            if part == "#":
                ends = set(range(min(ends, default=len(words) + 1), len(words) + 1))
            else:
                ends = {end + 1 for end in ends if end < len(words) and part in ("*", words[end])}
        return len(words) in ends

    @property
    def is_implicit(self) -> bool:
        """Whether this is the binding that Celery gives each queue. It is not stored, so it needs no permission."""
        return self.kind == "direct" and self.exchange == self.pattern == self.queue


def private_route(exchange: str) -> Binding:
    """Return the binding that tells publishers to write an exchange's messages to its topic."""
    return Binding(exchange, "fanout", "", "")


class Tail:
    """Reads a topic of one partition in the background."""

    def __init__(
        self, sender: Sender, topic: str, on_error: Callable[[Exception], None], retries: Callable[[], bool]
    ) -> None:
        """While `retries` returns True, an error such as a missing permission is only logged."""
        self._retries = retries
        self._consumer: Consumer[Any, Any] = Consumer(
            sender.servers,
            auto_offset_reset="earliest",
            allow_auto_create_topics=False,
            fetch_max_wait_ms=IDLE_FETCH_MS,
            **sender.common,
        )
        self._at = TopicPartition(topic, 0)
        self._tasks = Tasks(on_error)
        self._next_offset = 0
        self._advanced = Event()

    async def start(self, on_record: Callable[[ConsumerRecord[Any, Any]], Awaitable[None]], *, at_end: bool) -> None:
        await self._consumer.start()
        try:
            await self._consumer.assign([self._at])
            await (self._consumer.seek_to_end() if at_end else self._consumer.seek_to_beginning())
        except BaseException:
            await self.close()
            raise
        self._next_offset = self._consumer.position(self._at) or 0
        self._tasks.start_soon(self._read, on_record)

    async def _read(self, on_record: Callable[[ConsumerRecord[Any, Any]], Awaitable[None]]) -> None:
        while True:
            try:
                records = await self._consumer.poll(IDLE_FETCH_MS)
            except KafkaError as error:
                if is_outage(error) or not self._retries():
                    raise
                log.error("%s cannot be read, and is tried again in %d s: %s", self._at.topic, RETRY_S, error)
                await anyio.sleep(RETRY_S)
                continue
            for record in records:
                await on_record(record)
            self._next_offset = self._consumer.position(self._at) or 0
            self._advanced.set()

    @property
    def topic_id(self) -> object:
        """It changes when the topic is deleted."""
        topic = self._consumer.network.view.topics.get(self._at.topic)
        return None if topic is None else topic.topic_id

    async def catch_up(self, timeout_s: float) -> None:
        """Return when all that the topic holds now is read. Raises `KafkaError` or `TimeoutError`."""
        with anyio.fail_after(timeout_s):
            end = (await self._consumer.end_offsets())[self._at]
            while self._next_offset < end:
                if self._advanced.is_set:
                    self._advanced = Event()
                await self._advanced.wait()

    async def close(self) -> None:
        with anyio.CancelScope(shield=True):
            await self._tasks.aclose()
            await self._consumer.close()


class Exchanges:
    """The bindings of one cluster and prefix. They are read from a compacted topic, from their first use on."""

    def __init__(self, sender: Sender, prefix: str) -> None:
        self._sender, self._prefix = sender, prefix
        self._topic = f"{prefix}kombu.bindings"
        self._bindings: dict[str, frozenset[Binding]] = {}
        """By exchange. Other threads read the values."""
        self._own: set[Binding] = set()
        """Those that this process has declared. It stores them again if the topic is deleted."""
        self._tail: Tail | None = None
        self._topic_id: object = None
        self._failed = False
        self._lock = anyio.Lock()
        self._read_s = -math.inf
        self._existing: set[str] = set()

    def topic_of(self, exchange: str) -> str:
        """Return the topic from which the private queues of an exchange read."""
        return topic_name(exchange, f"{self._prefix}kombu.exchange.") if exchange else f"{self._prefix}kombu.default"

    async def ensure_topic_of(self, exchange: str) -> str:
        return await self._ensure(self.topic_of(exchange), EXCHANGE_TOPIC if exchange else RESULTS_TOPIC)

    def evict(self, topic: str) -> None:
        """Note that a topic may have been deleted."""
        self._existing.discard(topic)

    async def _ensure(self, topic: str, configs: dict[str, str]) -> str:
        if topic not in self._existing:
            admin = self._sender.admin
            await admin.network.refresh([topic])
            if topic not in admin.network.view.topics:
                new = NewTopic(name=topic, partitions=1, replication_factor=REPLICAS, configs=configs)
                await ensure_service_topic(admin, new)
            self._existing.add(topic)
        return topic

    @property
    def is_fresh(self) -> bool:
        return time.monotonic() < self._read_s + BINDINGS_FRESH_S

    def queues(self, exchange: str, routing_key: str) -> set[str]:
        """Return the queues that match, as of the last `refresh` or later. Any thread may call it."""
        return {one.queue for one in self._bindings.get(exchange, ()) if one.matches(routing_key)}

    async def refresh(self) -> None:
        """Read every binding that has been declared so far."""
        started_s = time.monotonic()
        async with self._lock:
            if (tail := self._tail) is None or self._failed or tail.topic_id != self._topic_id:
                tail = await self._read_again()
        await tail.catch_up(self._sender.timeout_s)
        self._read_s = started_s

    async def _read_again(self) -> Tail:
        await self.close()
        self._existing.clear()
        topic, self._bindings = await self._ensure(self._topic, BINDINGS_TOPIC), {}
        tail = self._tail = Tail(self._sender, topic, self._on_error, retries=lambda: False)
        self._failed = False
        try:
            await tail.start(self._on_record, at_end=False)
            self._topic_id = tail.topic_id
            if self._own:
                await tail.catch_up(self._sender.timeout_s)
                for binding in [one for one in self._own if one not in self._bindings.get(one.exchange, ())]:
                    await self._write(binding, b"")
        except BaseException:
            await self.close()
            raise
        return tail

    def _on_error(self, error: Exception) -> None:
        log.error("%s could not be read: %s", self._topic, error)
        self._failed = True

    async def _on_record(self, record: ConsumerRecord[Any, Any]) -> None:
        try:
            binding = Binding(*map(str, json.loads(record.key or b"")))
        except (TypeError, ValueError, RecursionError):
            log.warning("%s: skipping offset %d, which is not a binding", self._topic, record.offset)
            return
        if record.value is None:
            self._own.discard(binding)
        others = self._bindings.get(binding.exchange, frozenset()) - {binding}
        self._bindings[binding.exchange] = others if record.value is None else others | {binding}

    async def bind(self, binding: Binding) -> None:
        """Store a binding, unless it is stored or implicit."""
        if not binding.is_implicit:
            await self.refresh()
            if binding not in self._bindings.get(binding.exchange, ()):
                await self._write(binding, b"")
            self._own.add(binding)

    async def unbind(self, is_meant: Callable[[Binding], bool]) -> None:
        """Delete the stored bindings for which a function returns True."""
        await self.refresh()
        for binding in [one for bindings in self._bindings.values() for one in bindings if is_meant(one)]:
            self._own.discard(binding)
            await self._write(binding, None)

    async def _write(self, binding: Binding, value: bytes | None) -> None:
        await self._sender.producer.send_and_wait(self._topic, value, key=json.dumps(binding).encode(), partition=0)
        self._read_s = -math.inf

    async def close(self) -> None:
        tail, self._tail = self._tail, None
        if tail is not None:
            await tail.close()
