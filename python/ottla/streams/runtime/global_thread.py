"""The thread that maintains an instance's global stores. Source: Kafka's GlobalStreamThread."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Final

from ottla.client import TopicPartition
from ottla.errors import KafkaError
from ottla.streams.core.task import Task
from ottla.streams.errors import StreamsError
from ottla.streams.runtime.bridge import Bridge
from ottla.streams.runtime.client import ThreadClient
from ottla.streams.runtime.environment import Environment
from ottla.streams.runtime.registry_outage import wait_in_registry_outages
from ottla.streams.runtime.stream_task import wall_ms
from ottla.streams.stores.memory import MemoryEngines, MemoryKeyValues

BACKOFF_S: Final = 0.1


class _SharedKeyValues(MemoryKeyValues):
    """Written by the global thread, and read by the stream threads."""

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        super().__init__()
        self._lock = threading.Lock()

    def put(self, key: bytes, value: bytes | None) -> None:
        with self._lock:
            super().put(key, value)

    def first_key(self) -> bytes | None:
        with self._lock:
            return super().first_key()

    def range(self, first: bytes | None, last: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        with self._lock:
            return super().range(first, last, reverse=reverse)


class _SharedEngines(MemoryEngines):
    def key_values(self, name: str) -> MemoryKeyValues:
        return _SharedKeyValues()


class GlobalThread:
    def __init__(self, environment: Environment, on_error: Callable[[BaseException], object]) -> None:
        """Raises StreamsError if a processor fails to initialize."""
        topology = environment.topology
        groups = [number for number, names in enumerate(topology.subtopologies()) if topology.is_global(names)]
        self._counts: dict[str, int] = {}
        self._task = Task(
            topology,
            environment.config,
            now_ms=wall_ms(),
            subtopologies=groups,
            engines=_SharedEngines(),
            partition_count=self._partition_count,
        )
        self._environment = environment
        self._on_error = on_error
        name = f"{environment.settings.application_id}-global"
        self._client = ThreadClient(environment.settings, name)
        self._is_stopping = False
        self._thread = threading.Thread(target=self._main, name=name, daemon=True)
        environment.global_stores = self._task.state.stores

    def _partition_count(self, topic: str) -> int:
        return self._counts[topic]

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._is_stopping = True

    def join(self, timeout_s: float) -> None:
        self._thread.join(timeout_s)

    def _main(self) -> None:
        wait_in_registry_outages(self._thread.name, lambda: self._is_stopping)
        bridge = Bridge()
        try:
            with bridge.enter(self._client):
                ends: dict[TopicPartition, int] | None = None
                while not self._is_stopping:
                    try:
                        if ends is None:
                            ends = self._begin(bridge.call)
                        self._add_partitions(bridge.call, ends)
                        self._read(bridge, ends)
                    except KafkaError as error:
                        if not error.retriable:
                            raise
                        time.sleep(BACKOFF_S)
            self._task.close()
        except BaseException as error:
            self._on_error(error)
        finally:
            self._environment.has_global_stores.set()

    def _begin(self, call: Callable[..., Any]) -> dict[TopicPartition, int]:
        topics = self._environment.topology.global_topics
        counts: dict[str, int] = call(self._client.partition_counts, topics)
        for topic in topics:
            if topic not in counts:
                raise StreamsError(f"the global store {topics[topic]} reads topic {topic}, which does not exist")
        self._counts = counts
        partitions = [TopicPartition(topic, partition) for topic in topics for partition in range(counts[topic])]
        bounds = call(self._client.bounds, partitions)
        call(self._client.assign, {partition: found.first for partition, found in bounds.items()}, {})
        return {partition: found.end for partition, found in bounds.items()}

    def _add_partitions(self, call: Callable[..., Any], ends: dict[TopicPartition, int]) -> None:
        """Start to read the partitions that the stream threads have discovered since."""
        environment = self._environment
        counts = environment.layout.counts if hasattr(environment, "layout") else {}
        known = {TopicPartition(t, p) for t in environment.topology.global_topics for p in range(counts.get(t, 0))}
        if added := known - ends.keys():
            self._counts = self._counts | dict(counts)
            bounds = call(self._client.bounds, added)
            call(self._client.assign, dict.fromkeys(ends) | {p: found.first for p, found in bounds.items()}, {})
            ends |= {partition: found.end for partition, found in bounds.items()}

    def _read(self, bridge: Bridge, ends: dict[TopicPartition, int]) -> None:
        task = self._task
        for partition, slices in self._client.poll(bridge, self._environment.settings.poll_ms, set()).inputs.items():
            task.context.set_wall_clock(wall_ms())
            for records in slices:
                task.inputs.add(partition.topic, records)
            while task.inputs.ready:
                task.process()
            task.commit()
            task.collector.take_rows()
        if not self._environment.has_global_stores.is_set():
            positions = bridge.call(self._client.positions)
            if all(
                (positions[partition].offset if partition in positions else 0) >= end for partition, end in ends.items()
            ):
                self._environment.has_global_stores.set()
