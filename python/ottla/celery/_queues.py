"""The two sources of a channel's messages: a queue of the brokers, and a private queue in this process.

Coroutines run on the client thread. Other methods may be called from any thread.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

import anyio

from ottla._adapters import NO_LIMIT_MS, RETRY_S, Sender, is_outage, rest_ms
from ottla.celery._exchanges import Binding, Exchanges, Tail, private_route
from ottla.celery._messages import Received, envelope_of
from ottla.celery._workers import log
from ottla.client import ConsumerRecord, ShareConsumer
from ottla.client.lowlevel import Event, Tasks, continuing
from ottla.errors import KafkaError

FETCH_MS: Final = 500
"""The longest fetch, for which closing a channel waits."""
GATHER_S: Final = 0.005
"""How long the next fetch waits so that it acquires several tasks: for half of the prefetch limit to become free, or
for more tasks if they arrive in quick succession."""
HAND_BACK_S: Final = 10.0
JOIN_S: Final = 5.0
PRIVATE_MESSAGES_MAX: Final = 1_000
"""With this many unconsumed messages, a private queue stops reading."""


class Inbox:
    """Messages that have arrived, and that the application has not received yet."""

    def __init__(self, notify: Callable[[], None]) -> None:
        self.ready: deque[Received] = deque()
        self.notify = notify
        """Called when `ready` has grown, or `error` is set."""
        self.error: Exception | None = None
        self._wakeup = Event()

    def _on_error(self, error: Exception) -> None:
        self.error = error
        self.notify()

    def take(self) -> Received | None:
        """Remove the next message that has not expired."""
        while self.ready:
            try:
                one = self.ready.popleft()
            except IndexError:
                break
            if not self._is_expired(one):
                return one
            self.accept(one)
            self._wakeup.set()
        return None

    def _is_expired(self, one: Received) -> bool:
        return one.envelope.is_expired

    def accept(self, one: Received) -> None:
        """Complete a message."""

    def reject(self, one: Received) -> None:
        """Reject a message permanently."""

    def fail(self, one: Received) -> None:
        """End a message's attempt as failed. A private queue has no further ones."""

    def is_redelivered(self, one: Received) -> bool:
        return one.envelope.redelivered


class SharedQueue(Inbox):
    """One channel's member of a queue's share group. It acquires only what the channel has capacity for."""

    def __init__(self, sender: Sender, topic: str, notify: Callable[[], None], retries: Callable[[], bool]) -> None:
        """While `retries` returns True, an error such as a missing permission is only logged."""
        super().__init__(notify)
        self._sender, self._topic, self._retries = sender, topic, retries
        self._is_startup = not retries()
        """Whether this is a queue with which a worker starts, and no fetch has succeeded. Its errors are raised."""
        self._consumer: ShareConsumer[Any, Any] = ShareConsumer(
            sender.servers, group_id=topic, max_poll_interval_ms=NO_LIMIT_MS, **sender.common
        )
        self._tasks = Tasks(self._on_error)
        self._capacity: Callable[[], tuple[int, int]] | None = None
        self._wake_at = 0
        """The free capacity for which the fetching task waits."""
        self._closing, self._stopped = Event(), Event()

    async def start(self) -> None:
        """Join the group. A caller that then waits briefly for a message expects those that are in the queue."""
        await self._sender.ensure(self._topic)
        await self._consumer.start()
        await self._consumer.subscribe(self._topic)
        self._tasks.start_soon(self._keep_fetching)
        with anyio.move_on_after(JOIN_S):
            while not self._consumer.assignment():  # noqa: ASYNC110
                await anyio.sleep(0.01)

    def resume(self, capacity: Callable[[], tuple[int, int]]) -> None:
        """Fetch messages. `capacity` returns how many more the channel can take, and its limit."""
        self._capacity = capacity
        self._wakeup.set()

    def pause(self) -> None:
        """Stop fetching, and hand back the messages that the application has not received."""
        self._capacity = None
        self._wakeup.set()

    def on_capacity(self, free: int) -> None:
        if free >= self._wake_at:
            self._wakeup.set()

    async def _keep_fetching(self) -> None:
        try:
            while not self._closing.is_set:
                if (capacity := self._capacity) is None:
                    self._wakeup = Event()
                    await self._hand_back(_emptied(self.ready))
                    if self._capacity is None and not self._closing.is_set:
                        await self._wakeup.wait()
                elif count := await self._wait_for(capacity):
                    began_s = time.monotonic()
                    await self._receive(records := await self._acquire(count))
                    if len(records) < count and time.monotonic() < began_s + GATHER_S:
                        await anyio.sleep(GATHER_S)
        finally:
            self._stopped.set()

    async def _acquire(self, count: int) -> list[ConsumerRecord[Any, Any]]:
        try:
            records = await self._consumer.acquire(count, timeout_ms=FETCH_MS)
        except KafkaError as error:
            if is_outage(error) or self._is_startup or not self._retries():
                raise
            log.error("the queue %r cannot be read, and is tried again in %d s: %s", self._topic, RETRY_S, error)
            await self._closing.wait(RETRY_S)
            return []
        self._is_startup = False
        return records

    async def _wait_for(self, capacity: Callable[[], tuple[int, int]]) -> int:
        """Return how many messages to acquire; 0 to be called again."""
        self._wakeup, self._wake_at = Event(), 1
        free, limit = capacity()
        if self._capacity is not None and free < (half := (limit + 1) // 2):
            self._wake_at = half if free > 0 else 1
            await self._wakeup.wait(GATHER_S if free > 0 else 1.0)  # another queue may hand some back
            free = capacity()[0] if free > 0 else 0
        return max(free, 0) if self._capacity is not None else 0

    async def _receive(self, records: list[ConsumerRecord[Any, Any]]) -> None:
        now_s, early = time.monotonic(), []
        for record in records:
            try:
                one = Received(record, envelope_of(record), now_s)
            except ValueError as error:
                where = f"{record.topic}-{record.partition}, offset {record.offset}"
                log.error("%s is not a kombu message and becomes a dead letter: %s", where, error)
                self._consumer.reject(record)
                continue
            if len(record.headers) > 1 and rest_ms(record, one.envelope.release_s):
                early.append(one)
            else:
                self.ready.append(one)
        if self.ready:
            self.notify()
        await self._hand_back(early, redelivered=False)

    def accept(self, one: Received) -> None:
        self._consumer.accept(one.record)

    def reject(self, one: Received) -> None:
        self._consumer.reject(one.record)

    def fail(self, one: Received) -> None:
        self._consumer.release(one.record)

    def is_redelivered(self, one: Received) -> bool:
        try:
            return one.envelope.redelivered or self._consumer.delivery_count(one.record) > 1
        except KeyError:  # its lock was lost
            return True

    async def requeue(self, one: Received) -> None:
        """Have a message delivered again. For a task, that is a failed attempt, so that no task can loop forever."""
        if one.envelope.is_task:
            self.fail(one)
        else:
            await self._hand_back([one])

    async def _hand_back(self, messages: Iterable[Received], *, redelivered: bool = True) -> None:
        """Replace messages with copies at the end of the queue. Releasing them would use up their attempts."""

        async def hand_back(one: Received) -> None:
            settle, envelope = self._consumer.release, one.envelope._replace(redelivered=redelivered)
            delay_ms = rest_ms(one.record, envelope.release_s) or envelope.delay_ms
            try:
                with anyio.fail_after(HAND_BACK_S), continuing(one.record.headers):
                    await self._sender.send(self._topic, one.record.value or b"", envelope.record_headers(), delay_ms)
                settle = self._consumer.accept
            except (KafkaError, TimeoutError) as error:
                log.warning(
                    "%s: a message spends an attempt, because it could not be sent again: %r", self._topic, error
                )
            finally:
                settle(one.record)

        if messages:
            async with anyio.create_task_group() as group:
                for one in messages:
                    group.start_soon(hand_back, one)

    async def restore(self, messages: Iterable[Received]) -> None:
        """Hand back messages that the application has received and not acknowledged."""
        await self._hand_back(messages)

    async def close(self, unacknowledged: Iterable[Received]) -> None:
        """Finish the fetch in flight, hand back all messages, and leave the group."""
        self._closing.set()
        self.pause()
        try:
            await self._stopped.wait(HAND_BACK_S)
            await self._hand_back([*unacknowledged, *_emptied(self.ready)])
        finally:
            await self._tasks.aclose()
            await self._consumer.close()


class PrivateQueue(Inbox):
    """A queue for one process, such as a worker's mailbox. It has no topic, and filters those of its exchanges."""

    def __init__(self, sender: Sender, exchanges: Exchanges, ttl_s: float | None) -> None:
        super().__init__(lambda: None)
        self.owners: set[Any] = set()
        """The `Transport` of each open connection that has declared it."""
        self._sender, self._exchanges, self._ttl_s = sender, exchanges, ttl_s
        self._bindings: set[Binding] = set()
        self._tails: dict[str, Tail] = {}
        self._lock = anyio.Lock()

    async def bind(self, binding: Binding) -> None:
        """Receive the matching messages that are published from now on."""
        self._bindings.add(binding)
        async with self._lock:
            if (exchange := binding.exchange) not in self._tails:
                topic = await self._exchanges.ensure_topic_of(exchange)
                tail = Tail(self._sender, topic, self._on_error, self._is_of_running_worker)
                if exchange:
                    await self._exchanges.bind(private_route(exchange))
                await tail.start(partial(self._on_record, exchange), at_end=True)
                self._tails[exchange] = tail

    def _is_of_running_worker(self) -> bool:
        return any(owner.is_running_worker() for owner in self.owners)

    def unbind(self, exchange: str, pattern: str) -> None:
        self._bindings = {one for one in self._bindings if (one.exchange, one.pattern) != (exchange, pattern)}

    async def _on_record(self, exchange: str, record: ConsumerRecord[Any, Any]) -> None:
        routing_key = (record.key or b"").decode(errors="replace")
        if not any(one.exchange == exchange and one.matches(routing_key) for one in self._bindings):
            return
        try:
            self.ready.append(Received(record, envelope_of(record), time.monotonic()))
        except ValueError as error:
            log.error("%s: skipping offset %d, which is not a kombu message: %s", record.topic, record.offset, error)
        self.notify()
        while len(self.ready) >= PRIVATE_MESSAGES_MAX:
            self._wakeup = Event()
            await self._wakeup.wait(1.0)

    def take(self) -> Received | None:
        one = super().take()
        if len(self.ready) < PRIVATE_MESSAGES_MAX // 2:
            self._wakeup.set()
        return one

    def _is_expired(self, one: Received) -> bool:
        return one.envelope.is_expired or (self._ttl_s is not None and time.monotonic() > one.arrived_s + self._ttl_s)

    async def requeue(self, one: Received) -> None:
        await self.restore([one])

    async def restore(self, messages: Iterable[Received]) -> None:
        again = [one._replace(envelope=one.envelope._replace(redelivered=True)) for one in messages]
        self.ready.extendleft(reversed(again))
        self.notify()

    async def catch_up(self) -> None:
        """Return when the messages that were published so far are in `ready`, unless that is full."""
        if not self.ready:
            for tail in list(self._tails.values()):
                await tail.catch_up(self._sender.timeout_s)

    async def close(self) -> None:
        while self._tails:
            await self._tails.popitem()[1].close()


def _emptied(ready: deque[Received]) -> list[Received]:
    """Remove all messages, while another thread may take some."""
    taken = []
    try:
        while True:
            taken.append(ready.popleft())
    except IndexError:
        return taken
