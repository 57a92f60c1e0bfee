"""A task: one partition of each topic of some nodes, with its own copies of the nodes and stores. Pure: no I/O, no
clock.

Records go in with `add_records`. `process` handles the next one, `commit` writes what caches hold. What shall be
written to topics, changelogs included, piles up until `take_output`. Source: Kafka's StreamTask and
RecordCollectorImpl.
"""

from __future__ import annotations

import sys
import traceback
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from ottla.streams.config import ErrorHandler, FailedRecord, StreamsConfig, log_and_fail
from ottla.streams.describe import java_hash_order
from ottla.streams.errors import ProcessorStateError, StorageError, StreamsError
from ottla.streams.heap import Heap
from ottla.streams.operators.batched import Background, Holding, MapBatches
from ottla.streams.operators.foreign_key import Subscribe
from ottla.streams.operators.node import Node, PassThrough, Process
from ottla.streams.operators.stateless import Branch
from ottla.streams.operators.stream_join import Remember
from ottla.streams.processor import Cancellable, Punctuator, TimeKind, WrappedNode
from ottla.streams.queues import NO_SOURCE, InputRecord, PunctuationQueue, Queued, RecordQueue, Source
from ottla.streams.records import NO_HEADERS, NO_TIMESTAMP, Headers
from ottla.streams.sink import OutputRecord, OutputRow, SinkNode, header_bytes, too_large
from ottla.streams.stores.builders import StoreSetup
from ottla.streams.stores.cache import CacheBudget
from ottla.streams.stores.engine import Engines
from ottla.streams.stores.memory import MemoryEngines
from ottla.streams.stores.typed import ChangeLog, StateStore
from ottla.streams.topology import ProcessorSpec, SinkSpec, SourceSpec, Topology
from ottla.streams.windows import MAX_TIME

_HEADER: Final = "__streams.errors."
_PASSING: Final = (PassThrough, Branch, Remember)
"""In Kafka these forward the very record that they get. The others make a new one."""


class _Stopped(Exception):
    """A handler has decided that the application stops."""

    def __init__(self, node: str, error: Exception) -> None:
        super().__init__(node)
        self.node = node
        self.error = error


class Task:
    """See the module. `now_ms` is the wall-clock time, which the caller keeps up."""

    def __init__(
        self,
        topology: Topology,
        config: StreamsConfig,
        *,
        now_ms: int,
        partition: int = 0,
        subtopologies: Iterable[int] | None = None,
        budget: CacheBudget | None = None,
        global_stores: dict[str, Any] | None = None,
        engines: Engines | None = None,
        matched_topics: Mapping[str, Sequence[str]] | None = None,
        partition_count: Callable[[str], int] = lambda topic: 1,
        background: Background | None = None,
        opened: bool = True,
    ) -> None:
        """Make nodes and stores, and open them.

        Args:
            subtopologies: Their ids; by default all that are not for global stores.
            budget: Shared by the tasks of a thread.
            global_stores: The stores of the global task.
            engines: What keeps the stores' bytes; by default memory does.
            matched_topics: The topics of each pattern that a source has.
            partition_count: How many partitions a topic has.
            background: Runs coroutines, for `map_async`.
            opened: False: `restore` comes first, then `open`.
        """
        self.topology = topology
        self.config = config
        self.now_ms = now_ms
        self.partition = partition
        self.output: list[OutputRow] = []
        self.record_bytes_max = sys.maxsize
        """A record with more bytes of key, value and headers goes to the production handler."""
        self.dropped: Counter[tuple[str, str]] = Counter()
        """Records that were left out, by (node, reason)."""
        self.stores: dict[str, Any] = {}
        self.changelogs: dict[str, str] = {}
        """Topic -> the store that is restored from it."""
        self.behind: set[str] = set()
        """Topics whose next records are on their way, so that processing waits for them."""
        self.commit_requested = False
        self.stream_time = NO_TIMESTAMP
        self.source = NO_SOURCE
        self.timestamp = now_ms
        self.headers: Headers = NO_HEADERS
        groups = topology.subtopologies()
        chosen = [number for number, names in enumerate(groups) if not topology.is_global(names)]
        chosen = chosen if subtopologies is None else list(subtopologies)
        names = {name for number in chosen for name in groups[number]}
        self.task_id = f"{chosen[0] if len(chosen) == 1 else 0}_{partition}"
        self._budget = budget or CacheBudget(config.cache_max_bytes)
        self._global_stores = global_stores or {}
        self._engines = engines or MemoryEngines()
        self._matched = matched_topics or {}
        self.partitions_of = partition_count
        self.background = background
        self._holding: list[Holding] = []
        self._allowed: dict[str, list[str]] = {}
        self._nodes: dict[str, Node] = {}
        self._queues: dict[str, RecordQueue] = {}
        self._ready: Heap[RecordQueue] = Heap(RecordQueue.head_timestamp)
        self._idle_until: dict[str, int] = {}
        self._needs_commit = False
        self._by_stream_time = PunctuationQueue()
        self._by_wall_clock = PunctuationQueue()
        self._punctuates = False
        self._build(names)
        self._expiring = [store for store in self.stores.values() if getattr(store, "expiry", None) is not None]
        if opened:
            self.open()

    # ---- set-up ----

    def _build(self, names: set[str]) -> None:
        for spec in self.topology.nodes.values():
            if spec.name not in names:
                continue
            if isinstance(spec, ProcessorSpec):
                node = spec.prototype.spawn(spec.name)
                if isinstance(node, Holding):
                    self._holding.append(node)
                self._allowed[spec.name] = spec.stores
                for store in java_hash_order(spec.stores):
                    self._make_store(store)
            elif isinstance(spec, SinkSpec):
                topic = spec.topic if isinstance(spec.topic, str) else None
                full = None if topic is None else self.topology.full_topic_name(topic, self.config.application_id)
                node = SinkNode(spec, self, full).spawn(spec.name)
            else:
                node = PassThrough().spawn(spec.name)
                self._add_queues(spec, node)
            self._nodes[spec.name] = node
            if self.config.processor_wrapper is not None and isinstance(spec, ProcessorSpec):
                node = WrappedNode(node, self.config.processor_wrapper)
            for parent in spec.parents:
                self._nodes[parent].children.append(node)
        is_judged = self.config.processing_handler is not log_and_fail or self.config.dead_letter_topic is not None
        entrance = self._guard if is_judged else _enter
        for node in self._nodes.values():
            node.link(entrance)
            passes_on = isinstance(node, _PASSING) and self.topology.nodes[node.name].parents
            if self.config.kafka_exact and not passes_on:
                node.forward = self._keeping_raw(node.forward)

    def open(self) -> None:
        """Have nodes get their stores, and processors begin. Raises StreamsError."""
        for node in self._nodes.values():
            try:
                node.open(self)
            except Exception as error:
                raise StreamsError(f"{node.name} cannot be opened: {error}", node=node.name) from error

    def _add_queues(self, spec: SourceSpec, node: Node) -> None:
        config = self.config
        pair = (spec.key_serde or config.default_key_serde, spec.value_serde or config.default_value_serde)
        extractor = spec.timestamp_extractor or config.default_timestamp_extractor
        pattern = "" if spec.pattern is None else spec.pattern.pattern
        for topic in spec.topics or self._matched.get(pattern, (pattern,)):
            full = self.topology.full_topic_name(topic, config.application_id)
            self._queues[full] = RecordQueue(full, node, pair, extractor, self._unreadable)

    def _make_store(self, name: str) -> None:
        if name in self.stores:
            return
        builder = self.topology.stores.get(name) or self.topology.global_stores[name]
        is_global = name in self.topology.global_stores
        topic = None if is_global else self.topology.changelog_topic(name, self.config.application_id)
        log = self._changelog(topic) if topic is not None and builder.logging else None
        if topic is not None:
            self.changelogs[topic] = name
        budget = self._budget if builder.caching and self.config.cache_max_bytes and not is_global else None
        engines = MemoryEngines() if builder.in_memory and not is_global else self._engines
        self.stores[name] = builder.build(StoreSetup(self.config, self, log, budget, engines))

    def _changelog(self, topic: str) -> ChangeLog:
        partition = self.partition

        def log(key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
            size = len(key) + len(value or b"")
            if headers:
                size += header_bytes(headers)
            if size <= self.record_bytes_max:
                self.output.append((topic, partition, key, value, timestamp, headers))
                return
            node, error = self.topology.users_of(self.changelogs[topic])[0], too_large(f"a record for {topic}", size)
            if self._stops(self.config.production_handler, node, error):
                # A processor may catch the error. The commit must not succeed without this record then.
                self.output.append((topic, partition, key, value, timestamp, headers))
                raise _Stopped(node, error)

        return log

    def close(self) -> None:
        """Let the processors go. Raises the first error after all have been told."""
        errors = []
        for node in self._nodes.values():
            try:
                node.close()
            except Exception as error:
                errors.append(StreamsError(f"{node.name} cannot be closed: {error}", node=node.name))
        for store in self.stores.values():
            if hasattr(store, "close"):
                store.close()
        if errors:
            raise errors[0]

    # ---- records ----

    @property
    def input_topics(self) -> list[str]:
        """Topics, and patterns of topics."""
        return list(self._queues)

    def add_records(self, topic: str, records: Sequence[InputRecord]) -> None:
        """Take records of this task's partition.

        Raises StreamsError for one that cannot be read, unless a handler says otherwise.
        """
        self.add_sources(topic, [Source(topic, self.partition, record) for record in records])

    def add_sources(self, topic: str, records: Sequence[Source]) -> None:
        """`add_records` for records that know their topic and partition."""
        queue = self._queues[topic]
        was_empty = not queue
        queue.add(records)
        if was_empty and queue:
            self._ready.push(queue)

    def has_records(self) -> bool:
        return len(self._ready) > 0

    def is_processable(self) -> bool:
        """Whether there is a record, and no topic without one has to be waited for (`max.task.idle.ms`)."""
        if not len(self._ready):
            return False
        if self.behind and any(not self._queues[topic] for topic in self.behind):
            return False
        idle_ms = self.config.max_task_idle_ms
        if idle_ms > 0:
            for topic, queue in self._queues.items():
                if queue:
                    self._idle_until.pop(topic, None)
                elif self.now_ms < self._idle_until.setdefault(topic, self.now_ms + idle_ms):
                    return False
        return True

    def process(self) -> None:
        """Process the record with the lowest timestamp. Raises StreamsError, which names the node that failed."""
        ready = self._ready
        queue = ready.pop()
        record = queue.take()
        if queue:
            ready.push(queue)
        self._forward(queue.node, (record,))

    def process_many(self, limit: int) -> int:
        """`process` while the task is processable, `limit` times at most. Returns how many records it took."""
        ready, left = self._ready, limit
        while left > 0 and self.is_processable():
            queue = ready.pop()
            other, waiting = ready.peek(), len(queue)
            if other is not None or not self._forward_columns(queue, left):
                self._forward(queue.node, queue.take_run(left, MAX_TIME if other is None else other.head_timestamp()))
            left -= max(1, waiting - len(queue))
            if queue:
                ready.push(queue)
        return limit - left

    def _forward(self, node: Node, records: Iterable[Queued]) -> None:
        forward, expiring = node.forward, self._expiring
        self._needs_commit = True
        for key, value, timestamp, source in records:
            if timestamp > self.stream_time:
                self.stream_time = timestamp
            elif timestamp < 0:  # it could not be read
                continue
            self.source, self.timestamp = source, timestamp
            self.headers = headers = source.headers
            try:
                if expiring:
                    for store in expiring:
                        store.expire(self.stream_time)
                    self.timestamp, self.headers = timestamp, headers
                forward(key, value, timestamp, headers)
            except Exception as error:
                where = f"{source.topic}-{source.partition} offset {source.offset}"
                raise self._failed(error, f"{{node}} failed for the record at {where}") from _reason(error)
            if self._punctuates:
                self.punctuate_stream_time()

    def _forward_columns(self, queue: RecordQueue, limit: int) -> bool:
        """Hand a `map_batches` directly behind a source many records at once. Returns whether it did."""
        children = queue.node.children
        if len(children) != 1 or not isinstance(node := children[0], MapBatches) or self._punctuates or self._expiring:
            return False
        if self.dropped or (columns := queue.take_columns(min(limit, node.room))) is None:
            return False  # with bad records about, most attempts would be wasted
        self._needs_commit, self.stream_time = True, max(self.stream_time, queue.time)
        try:
            return node.process_columns(columns)
        except Exception as error:
            raise self._failed(error, "{node} failed") from _reason(error)

    def punctuate_stream_time(self) -> None:
        if self.stream_time != NO_TIMESTAMP and self._by_stream_time.punctuate(self.stream_time, self._punctuate):
            self._needs_commit = True

    def punctuate_wall_clock(self) -> None:
        if self._by_wall_clock.punctuate(self.now_ms, self._punctuate):
            self._needs_commit = True

    def commit(self) -> None:
        """Write what caches and buffers hold, if something happened since the last commit. Records may come out of it.

        Raises: StreamsError for the first store that fails, after all have been tried.
        """
        if not self._needs_commit:
            return
        self._needs_commit = self.commit_requested = False
        # A cache may feed a node that holds records, or a store whose turn is over.
        for _ in range(len(self._holding) + 1 + (0 if self.config.kafka_exact else len(self.stores))):
            flushes = self._budget.flushes
            self._forward_held(lambda node: node.finish())
            self._flush_stores()
            if self._budget.flushes == flushes:
                break

    def _flush_stores(self) -> None:
        first: StreamsError | None = None
        for store in self.stores.values():
            try:
                self._flush(store)
            except StreamsError as error:
                first = first or error
        if first is not None:
            raise first

    def advance(self) -> None:
        """Forward results that came meanwhile."""
        if self._holding:
            self._forward_held(lambda node: node.advance())

    def _forward_held(self, forward: Callable[[Holding], None]) -> None:
        for node in self._holding:  # in the order of the topology: one may feed the next
            try:
                forward(node)
            except StreamsError:
                raise
            except Exception as error:
                raise self._failed(error, "{node} failed") from _reason(error)

    def _flush(self, store: StateStore) -> None:
        try:
            store.flush()
        except Exception as error:
            if isinstance(error, StreamsError) and not _was_processing(error):
                raise
            failed = self._failed(error, "{node} failed for what store " + store.name + " held")
            raise ProcessorStateError(str(failed), node=failed.node) from _reason(error)

    def take_output(self) -> list[OutputRecord]:
        return [OutputRecord(*row) for row in self.take_rows()]

    def take_rows(self) -> list[OutputRow]:
        output, self.output = self.output, []
        return output

    # ---- for a runtime ----

    @property
    def needs_commit(self) -> bool:
        return self._needs_commit

    def restore(self, topic: str, records: Iterable[Source]) -> None:
        """Take in records of a changelog. Only before `open`. Raises ProcessorStateError."""
        store = self.changelogs[topic]
        restore = self.stores[store].restore
        for record in records:
            try:
                if record.key is not None:
                    restore(record.key, record.value, record.timestamp, record.headers)
            except StorageError:
                raise
            except Exception as error:
                node, where = self.topology.users_of(store)[0], f"{topic}-{self.partition} offset {record.offset}"
                text = f"{node}: the record at {where} does not fit store {store}. Did another topology write it?"
                raise ProcessorStateError(text, node=node) from error

    def waiting(self) -> dict[str, tuple[int, int]]:
        """How many records of each topic wait, and the offset of the first."""
        return {topic: (len(queue), queue.first_offset()) for topic, queue in self._queues.items() if queue}

    def record_counts(self) -> dict[str, int]:
        """How many records each source has read and each sink has written, by the node's name."""
        counts = {name: node.count for name, node in self._nodes.items() if isinstance(node, SinkNode)}
        for queue in self._queues.values():
            counts[queue.node.name] = counts.get(queue.node.name, 0) + queue.added - len(queue)
        return counts

    def times(self) -> dict[str, int]:
        """What time has come to, for topics and for nodes with a time of their own: for `recall` after a move."""
        times = {topic: queue.time for topic, queue in self._queues.items() if queue.time != NO_TIMESTAMP}
        for node in self._nodes.values():
            times |= {f"{node.name}/{name}": time for name, time in node.times().items() if time != NO_TIMESTAMP}
        return times

    def recall(self, times: Mapping[str, int]) -> None:
        """Go on from `times` of another task. Only behind `open`."""
        self._needs_commit = True  # a processor's `init` may have written
        for topic, queue in self._queues.items():
            queue.time = max(queue.time, times.get(topic, NO_TIMESTAMP))
            self.stream_time = max(self.stream_time, queue.time)
        for node in self._nodes.values():
            prefix = f"{node.name}/"
            node.recall({name.removeprefix(prefix): time for name, time in times.items() if name.startswith(prefix)})

    # ---- for nodes ----

    def store(self, name: str, node: str) -> Any:
        if name in self._global_stores:
            return self._global_stores[name]
        if name not in self._allowed.get(node, ()):
            raise StreamsError(
                f"{node} has no store {name}: connect it, or name it where the processor is added", node=node
            )
        return self.stores[name]

    def drop(self, node: str, reason: str) -> None:
        self.dropped[node, reason] += 1

    def schedule(
        self, node: Node, interval_ms: int, time: TimeKind, punctuator: Punctuator, start_ms: int | None
    ) -> Cancellable:
        cancellable = Cancellable()
        if time == "stream":
            queue, now, first = self._by_stream_time, self.stream_time, 0
            self._punctuates = True
        else:
            queue, now, first = self._by_wall_clock, self.now_ms, self.now_ms + interval_ms
        if start_ms is None:
            queue.schedule(node, interval_ms, punctuator, cancellable, first=first)
        else:
            queue.schedule(node, interval_ms, punctuator, cancellable, first=start_ms, not_before=now)
        return cancellable

    def _punctuate(self, node: Node, punctuator: Punctuator, time: int) -> None:
        self.source, self.timestamp, self.headers = (
            Source(None, -1, InputRecord(-1, time, None, None)),
            time,
            NO_HEADERS,
        )
        try:
            punctuator(time)
        except Exception as error:
            if not isinstance(error, _Stopped) and not self._stops(self.config.processing_handler, node.name, error):
                return
            raise StreamsError(f"the punctuation of {node.name} at {time} failed", node=node.name) from _reason(error)

    # ---- errors ----

    def judge(self, handler: ErrorHandler, node: str, error: Exception) -> None:
        """Returns if the record is just left out. Otherwise raises what the task reports."""
        if self._stops(handler, node, error):
            raise _Stopped(node, error)

    def _stops(self, handler: ErrorHandler, node: str, error: Exception) -> bool:
        """Ask a handler whether the application stops, and write a dead letter if there is a topic for them."""
        if isinstance(error, StorageError):
            return True
        source = self.source
        failed = FailedRecord(
            node,
            source.topic,
            source.partition,
            source.offset,
            self.timestamp,
            source.headers,
            source.key,
            source.value,
        )
        verdict = handler(failed, error)
        if self.config.dead_letter_topic is not None:
            self.output.append(self._dead_letter(self.config.dead_letter_topic, source, error))
        if verdict == "continue":
            self.drop(node, type(error).__name__)
        return verdict != "continue"

    def _keeping_raw(self, forward: Process) -> Process:
        """Kafka's sinks drop the input's bytes from a record, and so from dead letters. A new record has a copy."""

        def keeping(key: Any, value: Any, timestamp: int, headers: Headers) -> None:
            source = self.source
            raw = source.key, source.value
            try:
                forward(key, value, timestamp, headers)
            finally:
                source.key, source.value = raw

        return keeping

    def _dead_letter(self, topic: str, source: Source, error: Exception) -> OutputRecord:
        kind = type(error)
        name = kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"
        about = {
            "exception": name,
            "message": str(error),
            "stacktrace": "".join(traceback.format_exception(error)),
            "topic": source.topic,
            "partition": str(source.partition),
            "offset": str(source.offset),
        }
        headers = tuple((_HEADER + key, None if text is None else text.encode()) for key, text in about.items())
        own = self.headers if self.config.kafka_exact else source.headers
        return OutputRecord(topic, None, source.key, source.value, self.timestamp, own + headers)

    def _unreadable(self, node: Node, source: Source, error: Exception) -> None:
        before = self.source, self.timestamp, self.headers
        self.source, self.timestamp, self.headers = source, source.timestamp, source.headers
        try:
            self.judge(self.config.deserialization_handler, node.name, error)
        except _Stopped:
            where = f"{source.topic}-{source.partition} offset {source.offset}"
            raise StreamsError(f"{node.name} cannot read the record at {where}: {error}", node=node.name) from error
        finally:
            self.source, self.timestamp, self.headers = before

    def _guard(self, node: Node) -> Process:
        """Have the handler asked at the node that failed, so that the others get the record."""
        process = node.process
        if isinstance(node, SinkNode):
            return process

        def guarded(key: Any, value: Any, timestamp: int, headers: Headers) -> None:
            try:
                process(key, value, timestamp, headers)
            except _Stopped:
                raise
            except Exception as error:
                if self.config.kafka_exact and isinstance(error, TypeError) and isinstance(node, Subscribe):
                    # In Kafka a foreign key of the wrong type passes this node's handler.
                    raise StreamsError(f"{node.name} got a wrong type: {error}", node=node.name) from error
                self.timestamp, self.headers = timestamp, headers
                self.judge(self.config.processing_handler, node.name, error)

        return guarded

    def _failed(self, error: Exception, message: str) -> StreamsError:
        """What to raise for an error that no handler has been asked about, or that one has judged."""
        if isinstance(error, _Stopped):
            return StreamsError(f"{message.replace('{node}', error.node)}: {error.error}", node=error.node)
        node = _node_of(error)
        name = "the topology" if node is None else node.name
        return StreamsError(f"{message.replace('{node}', name)}: {error}", node=None if node is None else node.name)


def _enter(node: Node) -> Process:
    return node.process


def _reason(error: Exception) -> Exception:
    return error.error if isinstance(error, _Stopped) else error


def _nodes_of(error: Exception) -> Iterator[tuple[str, Node]]:
    """The nodes on the way to where it was raised, with their methods that were running."""
    for frame, _ in traceback.walk_tb(error.__traceback__):
        node = frame.f_locals.get("self")
        if isinstance(node, Node):
            yield frame.f_code.co_name, node


def _node_of(error: Exception) -> Node | None:
    """The node that failed."""
    return next((node for _, node in reversed(list(_nodes_of(error)))), None)


def _was_processing(error: Exception) -> bool:
    """Whether it comes from a processor's work on a record."""
    return any(method == "process" and not isinstance(node, SinkNode) for method, node in _nodes_of(error))
