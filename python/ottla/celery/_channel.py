"""A kombu channel: the methods of AMQP 0-9-1 that kombu calls, on Ottla's queues."""

from __future__ import annotations

import itertools
import os
import time
import uuid
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

import anyio
from kombu.exceptions import ChannelError
from kombu.transport import base

from ottla.celery._cluster import Cluster, is_private
from ottla.celery._exchanges import EXCHANGE_TYPES, Binding
from ottla.celery._messages import Envelope, Received
from ottla.celery._queues import PrivateQueue, SharedQueue
from ottla.celery._workers import log
from ottla.client import ConsumerRecord
from ottla.client.lowlevel import Event, block

READ_AHEAD: Final = 32
"""Without a prefetch limit, a channel acquires this many messages beyond those that the application has received."""
GET_S: Final = 5.0
"""How long `basic_get` waits for a message that the brokers count as waiting."""
_QUEUE_TYPES: Final = ("x-queue-type", "classic"), ("x-queue-type", "quorum")

Source = SharedQueue | PrivateQueue


class Declared(NamedTuple):
    queue: str
    message_count: int
    consumer_count: int


class Subscription(NamedTuple):
    queue: str
    source: Source
    callback: Callable[[base.Message], object]
    no_ack: bool


def unsupported(option: str, advice: str = "") -> ValueError:
    """Return the error for an option that the transport cannot honour. kombu does not retry it."""
    return ValueError(f"Ottla's transport does not support {option}{advice and f': {advice}'}")


class Channel(base.StdChannel):  # type: ignore[misc]
    """Publishes from any thread. One thread at a time receives messages, and any may acknowledge them."""

    Message = base.Message

    def __init__(self, connection: Any, channel_id: int) -> None:
        self.connection: Any = connection
        """The `Transport`, or None after `close`. kombu reads it."""
        self.channel_id = channel_id
        self.closed = False
        self._pid = os.getpid()
        self._prefetch_count = 0
        self._subscriptions: dict[str, Subscription] = {}
        """By consumer tag. The one that has waited longest for its turn is first."""
        self._shared: dict[str, SharedQueue] = {}
        self._unacknowledged: dict[int, tuple[Source, Received]] = {}
        self._tags = itertools.count(1)
        self._arrived = Event()

    @property
    def _cluster(self) -> Cluster:
        if self.connection is None:
            raise ChannelError("the channel is closed")
        cluster: Cluster = self.connection.cluster
        return cluster

    def _wait(self, function: Callable[..., Any], *args: object) -> Any:
        return self.connection.wait(function, *args)

    # Declarations

    def exchange_declare(
        self,
        exchange: str,
        type: str = "direct",
        passive: bool = False,
        arguments: Mapping[str, Any] | None = None,
        **_: object,
    ) -> None:
        """An exchange exists only in its bindings, so `durable` and `auto_delete` make no difference."""
        if passive:
            raise unsupported(f"passive for the exchange {exchange!r}", "remove it, as declaring needs no permission")
        if (type or "direct") not in EXCHANGE_TYPES:
            raise unsupported(f"the type {type!r} of the exchange {exchange!r}", "use direct, topic or fanout")
        for name in arguments or ():
            raise unsupported(f"the argument {name} of the exchange {exchange!r}")
        self.connection.exchange_types[exchange] = type or "direct"

    def exchange_delete(self, exchange: str, if_unused: bool = False, **_: object) -> None:
        if if_unused:
            raise unsupported("if_unused")
        self._wait(self._cluster.exchanges.unbind, lambda one: one.exchange == exchange)

    def exchange_bind(self, *_: object, **__: object) -> None:
        raise unsupported("bindings between exchanges")

    exchange_unbind = exchange_bind

    def prepare_queue_arguments(self, arguments: dict[str, Any], **options: object) -> Any:
        return base.to_rabbitmq_queue_arguments(arguments, **options)

    def queue_declare(
        self,
        queue: str = "",
        passive: bool = False,
        durable: bool = False,
        exclusive: bool = False,
        auto_delete: bool = False,
        arguments: Mapping[str, Any] | None = None,
        **_: object,
    ) -> Declared:
        """Create a queue. Only a passive declaration counts its messages, which takes several requests."""
        cluster, name = self._cluster, queue or f"amq.gen-{uuid.uuid4()}"
        if passive:
            if name not in cluster.private and not self._wait(cluster.exists, name):
                raise ChannelError(f"NOT_FOUND - no queue {name!r}", (50, 10), "Channel.queue_declare", "404")
            return Declared(name, self._wait(cluster.size, name), 0)
        left = {key: value for key, value in (arguments or {}).items() if (key, value) not in _QUEUE_TYPES}
        private = is_private(name, exclusive=exclusive, is_temporary=auto_delete or "x-expires" in left)
        for key in left.keys() - ({"x-expires", "x-message-ttl"} if private else set()):
            option = next((word for word, (x, _) in base.RABBITMQ_QUEUE_ARGUMENTS.items() if x == key), None)
            raise unsupported(f"{key}{f' ({option})' if option else ''} of the queue {name!r}")
        if auto_delete and not private:
            raise unsupported(f"auto_delete of the shared queue {name!r}", "pass auto_delete=False")
        if private and durable and not (auto_delete or exclusive):
            advice = "it is kept in its process. Celery's settings are control_queue_durable and event_queue_durable"
            raise unsupported(f"durable for the private queue {name!r}", advice)
        if private:
            ttl_ms = left.get("x-message-ttl")
            self._wait(cluster.declare_private, name, self.connection, None if ttl_ms is None else ttl_ms / 1000)
        else:
            self._wait(cluster.sender.ensure, cluster.topic_of(name))
        return Declared(name, 0, 0)

    def queue_bind(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Mapping[str, Any] | None = None, **_: object
    ) -> None:
        for name in arguments or ():
            raise unsupported(f"the argument {name} of a binding of the queue {queue!r}")
        if exchange:
            kind, pattern = self.connection.exchange_types.get(exchange), routing_key or ""
            if kind is None and (not pattern or {"*", "#"} & set(pattern.split("."))):
                advice = "its type decides what this binding matches, so declare it on the same connection"
                raise unsupported(f"no_declare for the exchange {exchange!r}", advice)
            self._wait(self._cluster.bind, Binding(exchange, kind or "direct", pattern, queue))

    def queue_unbind(self, queue: str, exchange: str, routing_key: str = "", **_: object) -> None:
        self._wait(self._cluster.unbind, queue, exchange, routing_key or "")

    def queue_purge(self, queue: str, **_: object) -> Any:
        return self._wait(self._cluster.purge, queue)

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: object) -> None:
        cluster = self._cluster
        if if_unused:
            raise unsupported("if_unused")
        if if_empty and self._wait(cluster.size, queue):
            return
        self._subscriptions = {tag: one for tag, one in self._subscriptions.items() if one.queue != queue}
        if (source := self._shared.pop(queue, None)) is not None:
            self._wait(source.close, self._take_unacknowledged(source))
        self._wait(cluster.delete, queue)
        self.connection.client.declared_entities.clear()

    def after_reply_message_received(self, queue: str) -> None:
        if queue in self._cluster.private:
            self._wait(self._cluster.delete, queue)

    # Publishing

    def prepare_message(
        self,
        body: object,
        priority: int | None = None,
        content_type: str | None = None,
        content_encoding: str | None = None,
        headers: dict[str, Any] | None = None,
        properties: dict[str, Any] | None = None,
    ) -> tuple[bytes, Envelope]:
        if priority:
            raise unsupported(f"priority={priority!r}", "give urgent tasks a separate queue and workers")
        properties = {**(properties or {}), "priority": 0}
        properties["reply_to"] = getattr(reply_to := properties.get("reply_to"), "name", reply_to)
        envelope = Envelope(content_type, content_encoding, headers or {}, properties, "", "")
        # A worker must receive an expired task to report it as revoked.
        is_reported = envelope.is_task and envelope.headers.get("expires")
        if (expiration := properties.get("expiration")) is not None and not is_reported:
            envelope = envelope._replace(expires_s=time.time() + float(expiration) / 1000)
        return body.encode() if isinstance(body, str) else bytes(body or b""), envelope  # type: ignore[call-overload]

    def basic_publish(
        self,
        message: tuple[bytes, Envelope],
        exchange: str = "",
        routing_key: str = "",
        mandatory: bool = False,
        immediate: bool = False,
        timeout: float | None = None,
        confirm_timeout: float | None = None,
    ) -> None:
        """Return when all in-sync replicas of each queue have the message."""
        if mandatory or immediate:
            raise unsupported("mandatory" if mandatory else "immediate")
        envelope = message[1]._replace(exchange=exchange or "", routing_key=routing_key or "")
        cluster = self._cluster
        with self.connection.translating_errors():
            cluster.publish_blocking(message[0], envelope, timeout or confirm_timeout)

    # Consuming

    def _source(self, queue: str) -> Source:
        cluster = self._cluster
        if (source := cluster.private.get(queue) or self._shared.get(queue)) is None:
            retries = self.connection.is_running_worker
            source = SharedQueue(cluster.sender, cluster.topic_of(queue), self._on_arrival, retries)
            self._wait(source.start)
            self._shared[queue] = source
        return source

    def _on_arrival(self) -> None:
        self._arrived.set()
        if (connection := self.connection) is not None:
            connection.wake()

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        if prefetch_size:
            raise unsupported("prefetch_size")
        self._prefetch_count = prefetch_count or 0
        self._on_capacity()

    def _capacity(self) -> tuple[int, int]:
        """Return how many more messages this channel may acquire, and its limit."""
        ready = sum(len(source.ready) for source in tuple(self._shared.values()))
        if limit := self._prefetch_count:
            return limit - len(self._unacknowledged) - ready, limit
        return READ_AHEAD - ready, READ_AHEAD

    def _on_capacity(self) -> None:
        free, has_ready = self._capacity()[0], False
        for source in tuple(self._shared.values()):
            source.on_capacity(free)
            has_ready = has_ready or bool(source.ready)
        if has_ready:
            self._on_arrival()

    def basic_consume(
        self,
        queue: str,
        no_ack: bool,
        callback: Callable[[base.Message], object],
        consumer_tag: str,
        arguments: Mapping[str, Any] | None = None,
        **_: object,
    ) -> None:
        for name in arguments or ():
            raise unsupported(f"the argument {name} of a consumer of the queue {queue!r}")
        source = self._source(queue)
        self._subscriptions[consumer_tag] = Subscription(queue, source, callback, no_ack)
        if isinstance(source, SharedQueue):
            source.resume(self._capacity)
        else:
            source.notify = self._on_arrival
        self._on_arrival()

    def basic_cancel(self, consumer_tag: str, **_: object) -> None:
        """Stop a consumer. Celery also calls this in a signal handler, so it does not wait."""
        if (subscription := self._subscriptions.pop(consumer_tag, None)) is not None and self._pid == os.getpid():
            self._pause_unless_consumed(subscription.source)

    def _pause_unless_consumed(self, source: Source) -> None:
        if isinstance(source, SharedQueue):
            if any(one.source is source for one in tuple(self._subscriptions.values())):
                source.resume(self._capacity)
            else:
                source.pause()

    def deliver_one(self) -> bool:
        """Pass a message to a consumer's callback, if one has arrived. The consumers take turns."""
        is_full = 0 < self._prefetch_count <= len(self._unacknowledged)
        for tag, (_, source, callback, no_ack) in tuple(self._subscriptions.items()):
            self._check(source)
            if (no_ack or not is_full) and (one := source.take()) is not None:
                if (subscription := self._subscriptions.pop(tag, None)) is not None:
                    self._subscriptions[tag] = subscription
                self._deliver(callback, self._message(source, one, no_ack), one.record)
                return True
        return False

    def _deliver(
        self, callback: Callable[[base.Message], object], message: base.Message, record: ConsumerRecord[Any, Any]
    ) -> None:
        """A message for which a worker raises spends an attempt. Handing it back would end the next worker too."""
        connection = self.connection
        try:
            callback(message)
        except Exception as error:
            if isinstance(error, connection.connection_errors) or not connection.is_running_worker():
                raise
            log.exception("%s-%d, offset %d could not be handled", record.topic, record.partition, record.offset)
            if (held := self._unacknowledged.pop(message.delivery_tag, None)) is not None:
                held[0].fail(held[1])
                self._on_capacity()

    def _check(self, source: Source) -> None:
        if source.error is not None:
            with self.connection.translating_errors():
                raise source.error

    def _message(self, source: Source, one: Received, no_ack: bool) -> base.Message:
        envelope, tag = one.envelope, next(self._tags)
        route = {"exchange": envelope.exchange, "routing_key": envelope.routing_key}
        route["redelivered"] = source.is_redelivered(one)  # type: ignore[assignment]
        if no_ack:
            source.accept(one)
        else:
            self._unacknowledged[tag] = source, one
        if no_ack or not self._prefetch_count:
            self._on_capacity()
        return self.Message(
            body=one.record.value or b"",
            channel=self,
            delivery_tag=tag,
            content_type=envelope.content_type,
            content_encoding=envelope.content_encoding,
            headers=dict(envelope.headers),
            properties={**envelope.properties, "delivery_info": route},
            delivery_info=route,
        )

    def basic_get(self, queue: str, no_ack: bool = False, **_: object) -> base.Message | None:
        source = self._source(queue)
        if isinstance(source, PrivateQueue):
            self._wait(source.catch_up)
            one = source.take()
        else:
            one = source.take() or self._fetch_one(queue, source)
        return None if one is None else self._message(source, one, no_ack)

    def _fetch_one(self, queue: str, source: SharedQueue) -> Received | None:
        """Return None only if the brokers confirm that nothing waits."""
        deadline_s, is_drained = time.monotonic() + GET_S, False
        source.resume(lambda: (1 - len(source.ready), 1))
        try:
            while True:
                self._arrived = arrived = Event()
                if not source.ready:
                    block(arrived.wait(0.05))
                self._check(source)
                if (one := source.take()) is not None or time.monotonic() > deadline_s:
                    return one
                if is_drained:
                    return None
                is_drained = self._wait(self._cluster.is_drained, queue)  # the message may be on its way here
        finally:
            self._pause_unless_consumed(source)

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        for tag in [tag for tag in tuple(self._unacknowledged) if tag <= delivery_tag] if multiple else [delivery_tag]:
            if (held := self._unacknowledged.pop(tag, None)) is not None:
                held[0].accept(held[1])
        self._on_capacity()

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        if (held := self._unacknowledged.pop(delivery_tag, None)) is not None:
            source, one = held
            if requeue:
                self._wait(source.requeue, one)
            else:
                source.reject(one)
            self._on_capacity()

    def basic_recover(self, requeue: bool = False) -> None:
        for source in {source for source, _ in tuple(self._unacknowledged.values())}:
            self._wait(source.restore, self._take_unacknowledged(source))
        self._on_capacity()

    def flow(self, active: bool = True) -> None:
        raise unsupported("flow")

    def _take_unacknowledged(self, source: Source) -> list[Received]:
        tags = [tag for tag, held in tuple(self._unacknowledged.items()) if held[0] is source]
        return [held[1] for tag in tags if (held := self._unacknowledged.pop(tag, None)) is not None]

    def close(self) -> None:
        """Hand back the messages that are not acknowledged. Those of a forked child belong to its parent."""
        if self.closed:
            return
        self.closed, self._subscriptions = True, {}
        try:
            if self._pid == os.getpid() and (self._shared or self._unacknowledged):
                self._wait(self._close_sources)
        finally:
            connection, self.connection = self.connection, None
            connection.channels.remove(self)

    async def _close_sources(self) -> None:
        async with anyio.create_task_group() as group:
            for source in self._shared.values():
                group.start_soon(partial(source.close, self._take_unacknowledged(source)))
        for other in {source for source, _ in self._unacknowledged.values()}:
            await other.restore(self._take_unacknowledged(other))
