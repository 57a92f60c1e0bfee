"""Runs a topology in a test, without a broker: records go in, results come out, and time is what the test says.

As Kafka's TopologyTestDriver: every topic has one partition, and each record is followed by a commit.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Any, Generic, TypeVar

from ottla.streams.config import StreamsConfig
from ottla.streams.core.collector import OutputRecord
from ottla.streams.core.task import Task
from ottla.streams.errors import UnknownTopicError
from ottla.streams.records import NO_HEADERS, Headers, InputRecord, Record, checked_timestamp
from ottla.streams.runtime.bridge import EventLoop
from ottla.streams.serdes import Serde
from ottla.streams.stores.typed import KeyValueStore, TimestampedKeyValueStore, VersionedKeyValueStore
from ottla.streams.stores.windowed import SessionStore, WindowStore
from ottla.streams.topology import Topology

K = TypeVar("K")
V = TypeVar("V")
S = TypeVar("S")


class TestInputTopic(Generic[K, V]):
    """Writes records to an input topic. Made by `TopologyTestDriver.create_input_topic`."""

    __test__ = False  # to pytest

    def __init__(
        self, driver: TopologyTestDriver, topic: str, serdes: tuple[Serde[K], Serde[V]], start_ms: int, advance_ms: int
    ) -> None:
        self._driver = driver
        self._topic = topic
        self._key, self._value = serdes
        self._now_ms = start_ms
        self._advance_ms = advance_ms

    def pipe_input(
        self, key: K | None, value: V | None, timestamp: int | None = None, headers: Headers = NO_HEADERS
    ) -> None:
        """Write a record, and process all that follows from it.

        Args:
            timestamp: In milliseconds. By default the topic's own time, which `auto_advance_ms` moves on with each
                record.
        Raises: StreamsError, as the application would.
        """
        if timestamp is None:
            timestamp = self._now_ms
            self._now_ms += self._advance_ms
        key_data = None if key is None else self._key.serialize(key)
        value_data = None if value is None else self._value.serialize(value)
        self._driver.pipe_record(self._topic, key_data, value_data, checked_timestamp(timestamp), headers)

    def pipe_record(self, record: Record[K, V]) -> None:
        self.pipe_input(*record)

    def pipe_key_value_list(self, records: Iterable[tuple[K, V]]) -> None:
        for key, value in records:
            self.pipe_input(key, value)

    def advance_time(self, advance_ms: int) -> None:
        """Move the topic's own time on."""
        if advance_ms < 0:
            raise ValueError(f"advance_ms must not be negative, got {advance_ms}")
        self._now_ms += advance_ms


class TestOutputTopic(Generic[K, V]):
    """Reads what was written to a topic. Made by `TopologyTestDriver.create_output_topic`."""

    __test__ = False  # to pytest

    def __init__(self, records: deque[OutputRecord], topic: str, serdes: tuple[Serde[K], Serde[V]]) -> None:
        self._records = records
        self._topic = topic
        self._key, self._value = serdes

    def read_record(self) -> Record[K, V]:
        """The next record. Raises UnknownTopicError if there is none."""
        if not self._records:
            raise UnknownTopicError(f"nothing more was written to topic {self._topic}")
        raw = self._records.popleft()
        key: Any = None if raw.key is None else self._key.deserialize(raw.key)
        value: Any = None if raw.value is None else self._value.deserialize(raw.value)
        return Record(key, value, raw.timestamp, raw.headers)

    def read_value(self) -> V:
        return self.read_record().value

    def read_key_value(self) -> tuple[K, V]:
        record = self.read_record()
        return record.key, record.value

    def read_records_to_list(self) -> list[Record[K, V]]:
        """All that is left."""
        return [self.read_record() for _ in range(len(self._records))]

    def read_key_values_to_list(self) -> list[tuple[K, V]]:
        return [(record.key, record.value) for record in self.read_records_to_list()]

    def read_key_values_to_map(self) -> dict[K, V]:
        """The last value of each key, of all that is left."""
        return dict(self.read_key_values_to_list())

    def read_values_to_list(self) -> list[V]:
        return [record.value for record in self.read_records_to_list()]

    def is_empty(self) -> bool:
        return not self._records

    def get_queue_size(self) -> int:
        return len(self._records)


class TopologyTestDriver:
    """Runs one instance of a topology. Also a context manager, which closes it.

    Args:
        config: As for the application, by Kafka's dotted names or parsed.
        initial_wall_clock_time_ms: Where its clock begins. It moves with `advance_wall_clock_time` only.
        kafka_exact: Do as Kafka Streams 4.3 does where that loses results: see "Differences" in docs/streams.md.
    """

    def __init__(
        self,
        topology: Topology,
        config: StreamsConfig | Mapping[str, Any] | None = None,
        *,
        initial_wall_clock_time_ms: int = 0,
        kafka_exact: bool = False,
    ) -> None:
        if not isinstance(config, StreamsConfig):
            config = StreamsConfig.parse(config or {}, kafka_exact=kafka_exact)
        elif kafka_exact:
            config = replace(config, kafka_exact=True)
        self.config = config
        self.topology = topology
        self._now_ms = initial_wall_clock_time_ms
        self._produced: dict[str, deque[OutputRecord]] = {}
        self._written: set[str] = set()
        self._offsets: dict[str, int] = {}
        global_groups = [number for number, names in enumerate(topology.subtopologies()) if topology.is_global(names)]
        self._global: Task | None = None
        if global_groups:
            self._global = Task(topology, config, now_ms=self._now_ms, subtopologies=global_groups)
        global_stores = self._global.state.stores if self._global is not None else {}
        self._task = Task(topology, config, now_ms=self._now_ms, global_stores=global_stores, background=EventLoop())

    def __enter__(self) -> TopologyTestDriver:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    # ---- topics ----

    def create_input_topic(
        self,
        topic: str,
        key_serde: Serde[K] | None = None,
        value_serde: Serde[V] | None = None,
        *,
        start_timestamp_ms: int | None = None,
        auto_advance_ms: int = 0,
    ) -> TestInputTopic[K, V]:
        """A topic to write to. Serdes that are not given are the application's defaults, here and below."""
        start_ms = self._now_ms if start_timestamp_ms is None else start_timestamp_ms
        return TestInputTopic(self, topic, self._serdes(key_serde, value_serde), start_ms, auto_advance_ms)

    def create_output_topic(
        self, topic: str, key_serde: Serde[K] | None = None, value_serde: Serde[V] | None = None
    ) -> TestOutputTopic[K, V]:
        """A topic to read from. Each record comes out once, whoever reads it."""
        return TestOutputTopic(self._records_of(topic), topic, self._serdes(key_serde, value_serde))

    def produced_topic_names(self) -> set[str]:
        """Topics that something was written to, those of the application's own included."""
        return set(self._written)

    def _serdes(self, key: Serde[Any] | None, value: Serde[Any] | None) -> tuple[Serde[Any], Serde[Any]]:
        return key or self.config.default_key_serde, value or self.config.default_value_serde

    def _records_of(self, topic: str) -> deque[OutputRecord]:
        return self._produced.setdefault(topic, deque())

    # ---- time and records ----

    def pipe_record(self, topic: str, key: bytes | None, value: bytes | None, timestamp: int, headers: Headers) -> None:
        """Write a record's bytes. Raises UnknownTopicError if no source reads the topic."""
        if not self._feed(topic, key, value, timestamp, headers, then_work=True):
            raise UnknownTopicError(f"topic {topic} is no input of this topology")

    def advance_wall_clock_time(self, advance_ms: int) -> None:
        """Move the clock, and have done what was scheduled for that time."""
        if advance_ms < 0:
            raise ValueError(f"advance_ms must not be negative, got {advance_ms}")
        self._now_ms += advance_ms
        self._task.context.now_ms = self._now_ms
        self._task.punctuate_wall_clock()
        self._task.commit()
        self._work()

    def _feed(
        self,
        topic: str,
        key: bytes | None,
        value: bytes | None,
        timestamp: int,
        headers: Headers,
        *,
        then_work: bool = False,
    ) -> bool:
        record = InputRecord(self._offsets.get(topic, 0), timestamp, key, value, headers)
        found = False
        queue = _matching(topic, self._task.inputs.queues)
        if queue is not None:
            self._offsets[topic] = record.offset + 1
            found = True
            self._task.inputs.add_records(queue, [record])
            if then_work:
                self._work()
        if self._global is not None and topic in self._global.inputs.queues:
            self._offsets[topic] = record.offset + 1
            found = True
            self._global.context.now_ms = self._now_ms
            self._global.inputs.add_records(topic, [record])
            self._global.process()
            self._global.commit()
            self._global.collector.take_records()
        return found

    def _work(self) -> None:
        task = self._task
        self._collect()
        while task.is_processable():
            task.process()
            task.commit()
            self._collect()

    def _collect(self) -> None:
        for record in self._task.collector.take_records():
            self._written.add(record.topic)
            self._records_of(record.topic).append(record)
            self._feed(record.topic, record.key, record.value, record.timestamp, record.headers)

    # ---- stores ----

    def get_all_state_stores(self) -> dict[str, Any]:
        """All stores by their names, global ones included."""
        return self._task.state.stores | (self._global.state.stores if self._global is not None else {})

    def get_state_store(self, name: str) -> Any:
        """A store, or None. The methods below also check its kind."""
        return self.get_all_state_stores().get(name)

    def get_key_value_store(self, name: str) -> KeyValueStore[Any, Any] | None:
        return self._store(name, KeyValueStore)

    def get_timestamped_key_value_store(self, name: str) -> TimestampedKeyValueStore[Any, Any] | None:
        """The store of a table."""
        return self._store(name, TimestampedKeyValueStore)

    def get_versioned_key_value_store(self, name: str) -> VersionedKeyValueStore[Any, Any] | None:
        return self._store(name, VersionedKeyValueStore)

    def get_window_store(self, name: str) -> WindowStore[Any, Any] | None:
        return self._store(name, WindowStore)

    def get_session_store(self, name: str) -> SessionStore[Any, Any] | None:
        return self._store(name, SessionStore)

    def _store(self, name: str, kind: type[S]) -> S | None:
        store = self.get_state_store(name)
        return store if isinstance(store, kind) else None

    def close(self) -> None:
        """End the processors."""
        self._task.close()
        if self._global is not None:
            self._global.close()


def _matching(topic: str, inputs: Collection[str]) -> str | None:
    """The input with this name, or the pattern that matches it."""
    if topic in inputs:
        return topic
    return next((pattern for pattern in inputs if re.fullmatch(pattern, topic)), None)
