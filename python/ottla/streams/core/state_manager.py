"""The state stores of a task and their changelogs. Source: Kafka's ProcessorStateManager."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import repeat
from typing import Any, Final

from ottla.streams.config import log_and_fail
from ottla.streams.core.collector import ChangelogTooLarge, header_bytes, too_large
from ottla.streams.core.context import TaskContext
from ottla.streams.core.error_handling import HandledError, attribute_error, cause, nodes_in_traceback, should_fail
from ottla.streams.core.sink import SinkNode
from ottla.streams.describe import java_hash_order
from ottla.streams.errors import ProcessorStateError, StorageError, StreamsError
from ottla.streams.node_specs import ProcessorSpec
from ottla.streams.records import Headers, SourceRecord
from ottla.streams.stores.builders import StoreSetup
from ottla.streams.stores.cache import Cache, CacheBudget
from ottla.streams.stores.engine import Engines
from ottla.streams.stores.memory import MemoryEngines
from ottla.streams.stores.typed import StateStore
from ottla.streams.topology import Topology

_WINDOW_BYTES: Final = 16
"""The most that a window adds to the key of a changelog record."""


class _ChangeLog:
    """Appends a store's changelog records to the task's collector. Implements `ChangeLog`."""

    __slots__ = ("_collector", "_context", "_partition", "_store", "_topic", "_topology")

    def __init__(self, context: TaskContext, topic: str, topology: Topology, store: str) -> None:
        self._context, self._collector, self._partition = context, context.collector, context.partition
        self._topic, self._topology, self._store = topic, topology, store

    def append(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        collector, row = self._collector, (self._topic, self._partition, key, value, timestamp, headers)
        size = len(key) + len(value or b"")
        if headers:
            size += header_bytes(headers)
        if size <= collector.record_bytes_max:
            collector.rows.append(row)
            return
        # The store has changed, so no handler may skip the record. A processor may catch the error. Queue the record
        # anyway, so that the commit fails too.
        node, error = self._topology.users_of(self._store)[0], too_large(f"a record for {self._topic}", size)
        should_fail(self._context, log_and_fail, node, error)
        collector.rows.append(row)
        raise HandledError(node, error)

    def check_size(self, key: bytes, value: bytes | None) -> None:
        """Raise ChangelogTooLarge before a store accepts a write that it could not log."""
        if (size := len(key) + len(value or b"") + _WINDOW_BYTES) > self._collector.record_bytes_max:
            raise ChangelogTooLarge(*too_large(f"a record for {self._topic}", size).args)

    def extend(
        self, keys: list[bytes], values: list[bytes | None], timestamps: list[int], headers: list[Headers]
    ) -> None:
        if not self._collector.extend(self._topic, repeat(self._partition), keys, values, timestamps, headers):
            for row in zip(keys, values, timestamps, headers, strict=True):
                self.append(*row)


class StateManager:
    """Creates, restores, flushes and closes the stores."""

    def __init__(
        self, topology: Topology, context: TaskContext, budget: CacheBudget | None, engines: Engines | None
    ) -> None:
        self.stores: dict[str, Any] = {}
        self.changelogs: dict[str, str] = {}
        """Changelog topic -> store."""
        self.caches: list[Cache] = []
        self.budget = budget or CacheBudget(context.config.cache_max_bytes)
        self._topology, self._context, self._engines = topology, context, engines or MemoryEngines()

    def connect(self, processor: ProcessorSpec) -> None:
        """Give a processor its stores. They are flushed in the order of their creation, which is Kafka's."""
        for name in java_hash_order(processor.stores):
            if name not in self.stores:
                self.stores[name] = self._create(name)
            self._context.stores[processor.name, name] = self.stores[name]

    def _create(self, name: str) -> StateStore:
        topology, config = self._topology, self._context.config
        builder = topology.stores.get(name) or topology.global_stores[name]
        is_global = name in topology.global_stores
        topic = None if is_global else topology.changelog_topic(name, config.application_id)
        log = _ChangeLog(self._context, topic, topology, name) if topic is not None and builder.logging else None
        if topic is not None:
            self.changelogs[topic] = name
        budget = self.budget if builder.caching and config.cache_max_bytes and not is_global else None
        engines = MemoryEngines() if builder.in_memory and not is_global else self._engines
        own_topic = builder.topic(config.application_id)
        store = builder.build(StoreSetup(config, self._context, log, budget, engines, own_topic, is_global))
        if log is not None and config.production_handler is not log_and_fail and hasattr(store, "check_size"):
            store.check_size = log.check_size
        if (cache := getattr(store, "_cache", None)) is not None:
            self.caches.append(cache)
        return store

    def restore(self, topic: str, records: Sequence[SourceRecord]) -> None:
        """Apply changelog records, before `Task.open`. Raises ProcessorStateError."""
        store = self.changelogs[topic]
        if (restore_all := getattr(self.stores[store], "restore_all", None)) is not None and restore_all(records):
            return
        restore = self.stores[store].restore
        for record in records:
            try:
                if record.key is not None:
                    restore(record.key, record.value, record.timestamp, record.headers)
            except StorageError:
                raise
            except Exception as error:
                node = self._topology.users_of(store)[0]
                where = f"{topic}-{self._context.partition} offset {record.offset}"
                text = f"{node}: the record at {where} does not fit store {store}. Did another topology write it?"
                raise ProcessorStateError(text, node=node) from error

    def flush(self) -> None:
        """Flush every store, then raise the first StreamsError, if any."""
        first: StreamsError | None = None
        for store in self.stores.values():
            try:
                _flush(store)
            except StreamsError as error:
                first = first or error
        if first is not None:
            raise first

    def close(self) -> None:
        for store in self.stores.values():
            if hasattr(store, "close"):
                store.close()


def _flush(store: StateStore) -> None:
    try:
        store.flush()
    except Exception as error:
        if isinstance(error, StreamsError) and not any(
            method == "process" and not isinstance(node, SinkNode) for method, node in nodes_in_traceback(error)
        ):
            raise  # as in Kafka, only the errors of processors are wrapped
        failed = attribute_error(error, f" while store {store.name} was flushed")
        raise ProcessorStateError(str(failed), node=failed.node) from cause(error)
