"""The client for code without an event loop: the same names, and calls that block.

```
with Producer("localhost:9092") as producer:
    producer.send("clicks", b"hello")
```

One thread of the process runs the event loop of all these clients, so that heartbeats and batches never wait for the
caller. Calls may come from any thread, and Ctrl-C ends the one that waits.
"""

from __future__ import annotations

import asyncio
import functools
import os
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from types import TracebackType
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, overload

import anyio
import anyio.to_thread
from anyio.from_thread import BlockingPortal

from ottla._native import ConsumerRecord, Delivery
from ottla.client import admin as _admin
from ottla.client import consumer as _consumer
from ottla.client import producer as _producer
from ottla.client import share_consumer as _share_consumer
from ottla.client.access import AccessClient
from ottla.client.configs import ConfigsClient
from ottla.client.core.records import Headers, ProducerRecord, RecordMetadata
from ottla.client.forks import refuse
from ottla.client.groups import GroupsClient
from ottla.client.offsets import OffsetsClient
from ottla.client.replicas import ReplicasClient
from ottla.client.running import Order, Retry
from ottla.client.topics import TopicsClient
from ottla.client.tracing import traced
from ottla.client.transactions import TransactionsClient
from ottla.common.topic_partition import TopicPartition

__all__ = ["Admin", "Consumer", "Producer", "ShareConsumer"]

Core = TypeVar("Core")
P = ParamSpec("P")
R = TypeVar("R")

_starting = threading.Lock()
_portals: dict[int, BlockingPortal] = {}
"""By process: a forked child has no thread of its parent's."""


def event_loop() -> BlockingPortal:
    """The event loop of this process, started on first use. It ends with the process."""
    with _starting:
        if os.getpid() not in _portals:
            ready: list[BlockingPortal] = []
            is_ready = threading.Event()

            async def main() -> None:
                async with BlockingPortal() as portal:
                    ready.append(portal)
                    is_ready.set()
                    await anyio.sleep_forever()

            threading.Thread(target=anyio.run, args=(main,), name="ottla-client", daemon=True).start()
            is_ready.wait()
            _portals[os.getpid()] = ready[0]
        return _portals[os.getpid()]


class _Blocking(Generic[Core]):
    """Runs the methods of `core` on the event loop."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._portal = event_loop()
        self._process_id = os.getpid()

    @overload
    def _call(self, function: Callable[..., Awaitable[R]], *args: Any, **kwargs: Any) -> R: ...
    @overload
    def _call(self, function: Callable[..., R], *args: Any, **kwargs: Any) -> R: ...
    def _call(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        if os.getpid() != self._process_id:
            refuse()
        future = self._portal.start_task_soon(functools.partial(function, *args, **kwargs))
        try:
            return future.result()
        except BaseException:
            future.cancel()
            raise


class _Client(_Blocking[Core]):
    _context: AbstractContextManager[Any] | None = None

    def __enter__(self) -> Self:
        self._context = self._portal.wrap_async_context_manager(self._core)  # type: ignore[arg-type]
        self._context.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        if os.getpid() != self._process_id:
            return None  # it is the parent's to close
        assert self._context is not None
        return self._context.__exit__(kind, error, trace)


def _blocking(method: Callable[Concatenate[Any, P], Awaitable[R]]) -> Callable[Concatenate[Any, P], R]:
    """The method of the same name that waits."""

    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        result: R = self._call(method, self._core, *args, **kwargs)
        return result

    functools.update_wrapper(call, method)
    return call


def _on_loop(method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], R]:
    """The method of the same name, run where the others run."""

    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        result: R = self._call(method, self._core, *args, **kwargs)
        return result

    functools.update_wrapper(call, method)
    return call


def _made_like(
    made: Callable[P, Any],
) -> Callable[[Callable[..., None]], Callable[Concatenate[Any, P], None]]:
    """Gives `__init__` the parameters of the asynchronous class."""

    def keep(function: Callable[..., None]) -> Callable[Concatenate[Any, P], None]:
        return functools.wraps(made.__init__)(function)

    return keep


class _ThreadedProducer(_producer.Producer):
    """Takes records in the caller's thread and sends them in the event loop's."""

    blocking_wait: Callable[[Delivery], RecordMetadata]

    async def __aenter__(self) -> _ThreadedProducer:
        self._loop = asyncio.get_running_loop()
        await super().__aenter__()
        return self

    def _on_earlier(self) -> None:
        self._loop.call_soon_threadsafe(super()._on_earlier)

    def _wait_for(self, delivery: Delivery) -> RecordMetadata:
        return self.blocking_wait(delivery)

    def append(self, topic: str, value: bytes | None, *rest: Any) -> Delivery | str:
        while (taken := self._append(topic, value, *rest)) == "checkpoint":
            # The event loop has a thread of its own: all it needs is the interpreter's lock.
            time.sleep(0)
            self._accumulator.on_checkpoint()
        return taken


class Producer(_Client[_ThreadedProducer]):
    """`with Producer("localhost:9092") as producer: producer.send("topic", b"value")`; see `ottla.client.Producer`."""

    statistics = _on_loop(_producer.Producer.statistics)

    @_made_like(_producer.Producer)
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(_ThreadedProducer(*args, **kwargs))
        self._core.blocking_wait = functools.partial(self._call, _producer.wait_for)

    def send(
        self,
        topic: str,
        value: bytes | None,
        *,
        key: bytes | None = None,
        partition: int | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
    ) -> Delivery:
        """Hand a record over. `delivery.wait()` blocks until it is written."""
        headers = traced(topic, headers)
        taken = self._core.append(topic, value, key, partition, headers, timestamp_ms)
        if isinstance(taken, str):
            return self._call(
                self._core.send,
                topic,
                value,
                key=key,
                partition=partition,
                headers=headers,
                timestamp_ms=timestamp_ms,
            )
        return taken

    def send_many(
        self,
        records: Iterable[ProducerRecord] | Iterable[_producer.Plain] | Iterable[_producer.Row],
        *,
        topic: str | None = None,
    ) -> Deliveries:
        """Hand many records over; `deliveries.wait()` blocks until they are written."""
        return Deliveries(self._call(self._core.send_many, records, topic=topic))

    def send_arrow(self, data: Any, *, topic: str | None = None) -> Deliveries:
        """Hand the rows of an Arrow table, batch or stream over; see `ottla.client.Producer.send_arrow`."""
        return Deliveries(self._call(self._core.send_arrow, data, topic=topic))

    send_and_wait = _blocking(_producer.Producer.send_and_wait)
    flush = _blocking(_producer.Producer.flush)
    init_transactions = _blocking(_producer.Producer.init_transactions)
    begin_transaction = _blocking(_producer.Producer.begin_transaction)
    commit_transaction = _blocking(_producer.Producer.commit_transaction)
    abort_transaction = _blocking(_producer.Producer.abort_transaction)

    def transaction(self, consumer: Consumer | None = None) -> AbstractContextManager[None]:
        """`with producer.transaction(consumer): ...`: all or nothing."""
        core = None if consumer is None else consumer._core
        return self._portal.wrap_async_context_manager(self._core.transaction(core))


class Deliveries(_Blocking[_producer.Deliveries]):
    """Many records on their way."""

    def __len__(self) -> int:
        return len(self._core)

    def end_offsets(self) -> dict[TopicPartition, int]:
        return self._core.end_offsets()

    wait = _blocking(_producer.Deliveries.wait)


class Consumer(_Client[_consumer.Consumer]):
    """`with Consumer("localhost:9092", group_id="g") as consumer`; see `ottla.client.Consumer`."""

    statistics = _on_loop(_consumer.Consumer.statistics)

    @_made_like(_consumer.Consumer)
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(_consumer.Consumer(*args, **kwargs))

    subscribe = _blocking(_consumer.Consumer.subscribe)
    assign = _blocking(_consumer.Consumer.assign)
    poll = _blocking(_consumer.Consumer.poll)
    seek_to_time = _blocking(_consumer.Consumer.seek_to_time)
    commit = _blocking(_consumer.Consumer.commit)
    committed = _blocking(_consumer.Consumer.committed)
    assignment = _on_loop(_consumer.Consumer.assignment)
    generation_id = _on_loop(_consumer.Consumer.generation_id)
    position = _on_loop(_consumer.Consumer.position)
    positions = _on_loop(_consumer.Consumer.positions)
    high_watermark = _on_loop(_consumer.Consumer.high_watermark)
    lag = _on_loop(_consumer.Consumer.lag)
    seek = _on_loop(_consumer.Consumer.seek)
    pause = _on_loop(_consumer.Consumer.pause)
    resume = _on_loop(_consumer.Consumer.resume)
    rewind = _on_loop(_consumer.Consumer.rewind)

    def run(
        self,
        handler: Callable[[ConsumerRecord], object],
        *,
        concurrency: int = 16,
        order: Order = "partition",
        retry: Retry | int = 0,
        dead_letter_topic: str | None = None,
    ) -> None:
        """Call `handler(record)` for each record, in so many threads at a time; see `ottla.client.Consumer.run`."""

        async def run() -> None:
            threads = anyio.CapacityLimiter(concurrency)

            async def handle(record: ConsumerRecord) -> None:
                await anyio.to_thread.run_sync(handler, record, limiter=threads)

            await self._core.run(
                handle, concurrency=concurrency, order=order, retry=retry, dead_letter_topic=dead_letter_topic
            )

        self._call(run)

    def __iter__(self) -> Iterator[ConsumerRecord]:
        """Hand records out one by one, without end."""
        while True:
            records = self._core.hand_out(self.poll())
            while records and records is self._core._unread:
                yield records.pop()

    def batches(self, *, max_records: int = 500) -> Iterator[list[ConsumerRecord]]:
        """Hand out what is there, some records at a time, without end."""
        while True:
            if records := self.poll(max_records=max_records):
                yield records

    def arrow(self, schema: Any = None, *, max_records: int = 10_000) -> Iterator[Any]:
        """Hand out what is there as a `pyarrow.RecordBatch`, each of one topic, without end."""
        batches = self._core.arrow(schema, max_records=max_records)
        while True:
            yield self._call(batches.__anext__)


class ShareConsumer(_Client[_share_consumer.ShareConsumer]):
    """`with ShareConsumer("localhost:9092", group_id="workers") as consumer`; see `ottla.client.ShareConsumer`."""

    statistics = _on_loop(_share_consumer.ShareConsumer.statistics)

    @_made_like(_share_consumer.ShareConsumer)
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(_share_consumer.ShareConsumer(*args, **kwargs))

    subscribe = _blocking(_share_consumer.ShareConsumer.subscribe)
    poll = _blocking(_share_consumer.ShareConsumer.poll)
    renew = _blocking(_share_consumer.ShareConsumer.renew)
    commit = _blocking(_share_consumer.ShareConsumer.commit)
    delivery_count = _on_loop(_share_consumer.ShareConsumer.delivery_count)
    accept = _on_loop(_share_consumer.ShareConsumer.accept)
    release = _on_loop(_share_consumer.ShareConsumer.release)
    reject = _on_loop(_share_consumer.ShareConsumer.reject)

    def __iter__(self) -> Iterator[ConsumerRecord]:
        """Hand records out one by one; each is accepted when the next one is asked for."""
        while True:
            yield from self.poll(max_records=1)


class Topics(_Blocking[TopicsClient]):
    list_topics = _blocking(TopicsClient.list_topics)
    describe = _blocking(TopicsClient.describe)
    create = _blocking(TopicsClient.create)
    delete = _blocking(TopicsClient.delete)
    set_partition_count = _blocking(TopicsClient.set_partition_count)
    delete_records = _blocking(TopicsClient.delete_records)


class Configs(_Blocking[ConfigsClient]):
    describe = _blocking(ConfigsClient.describe)
    alter = _blocking(ConfigsClient.alter)


class Offsets(_Blocking[OffsetsClient]):
    list_offsets = _blocking(OffsetsClient.list_offsets)
    committed = _blocking(OffsetsClient.committed)
    commit = _blocking(OffsetsClient.commit)


class Groups(_Blocking[GroupsClient]):
    list_groups = _blocking(GroupsClient.list_groups)
    describe = _blocking(GroupsClient.describe)
    lag = _blocking(GroupsClient.lag)
    set_offsets = _blocking(GroupsClient.set_offsets)
    delete_offsets = _blocking(GroupsClient.delete_offsets)
    delete = _blocking(GroupsClient.delete)


class Transactions(_Blocking[TransactionsClient]):
    list_transactions = _blocking(TransactionsClient.list_transactions)
    describe = _blocking(TransactionsClient.describe)
    producers = _blocking(TransactionsClient.producers)
    find_hanging = _blocking(TransactionsClient.find_hanging)
    abort = _blocking(TransactionsClient.abort)
    fence = _blocking(TransactionsClient.fence)


class Access(_Blocking[AccessClient]):
    acls = _blocking(AccessClient.acls)
    create_acls = _blocking(AccessClient.create_acls)
    delete_acls = _blocking(AccessClient.delete_acls)
    users = _blocking(AccessClient.users)
    set_password = _blocking(AccessClient.set_password)
    delete_user = _blocking(AccessClient.delete_user)
    quotas = _blocking(AccessClient.quotas)
    set_quotas = _blocking(AccessClient.set_quotas)


class Replicas(_Blocking[ReplicasClient]):
    elect_leaders = _blocking(ReplicasClient.elect_leaders)
    reassign = _blocking(ReplicasClient.reassign)
    reassignments = _blocking(ReplicasClient.reassignments)


class Admin(_Client[_admin.Admin]):
    """`with Admin("localhost:9092") as admin: admin.topics.list_topics()`; see `ottla.client.Admin`."""

    statistics = _on_loop(_admin.Admin.statistics)

    @_made_like(_admin.Admin)
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(_admin.Admin(*args, **kwargs))

    def __enter__(self) -> Self:
        super().__enter__()
        self.topics = Topics(self._core.topics)
        self.configs = Configs(self._core.configs)
        self.offsets = Offsets(self._core.offsets)
        self.groups = Groups(self._core.groups)
        self.transactions = Transactions(self._core.transactions)
        self.access = Access(self._core.access)
        self.replicas = Replicas(self._core.replicas)
        return self

    describe_cluster = _blocking(_admin.Admin.describe_cluster)
    describe_log_dirs = _blocking(_admin.Admin.describe_log_dirs)
