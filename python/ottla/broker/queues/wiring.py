"""Wires job queues. A broker whose cluster has no queue imports nothing else of this package, and starts no task."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from ottla._common.queues import DELAY_SUFFIX, DELAYED_JOBS, QUEUE_BYTES, delay_topic
from ottla.broker.config import ResourceType
from ottla.broker.config.queues import delay_target, queue_group
from ottla.broker.metadata.core.image import ConfigResource
from ottla.broker.observability.metrics import Family
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane, Partition, Request
    from ottla.broker.metadata.runtime import MetadataPublisher, Published
    from ottla.broker.network.connection import Connection
    from ottla.broker.network.connections import Network
    from ottla.broker.queues.delays import Delays
    from ottla.broker.queues.sizes import QueueSizes
    from ottla.broker.replication.wiring import Replication
    from ottla.broker.rpc.broker_peers import BrokerPeers
    from ottla.broker.share.wiring import Share
    from ottla.broker.storage.wiring import Storage

METRICS_TIMEOUT_S: Final = 2.0


class Queues:
    def __init__(
        self,
        plane: DataPlane,
        metadata: MetadataPublisher,
        peers: BrokerPeers,
        network: Network,
        storage: Storage,
        replication: Replication,
        share: Share,
    ) -> None:
        self._plane, self._metadata, self._peers = plane, metadata, peers
        self._storage, self._leaders, self._states = storage, replication.leaders, share.states
        self._services: trio.Nursery
        self._parts: tuple[Delays, QueueSizes] | None = None
        self._names: set[str] = set()
        self._was_registered = False
        network.on_queue_size_query = self._on_query
        storage.before_retention = self._before_retention
        replication.figures |= {QUEUE_BYTES: self._partition_bytes, DELAYED_JOBS: self._delayed_jobs}

    def start(self, services: trio.Nursery) -> None:
        self._services = services

    def _open(self) -> tuple[Delays, QueueSizes]:
        if self._parts is None:
            from ottla.broker.queues.delays import Delays
            from ottla.broker.queues.level import Context
            from ottla.broker.queues.sizes import QueueSizes

            metadata = self._metadata
            context = Context(
                plane=self._plane,
                leaders=self._leaders,
                node_id=metadata.node_id,
                image=lambda: metadata.image,
                disk_threads=self._storage.disk_threads,
                services=self._services,
            )
            self._parts = Delays(context), QueueSizes(context, self._peers, self._states, self._storage.bucket)
        return self._parts

    def on_published(self, published: Published) -> None:
        image, delta = published.image, published.delta

        def is_queue(name: str) -> bool:
            of_queue, of_delayed = (image.config(ResourceType.TOPIC, each) for each in (name, delay_topic(name)))
            return bool(queue_group(of_queue) or delay_target(of_delayed))

        configured = {resource.name for resource in delta.changed_configs if resource.type == ResourceType.TOPIC}
        moved = {image.topics[topic_id].name for topic_id in delta.changed_partitions} if self._names else set()
        touched = {each for name in configured | moved for each in (name, name.removesuffix(DELAY_SUFFIX))}
        if published.is_retry or published.is_registered != self._was_registered:
            touched |= self._names
        self._was_registered = published.is_registered
        if changed := sorted(name for name in touched if name in self._names or is_queue(name)):
            self._names = self._names.difference(changed).union(filter(is_queue, changed))
            delays, sizes = self._open()
            sizes.update(changed)
            delays.update(list(map(delay_topic, changed)), published)

    def on_high_watermark(self, topic: str, index: int) -> None:
        if self._parts is not None and (level := self._parts[0].level(topic, index)) is not None:
            level.on_high_watermark()

    async def drain(self) -> None:
        if self._names:
            await self._open()[0].drain()

    def _on_query(self, connection: Connection, query: Request) -> None:
        self._open()[1].on_query(connection, query)

    async def _before_retention(self) -> None:
        if self._names:
            await self._open()[1].before_retention()

    async def _partition_bytes(self, native: Partition) -> int:
        return await self._open()[1].partition_bytes(native)

    async def _delayed_jobs(self, native: Partition) -> int:
        if (level := self._open()[0].level(native.topic, native.partition)) is not None:
            return await level.count_jobs()
        resource = ConfigResource(ResourceType.TOPIC, native.topic)
        is_opening = delay_target(self._metadata.committed_configs.get(resource, {}))
        raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE if is_opening else ErrorCode.UNSUPPORTED_VERSION)

    async def families(self) -> list[Family]:
        """Return the metrics. Each broker reports the partitions that it leads, so sum them over the cluster."""
        if not self._names:
            return []
        delays, sizes = self._open()
        delayed, used = Counter[str](), Counter[str]()
        with trio.move_on_after(METRICS_TIMEOUT_S):
            for level in [level for level in delays if level.is_leader]:
                with suppress(KafkaError, OSError):
                    delayed[level.queue] += await level.count_jobs()
            for name, queue in list(sizes.queues.items()):
                if (size_bytes := await sizes.led_bytes(queue)) is not None:
                    used[name] = size_bytes
        limits = {name: queue.max_bytes for name, queue in sizes.queues.items() if queue.max_bytes is not None}

        def family(name: str, kind: str, about: str, by_queue: dict[str, int]) -> Family:
            found = Family(name, kind, about)
            for queue in sorted(self._names):
                if kind == "counter" or queue in by_queue:
                    found.add(by_queue.get(queue, 0), {"queue": queue})
            return found

        released, rejected = delays.context.released, delays.context.rejected
        return [
            family("ottla_queue_delayed_jobs", "gauge", "Delayed jobs in the partitions that it leads.", delayed),
            family("ottla_queue_bytes", "gauge", "Unfinished and delayed jobs in the partitions that it leads.", used),
            family("ottla_queue_max_bytes", "gauge", "The size at which a queue rejects producers.", limits),
            family(
                "ottla_queue_full_total", "counter", "Produce requests that a full queue rejected.", sizes.rejections
            ),
            family("ottla_queue_released_jobs_total", "counter", "Delayed jobs that entered their queue.", released),
            family(
                "ottla_queue_rejected_jobs_total", "counter", "Due jobs that were rejected and delayed again.", rejected
            ),
        ]
