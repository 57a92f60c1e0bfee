"""The state that all of a process's kombu connections to one cluster share: its clients, and its private queues."""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Mapping, Sequence
from typing import Any, Final
from weakref import WeakSet

import anyio
from kombu.exceptions import OperationalError

from ottla._adapters import Sender, topic_name, wait
from ottla._common.queues import delay_topic
from ottla.celery._exchanges import Binding, Exchanges
from ottla.celery._messages import Envelope
from ottla.celery._queues import PrivateQueue
from ottla.client import Admin, TopicPartition
from ottla.client.lowlevel import BOOTSTRAP_NODE
from ottla.errors import KafkaError

_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_ONLY_BOUND: Final = re.compile(r".*\.pidbox|(bcast|celeryev)\..*", re.DOTALL)
"""Celery's private queues to which nothing is sent by name. They need not read the default exchange."""
TRANSIENT: Final = 1
"""The `delivery_mode` of events, commands and replies."""


def is_private(name: str, *, exclusive: bool, is_temporary: bool) -> bool:
    """Whether a declaration is that of a queue for one process. Several may share a temporary one with a fixed name."""
    return exclusive or name.endswith(".pidbox") or (is_temporary and _UUID.search(name) is not None)


class Cluster:
    """Routes messages, and manages queues. Coroutines run on the client thread."""

    def __init__(self, servers: Sequence[str], prefix: str, options: Mapping[str, Any]) -> None:
        self.sender = Sender(servers, options)
        self.exchanges = Exchanges(self.sender, prefix)
        self.private: dict[str, PrivateQueue] = {}
        self.pid = os.getpid()
        self.users: WeakSet[object] = WeakSet()
        self._prefix = prefix
        self.sender.start()

    def topic_of(self, queue: str) -> str:
        return topic_name(queue, self._prefix)

    async def probe(self, server: str | None, timeout_s: float | None) -> None:
        """Raise `KafkaError` or `TimeoutError` unless this broker, or any, responds and accepts the login."""
        with anyio.fail_after(timeout_s):
            if server is None:
                await self.sender.admin.network.refresh([])
            else:
                async with Admin(server, **self.sender.common) as admin:
                    await admin.network.connection(BOOTSTRAP_NODE)  # one attempt, so that kombu tries the next URL

    async def exists(self, queue: str) -> bool:
        """Whether the brokers have a queue of this name."""
        return await self.sender.exists(self.topic_of(queue))

    async def declare_private(self, name: str, owner: object, ttl_s: float | None) -> None:
        if (queue := self.private.get(name)) is None:
            queue = self.private[name] = PrivateQueue(self.sender, self.exchanges, ttl_s)
        queue.owners.add(owner)
        if not _ONLY_BOUND.fullmatch(name):
            await queue.bind(Binding("", "direct", name, name))

    async def bind(self, binding: Binding) -> None:
        await self.private.get(binding.queue, self.exchanges).bind(binding)

    async def unbind(self, queue: str, exchange: str, pattern: str) -> None:
        if queue in self.private:
            self.private[queue].unbind(exchange, pattern)
        else:
            await self.exchanges.unbind(
                lambda one: (one.queue, one.exchange, one.pattern) == (queue, exchange, pattern)
            )

    async def size(self, queue: str) -> int:
        """Return the number of messages that wait for a consumer, for their time, or for their next attempt."""
        if queue in self.private:
            return len(self.private[queue].ready)
        found = await self.sender.admin.queues.describe(self.topic_of(queue))
        if found.jobs is None or found.delayed is None:
            raise OperationalError(f"the messages of {queue!r} could not be counted: {dict(found.errors)}")
        return found.jobs.waiting + found.jobs.retrying + found.delayed

    async def is_drained(self, queue: str) -> bool:
        """Whether the brokers confirm that a consumer can get no message now."""
        admin, topic = self.sender.admin, self.topic_of(queue)
        (view,) = await admin.topics.describe([topic])
        jobs = await admin.groups.job_counts(topic, [TopicPartition(topic, index) for index in view.partitions])
        return jobs is not None and not jobs.waiting

    async def purge(self, queue: str) -> int:
        """Delete the messages that `size` counts, and return their number."""
        if queue not in self.private and not await self.exists(queue):
            return 0
        count = await self.size(queue)
        if queue in self.private:
            self.private[queue].ready.clear()
        elif count:
            topics, topic = self.sender.admin.topics, self.topic_of(queue)
            for name in delay_topic(topic), topic:  # the direction in which jobs move
                (view,) = await topics.describe([name])
                await topics.delete_records({TopicPartition(name, index): -1 for index in view.partitions})
        return count

    async def delete(self, queue: str) -> None:
        if (private := self.private.pop(queue, None)) is not None:
            await private.close()
        elif await self.exists(queue):
            await self.exchanges.unbind(lambda one: one.queue == queue)
            self.sender.evict(topic := self.topic_of(queue))
            await self.sender.admin.queues.delete(topic)

    def publish_blocking(self, body: bytes, envelope: Envelope, timeout_s: float | None) -> None:
        """Like `publish`, from another thread. A task for a known queue needs no task on the client thread."""
        if (
            timeout_s is None
            and not envelope.exchange
            and self.sender.knows(topic := self.topic_of(envelope.routing_key))
        ):
            self.sender.send_blocking(topic, body, envelope.record_headers(), envelope.delay_ms)
        else:
            wait(self.publish, body, envelope, timeout_s=timeout_s)

    async def publish(self, body: bytes, envelope: Envelope) -> None:
        """Write a message to each of its queues. Raises `ValueError` for a task that has none."""
        headers, queues = envelope.record_headers(), await self._route(envelope)
        if not queues and envelope.is_task:
            where = f"the exchange {envelope.exchange!r} with the routing key {envelope.routing_key!r}"
            raise ValueError(f"no queue is bound to {where}: start its worker once, or pass queue=")
        for queue in queues:
            if queue:
                await self.sender.send(self.topic_of(queue), body, headers, envelope.delay_ms)
            else:
                topic, key = await self.exchanges.ensure_topic_of(envelope.exchange), envelope.routing_key.encode()
                try:
                    await self.sender.producer.send_and_wait(topic, body, key=key, partition=0, headers=headers)
                except KafkaError:
                    self.exchanges.evict(topic)
                    raise

    async def _route(self, envelope: Envelope) -> set[str]:
        """Return the names of a message's queues. The empty name stands for private queues."""
        exchange, key = envelope.exchange, envelope.routing_key
        if not exchange:
            if envelope.is_task and key in self.private:
                problem = "each process would have its own copy, and lose it on exit"
                raise ValueError(f"a task cannot be sent to the exclusive or auto_delete queue {key!r}: {problem}")
            is_reply = not envelope.is_task and _UUID.search(key) is not None and not await self.exists(key)
            return {"" if is_reply or key in self.private else key} if key else set()
        is_transient = envelope.properties.get("delivery_mode") == TRANSIENT and not envelope.is_task
        if not (is_transient and self.exchanges.is_fresh and self.exchanges.queues(exchange, key)):
            await self.exchanges.refresh()
        queues = self.exchanges.queues(exchange, key)
        if exchange == key and key not in self.private and await self.exists(key):
            queues.add(key)  # see `Binding.is_implicit`
        return queues

    async def _release(self, user: object, is_last: bool) -> None:
        for name, queue in list(self.private.items()):
            queue.owners.discard(user)
            if not queue.owners and self.private.get(name) is queue:
                await self.delete(name)
        if is_last:
            await self.exchanges.close()
            await self.sender.close()


_clusters: dict[str, Cluster] = {}
_lock = threading.Lock()


def acquire(user: object, servers: Sequence[str], prefix: str, options: Mapping[str, Any]) -> Cluster:
    """Return this process's `Cluster` for these settings. It stays open until each user has released it."""
    key = repr((sorted(servers), prefix, sorted(options.items())))
    with _lock:
        if (cluster := _clusters.get(key)) is None:
            cluster = _clusters[key] = Cluster(servers, prefix, options)
        cluster.users.add(user)
    return cluster


def release(user: object, cluster: Cluster) -> None:
    """Delete the private queues that only this user has declared, and close the clients after the last user."""
    with _lock:
        cluster.users.discard(user)
        if is_last := not cluster.users:
            del _clusters[next(key for key, one in _clusters.items() if one is cluster)]
    wait(cluster._release, user, is_last)


def _after_fork() -> None:
    global _lock  # noqa: PLW0603
    _lock = threading.Lock()
    _clusters.clear()


os.register_at_fork(after_in_child=_after_fork)
