"""Blocking versions of the clients, for code without an event loop.

They have the names and arguments of `ottla.client`: `with Producer("localhost:9092") as producer:
producer.send("clicks", b"hello")`. Data types, such as `NewTopic`, are imported from `ottla.client`.

The client thread runs all connections, so heartbeats and batches never wait for the caller. Any thread may call the
clients, and Ctrl-C interrupts a waiting call.

Type checkers read sync.pyi, which `python -m tests.arch.sync_stub` generates from this module.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from contextvars import copy_context
from types import TracebackType
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar

from anyio.from_thread import start_blocking_portal

from ottla._common.callbacks import blocking
from ottla._common.topic_partition import TopicPartition
from ottla._native import ConsumerRecord, Delivery, RecordSlice
from ottla.client._admin import admin as _admin
from ottla.client._admin.access import AccessClient
from ottla.client._admin.cluster import ClusterClient
from ottla.client._admin.configs import ConfigsClient
from ottla.client._admin.groups import GroupsClient
from ottla.client._admin.offsets import OffsetsClient
from ottla.client._admin.queues import QueuesClient
from ottla.client._admin.replicas import ReplicasClient
from ottla.client._admin.tokens import TokensClient
from ottla.client._admin.topics import TopicsClient
from ottla.client._admin.transactions import TransactionsClient
from ottla.client._base import Client
from ottla.client._consumer import consumer as _consumer
from ottla.client._consumer import share_consumer as _share_consumer
from ottla.client._consumer.running import Order, Retry
from ottla.client._consumer.sigterm import stop_on_sigterm
from ottla.client._network.network import ClientStatistics
from ottla.client._network.signal import block
from ottla.client._network.thread import call, client_thread
from ottla.client._producer import deliveries as _deliveries
from ottla.client._producer import producer as _producer
from ottla.client._records import Headers, K, ProducerRecord, RecordMetadata, V
from ottla.errors import KafkaError

__all__ = [
    "Access", "Admin", "Cluster", "Configs", "Consumer", "Deliveries", "Groups", "Offsets", "Producer", "Queues",
    "Replicas", "ShareConsumer", "Tokens", "Topics", "Transactions",
]  # fmt: skip

Core = TypeVar("Core")
P = ParamSpec("P")
R = TypeVar("R")

Opened = TypeVar("Opened", bound=Client)


def _block(coroutine: Coroutine[Any, Any, R]) -> R:
    if client_thread().is_current:
        coroutine.close()
        raise RuntimeError("a blocking client would stop the client thread: use ottla.client there")
    return block(coroutine)


class _Blocking(Generic[Core]):
    def __init__(self, core: Core) -> None:
        self._core = core


class _Client(_Blocking[Opened]):
    def __enter__(self) -> Self:
        _block(self._core.__aenter__())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # If the `with` block is inside a generator, this may run as late as interpreter shutdown.
        (block if sys.is_finalizing() else _block)(self._core.__aexit__(kind, error, trace))

    def start(self) -> Self:
        """Open the client without a `with` block, and return it. Call `close` afterwards."""
        return self.__enter__()

    def close(self) -> None:
        """Close the client as the end of its `with` block would. Does nothing if it is not open."""
        (block if sys.is_finalizing() else _block)(self._core.close())

    def statistics(self) -> ClientStatistics:
        """Return the client's open connections and request counts."""
        return self._core.statistics()


def _blocking(method: Callable[Concatenate[Any, P], Awaitable[R]]) -> Callable[Concatenate[Any, P], R]:
    """Wrap a coroutine method so that it runs on the client thread while the caller blocks."""

    def wait(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return _block(call(functools.partial(method, self._core, *args, **kwargs)))

    functools.update_wrapper(wait, method)
    return wait


def _plain(method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], R]:
    """Wrap a method that never waits."""

    def forward(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return method(self._core, *args, **kwargs)

    functools.update_wrapper(forward, method)
    return forward


def _with_signature_of(
    cls: Callable[P, Any],
) -> Callable[[Callable[..., None]], Callable[Concatenate[Any, P], None]]:
    """Give `__init__` the signature and docstring of the asynchronous class."""

    def keep(function: Callable[..., None]) -> Callable[Concatenate[Any, P], None]:
        return functools.wraps(cls.__init__)(function)

    return keep


def _iterate(batches: _consumer.Batches[Any]) -> Iterator[Any]:
    with suppress(StopAsyncIteration):
        while True:
            yield _block(batches.__anext__())


def _run_until_stopped(run: Callable[[], Awaitable[None]], stop: Callable[[], None], *, handle_sigterm: bool) -> None:
    """Run a consumer's runner on a separate loop, which keeps deserializers off the client thread."""
    with stop_on_sigterm(stop) if handle_sigterm else nullcontext(), start_blocking_portal() as portal:
        portal.call(run)


class _BlockingProducer(_producer.Producer[Any, Any]):
    @staticmethod
    def _wait_for(waits: _deliveries.DeliveryWaits, delivery: Delivery) -> RecordMetadata:
        return _block(waits.metadata(delivery))


_BlockingProducer.__name__ = "Producer"  # error messages show the class name


class Producer(_Client[_producer.Producer[Any, Any]], Generic[K, V]):
    """The blocking version of `ottla.client.Producer`. Use it in a `with` block.

    If the process exits while producers are open, it waits up to 10 seconds in total for their records, and prints to
    stderr how many were not delivered. An open transaction is aborted. `os._exit` and fatal signals skip this.
    """

    @_with_signature_of(_producer.Producer)
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(_BlockingProducer(*args, **kwargs))

    def send(
        self,
        topic: str,
        value: V | None,
        *,
        key: K | None = None,
        partition: int | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        delay_ms: float | None = None,
    ) -> Delivery:
        """Enqueue a record; `delivery.wait()` blocks until it is written. See `ottla.client.Producer.send`."""
        core = self._core
        try:
            if core._is_plain and delay_ms is None and (timestamp_ms is None or timestamp_ms >= 0):
                taken = core._append(topic, value, key, partition, headers, timestamp_ms)
                if type(taken) is Delivery:
                    return taken
            return _block(core._send_slow_path(topic, value, key, partition, headers, timestamp_ms, delay_ms=delay_ms))
        except BaseException:
            core._on_interrupted()
            raise

    def send_and_wait(
        self,
        topic: str,
        value: V | None,
        *,
        key: K | None = None,
        partition: int | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        delay_ms: float | None = None,
    ) -> RecordMetadata:
        """Send a record and wait for its acknowledgement. See `ottla.client.Producer.send_and_wait`."""
        return _block(
            self._core.send_and_wait(
                topic,
                value,
                key=key,
                partition=partition,
                headers=headers,
                timestamp_ms=timestamp_ms,
                delay_ms=delay_ms,
            )
        )

    def send_many(
        self,
        records: Iterable[ProducerRecord[K, V] | tuple[K | None, V | None] | V | None] | Iterable[_producer.Row],
        *,
        topic: str | None = None,
    ) -> Deliveries:
        """Enqueue many records. See `ottla.client.Producer.send_many`."""
        return Deliveries(_block(self._core.send_many(records, topic=topic)))

    def send_arrow(self, data: Any, *, topic: str | None = None) -> Deliveries:
        """Enqueue the rows of an Arrow table, batch or stream. See `ottla.client.Producer.send_arrow`."""
        return Deliveries(_block(self._core.send_arrow(data, topic=topic)))

    def flush(self) -> None:
        """Send all enqueued records and wait for them. See `ottla.client.Producer.flush`."""
        _block(self._core.flush())

    init_transactions = _blocking(_producer.Producer.init_transactions)
    begin_transaction = _blocking(_producer.Producer.begin_transaction)
    commit_transaction = _blocking(_producer.Producer.commit_transaction)
    abort_transaction = _blocking(_producer.Producer.abort_transaction)

    @contextmanager
    def transaction(self, consumer: Consumer[Any, Any] | None = None) -> Iterator[None]:
        """Commit what the `with` block sends, or abort if it raises. See `ottla.client.Producer.transaction`."""
        transaction = self._core.transaction(None if consumer is None else consumer._core)
        _block(transaction.__aenter__())
        try:
            yield
        except BaseException as error:
            _block(transaction.__aexit__(type(error), error, None))
            raise
        _block(transaction.__aexit__(None, None, None))


class Deliveries(_Blocking[_deliveries.Deliveries]):
    """The blocking version of `ottla.client.Deliveries`."""

    def __len__(self) -> int:
        return len(self._core)

    def end_offsets(self) -> dict[TopicPartition, int]:
        """Return, for each partition, the offset after the last of these records acknowledged so far."""
        return self._core.end_offsets()

    wait = _blocking(_deliveries.Deliveries.wait)


class Consumer(_Client[_consumer.Consumer[Any, Any]], Generic[K, V]):
    """The blocking version of `ottla.client.Consumer`. Use it in a `with` block."""

    @_with_signature_of(_consumer.Consumer)
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(_consumer.Consumer(*args, **kwargs))

    assign = _blocking(_consumer.Consumer.assign)
    seek_to_time = _blocking(_consumer.Consumer.seek_to_time)
    seek_to_beginning = _blocking(_consumer.Consumer.seek_to_beginning)
    seek_to_end = _blocking(_consumer.Consumer.seek_to_end)
    end_offsets = _blocking(_consumer.Consumer.end_offsets)
    commit = _blocking(_consumer.Consumer.commit)
    committed = _blocking(_consumer.Consumer.committed)
    assignment = _plain(_consumer.Consumer.assignment)
    generation_id = _plain(_consumer.Consumer.generation_id)
    identity = _plain(_consumer.Consumer.identity)
    position = _plain(_consumer.Consumer.position)
    positions = _plain(_consumer.Consumer.positions)
    high_watermark = _plain(_consumer.Consumer.high_watermark)
    lag = _plain(_consumer.Consumer.lag)
    seek = _plain(_consumer.Consumer.seek)
    pause = _plain(_consumer.Consumer.pause)
    resume = _plain(_consumer.Consumer.resume)
    rewind = _plain(_consumer.Consumer.rewind)
    commit_nowait = _plain(_consumer.Consumer.commit_nowait)
    request_stop = _plain(_consumer.Consumer.request_stop)

    @property
    def group_id(self) -> str:
        """The consumer's group id. Raises `ValueError` if it has none."""
        return self._core.group_id

    @property
    def current_error(self) -> KafkaError | None:
        """The error that currently prevents reading, such as an unreachable broker or a missing topic, if any."""
        return self._core.current_error

    def subscribe(self, topics: Any = None, *, pattern: Any = None) -> Self:
        """Subscribe to topics, whose partitions the group divides. See `ottla.client.Consumer.subscribe`."""
        _block(self._core.subscribe(topics, pattern=pattern))
        return self

    def poll(self, timeout_ms: int = 1_000, *, max_records: int | None = None) -> list[ConsumerRecord[K, V]]:
        """Return records as soon as some are available. See `ottla.client.Consumer.poll`."""
        return _block(self._core.poll(timeout_ms, max_records=max_records))

    def poll_raw(self, timeout_ms: int = 1_000, *, max_records: int = 10_000) -> RecordSlice:
        """Like `poll`, but return records of one topic, without deserializing or creating an object for each."""
        return _block(self._core.poll_raw(timeout_ms, max_records=max_records))

    def run(
        self,
        handler: Callable[[ConsumerRecord[K, V]], object],
        *,
        concurrency: int = 16,
        order: Order = "partition",
        retry: Retry | int = 0,
        dead_letter_topic: str | None = None,
        handle_sigterm: bool = True,
    ) -> None:
        """Call `handler(record)` for each record, in up to `concurrency` threads. See `ottla.client.Consumer.run`."""
        checked = blocking(handler, "use ottla.client.Consumer")
        run = functools.partial(
            self._core.run,
            checked,
            concurrency=concurrency,
            order=order,
            retry=retry,
            dead_letter_topic=dead_letter_topic,
        )
        _run_until_stopped(run, self._core.request_stop, handle_sigterm=handle_sigterm)

    def __iter__(self) -> Iterator[ConsumerRecord[K, V]]:
        """Iterate over records indefinitely."""
        while True:
            yield self._core._next_unread() or _block(self._core.__anext__())

    def batches(self, *, max_records: int | None = None) -> Iterator[list[ConsumerRecord[K, V]]]:
        """Iterate indefinitely over non-empty results of `poll`, each of at most `max_records`."""
        return _iterate(self._core.batches(max_records=max_records))

    def read_to_end(self) -> Iterator[list[ConsumerRecord[K, V]]]:
        """Like `batches`, but stop at the current end offsets. See `ottla.client.Consumer.read_to_end`."""
        return _iterate(self._core.read_to_end())

    def arrow(self, schema: Any = None, *, max_records: int = 10_000) -> Iterator[Any]:
        """Iterate indefinitely over Arrow record batches. See `ottla.client.Consumer.arrow`."""
        return _iterate(self._core.arrow(schema, max_records=max_records))


class ShareConsumer(_Client[_share_consumer.ShareConsumer[Any, Any]], Generic[K, V]):
    """The blocking version of `ottla.client.ShareConsumer`. Use it in a `with` block."""

    @_with_signature_of(_share_consumer.ShareConsumer)
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(_share_consumer.ShareConsumer(*args, **kwargs))

    renew = _blocking(_share_consumer.ShareConsumer.renew)
    commit = _blocking(_share_consumer.ShareConsumer.commit)
    assignment = _plain(_share_consumer.ShareConsumer.assignment)
    delivery_count = _plain(_share_consumer.ShareConsumer.delivery_count)
    accept = _plain(_share_consumer.ShareConsumer.accept)
    release = _plain(_share_consumer.ShareConsumer.release)
    reject = _plain(_share_consumer.ShareConsumer.reject)
    request_stop = _plain(_share_consumer.ShareConsumer.request_stop)

    def subscribe(self, topics: Any) -> Self:
        """Subscribe to one or several `Topic`s or names. See `ottla.client.ShareConsumer.subscribe`."""
        _block(self._core.subscribe(topics))
        return self

    def run(
        self,
        handler: Callable[[ConsumerRecord[K, V]], object],
        *,
        concurrency: int = 16,
        timeout_ms: int | None = None,
        handle_sigterm: bool = True,
    ) -> None:
        """Call `handler(record)` for each job, in `concurrency` threads. See `ottla.client.ShareConsumer.run`.

        A thread cannot be cancelled. After `timeout_ms` its job is released, but the thread takes no other until the
        handler returns, and a stopping run does not wait for it. While that is true of all threads, the consumer leaves
        its group. If it lasts for `max_poll_interval_ms`, the call raises `TimeoutError`.
        """
        checked = blocking(handler, "use ottla.client.ShareConsumer")
        run = functools.partial(self._core._run, checked, concurrency, timeout_ms, copy_context(), handle_sigterm=False)
        _run_until_stopped(run, self._core.request_stop, handle_sigterm=handle_sigterm)

    def acquire(
        self, max_records: int = 1, *, timeout_ms: int = 1_000, hold_ms: int | None = None
    ) -> list[ConsumerRecord[K, V]]:
        """Acquire records whose locks are renewed until they are acknowledged. See `ottla.client.ShareConsumer`."""
        return _block(self._core.acquire(max_records, timeout_ms=timeout_ms, hold_ms=hold_ms))

    def poll(self, timeout_ms: int = 1_000, *, max_records: int | None = None) -> list[ConsumerRecord[K, V]]:
        """Acquire records for this member. See `ottla.client.ShareConsumer.poll`."""
        return _block(self._core.poll(timeout_ms, max_records=max_records))

    def __iter__(self) -> Iterator[ConsumerRecord[K, V]]:
        """Iterate over records. In implicit mode, each is accepted when the next is requested."""
        while True:
            yield _block(self._core.__anext__())


class Topics(_Blocking[TopicsClient]):
    """The blocking version of `ottla.client.TopicsClient`."""

    list_topics = _blocking(TopicsClient.list_topics)
    describe = _blocking(TopicsClient.describe)
    create = _blocking(TopicsClient.create)
    delete = _blocking(TopicsClient.delete)
    set_partition_count = _blocking(TopicsClient.set_partition_count)
    mirrors = _blocking(TopicsClient.mirrors)
    delete_records = _blocking(TopicsClient.delete_records)


class Configs(_Blocking[ConfigsClient]):
    """The blocking version of `ottla.client.ConfigsClient`."""

    describe = _blocking(ConfigsClient.describe)
    alter = _blocking(ConfigsClient.alter)
    list_resources = _blocking(ConfigsClient.list_resources)


class Offsets(_Blocking[OffsetsClient]):
    """The blocking version of `ottla.client.OffsetsClient`."""

    list_offsets = _blocking(OffsetsClient.list_offsets)
    offsets_for_times = _blocking(OffsetsClient.offsets_for_times)
    list_offsets_with_retries = _blocking(OffsetsClient.list_offsets_with_retries)
    list_offsets_once = _blocking(OffsetsClient.list_offsets_once)
    committed = _blocking(OffsetsClient.committed)
    commit = _blocking(OffsetsClient.commit)


class Groups(_Blocking[GroupsClient]):
    """The blocking version of `ottla.client.GroupsClient`."""

    list_groups = _blocking(GroupsClient.list_groups)
    describe = _blocking(GroupsClient.describe)
    lag = _blocking(GroupsClient.lag)
    job_counts = _blocking(GroupsClient.job_counts)
    set_offsets = _blocking(GroupsClient.set_offsets)
    delete_offsets = _blocking(GroupsClient.delete_offsets)
    share_offsets = _blocking(GroupsClient.share_offsets)
    delete_share_offsets = _blocking(GroupsClient.delete_share_offsets)
    set_share_offsets = _blocking(GroupsClient.set_share_offsets)
    remove_members = _blocking(GroupsClient.remove_members)
    delete = _blocking(GroupsClient.delete)


class Queues(_Blocking[QueuesClient]):
    """The blocking version of `ottla.client.QueuesClient`."""

    create = _blocking(QueuesClient.create)
    list_queues = _blocking(QueuesClient.list_queues)
    among = _blocking(QueuesClient.among)
    describe = _blocking(QueuesClient.describe)
    dead_letters = _blocking(QueuesClient.dead_letters)
    redrive = _blocking(QueuesClient.redrive)
    delete = _blocking(QueuesClient.delete)


class Transactions(_Blocking[TransactionsClient]):
    """The blocking version of `ottla.client.TransactionsClient`."""

    list_transactions = _blocking(TransactionsClient.list_transactions)
    describe = _blocking(TransactionsClient.describe)
    producers = _blocking(TransactionsClient.producers)
    find_hanging = _blocking(TransactionsClient.find_hanging)
    abort = _blocking(TransactionsClient.abort)
    fence = _blocking(TransactionsClient.fence)


class Access(_Blocking[AccessClient]):
    """The blocking version of `ottla.client.AccessClient`."""

    acls = _blocking(AccessClient.acls)
    create_acls = _blocking(AccessClient.create_acls)
    delete_acls = _blocking(AccessClient.delete_acls)
    users = _blocking(AccessClient.users)
    set_password = _blocking(AccessClient.set_password)
    delete_user = _blocking(AccessClient.delete_user)
    quotas = _blocking(AccessClient.quotas)
    set_quotas = _blocking(AccessClient.set_quotas)


class Replicas(_Blocking[ReplicasClient]):
    """The blocking version of `ottla.client.ReplicasClient`."""

    elect_leaders = _blocking(ReplicasClient.elect_leaders)
    reassign = _blocking(ReplicasClient.reassign)
    reassignments = _blocking(ReplicasClient.reassignments)
    log_dirs = _blocking(ReplicasClient.log_dirs)
    move_to_log_dir = _blocking(ReplicasClient.move_to_log_dir)


class Cluster(_Blocking[ClusterClient]):
    """The blocking version of `ottla.client.ClusterClient`."""

    features = _blocking(ClusterClient.features)
    update_features = _blocking(ClusterClient.update_features)
    describe_quorum = _blocking(ClusterClient.describe_quorum)
    add_voter = _blocking(ClusterClient.add_voter)
    remove_voter = _blocking(ClusterClient.remove_voter)
    unregister_broker = _blocking(ClusterClient.unregister_broker)


class Tokens(_Blocking[TokensClient]):
    """The blocking version of `ottla.client.TokensClient`."""

    create = _blocking(TokensClient.create)
    describe = _blocking(TokensClient.describe)
    renew = _blocking(TokensClient.renew)
    expire = _blocking(TokensClient.expire)


class Admin(_Client[_admin.Admin]):
    """The blocking version of `ottla.client.Admin`. Use it in a `with` block."""

    @_with_signature_of(_admin.Admin)
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(_admin.Admin(*args, **kwargs))

    def __enter__(self) -> Self:
        super().__enter__()
        self.topics: Topics = Topics(self._core.topics)
        self.configs: Configs = Configs(self._core.configs)
        self.offsets: Offsets = Offsets(self._core.offsets)
        self.groups: Groups = Groups(self._core.groups)
        self.queues: Queues = Queues(self._core.queues)
        self.transactions: Transactions = Transactions(self._core.transactions)
        self.access: Access = Access(self._core.access)
        self.cluster: Cluster = Cluster(self._core.cluster)
        self.tokens: Tokens = Tokens(self._core.tokens)
        self.replicas: Replicas = Replicas(self._core.replicas)
        return self

    describe_cluster = _blocking(_admin.Admin.describe_cluster)
    describe_log_dirs = _blocking(_admin.Admin.describe_log_dirs)
