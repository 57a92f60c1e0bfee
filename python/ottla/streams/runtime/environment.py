"""What the threads of an application share."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

from ottla.client import NewTopic, TopicPartition
from ottla.streams.config import StreamsConfig
from ottla.streams.errors import StreamsError
from ottla.streams.node_specs import SourceSpec
from ottla.streams.records import Headers
from ottla.streams.runtime.assignment import Assigned
from ottla.streams.runtime.client import ThreadClient
from ottla.streams.runtime.layout import Layout, TaskId, plan_layout
from ottla.streams.runtime.settings import RuntimeSettings
from ottla.streams.runtime.snapshots import Snapshots
from ottla.streams.runtime.state_directory import StateDirectory
from ottla.streams.stores.builders import StoreSetup
from ottla.streams.stores.cache import ENTRY_MEMORY_BYTES, CacheBudget
from ottla.streams.stores.memory import MemoryEngines
from ottla.streams.topology import Topology

StandbyEvent: TypeAlias = Literal["started", "loaded", "promoted", "migrated"]

_memory_limits: dict[Environment, int] = {}
"""`state.memory.max.bytes` of each instance that is open in this process."""

logger = logging.getLogger("ottla.streams")


@dataclass(frozen=True, slots=True, kw_only=True)
class Restoration:
    """How far a task has its state back."""

    task: str
    restored_records: int
    remaining_records: int
    """As offsets say: compaction may have left fewer. 0: it begins to run."""
    elapsed_ms: int

    @property
    def remaining_ms(self) -> int | None:
        """As fast as it went so far; None until there is an estimate."""
        if not self.restored_records:
            return None if self.remaining_records else 0
        return self.elapsed_ms * self.remaining_records // self.restored_records


class Environment:
    """See the module."""

    layout: Layout

    def __init__(
        self,
        topology: Topology,
        config: StreamsConfig,
        settings: RuntimeSettings,
        *,
        on_restored: Callable[[Restoration], object],
        on_remote_shutdown: Callable[[BaseException], object],
        standby_listener: Callable[[StandbyEvent, Restoration], object] | None = None,
        is_paused: Callable[[], bool] = bool,
    ) -> None:
        """Raises OSError (state.dir)."""
        self.on_restored, self.on_remote_shutdown = on_restored, on_remote_shutdown
        self.topology, self.config, self.settings = topology, config, settings
        self.snapshots = Snapshots(
            settings.snapshot_dir, settings.application_id, interval_ms=settings.snapshot_interval_ms
        )
        self.state = StateDirectory(settings.state_dir, settings.application_id)
        self.global_stores: dict[str, Any] = {}
        self.has_global_stores = threading.Event()
        """Whether they have been read as far as their topics went when the instance started."""
        self.is_paused = is_paused
        self.assigned: Assigned | None = None
        """Who has what, as of the last rebalance."""
        self.thread_count = settings.threads
        self._prototypes: dict[str, Any] = {}
        self._preparing = threading.Lock()
        self._is_prepared = False
        self._standby_listener = standby_listener
        _memory_limits[self] = settings.state_memory_bytes

    def on_standby(self, event: StandbyEvent, progress: Restoration) -> None:
        """Tell the standby listener. Never raises."""
        if self._standby_listener is not None:
            try:
                self._standby_listener(event, progress)
            except Exception:
                logger.exception("the standby listener failed")

    def prepare(self, call: Callable[..., Any], client: ThreadClient) -> None:
        """Find the tasks, and make the topics that they need. Raises KafkaError, StreamsError."""
        with self._preparing:
            if not self._is_prepared:
                self.refresh(call, client)
                self._is_prepared = True

    def refresh(self, call: Callable[..., Any], client: ThreadClient) -> None:
        """`prepare` again, as topics may have come."""
        counts: dict[str, int] = call(client.partition_counts)
        layout = plan_layout(self.topology, self.config, counts)
        for name, plan in sorted(layout.internal.items()):
            if name not in counts:
                configs = {"message.timestamp.type": "CreateTime"} | dict(plan.configs)
                topic = NewTopic(
                    name=name,
                    partitions=plan.partitions,
                    replication_factor=self.settings.replication_factor,
                    configs=configs | {key: str(value) for key, value in self.settings.topic_configs.items()},
                )
                call(client.create_topic, topic)
            elif counts[name] != plan.partitions:
                raise StreamsError(
                    f"topic {name} has {counts[name]} partitions, but the application needs {plan.partitions}: "
                    f"`ottla streams reset` deletes it"
                )
        self.layout = layout

    def stores(self, task: TaskId) -> list[str]:
        """The names of a task's stores."""
        nodes = set(self.topology.subtopologies()[task.subtopology])
        return [store for store in self.topology.stores if not nodes.isdisjoint(self.topology.users_of(store))]

    def changelogs(self, task: TaskId) -> list[TopicPartition]:
        """What the stores of a task are restored from."""
        topics = {self.topology.changelog_topic(store, self.settings.application_id) for store in self.stores(task)}
        return [TopicPartition(topic, task.partition) for topic in sorted(filter(None, topics))]

    def store_prototype(self, name: str) -> Any:
        """A store of this name that knows the serdes: empty, unless it is a global one. Raises StreamsError."""
        if name in self.global_stores:
            return self.global_stores[name]
        if name not in self.topology.stores:
            raise StreamsError(f"there is no store {name}: {', '.join(sorted(self.topology.stores)) or 'none'}")
        if name not in self._prototypes:
            setup = StoreSetup(self.config, _NoRecord(), None, None, MemoryEngines())
            self._prototypes[name] = self.topology.stores[name].build(setup)
        return self._prototypes[name]

    def store_format(self, name: str) -> str:
        """The kind of a store, then whatever else decides how its rows look on disk."""
        store = self.store_prototype(name)
        return " ".join([type(store).__name__, *(n for n in ("keeps_headers", "expiry") if getattr(store, n, None))])

    def offset_reset(self, topic: str) -> str:
        """Where to begin with a topic of which nothing was committed."""
        application_id = self.settings.application_id
        for spec in self.topology.nodes.values():
            if isinstance(spec, SourceSpec) and spec.offset_reset is not None:
                topics = self.layout.matched[spec.pattern.pattern] if spec.pattern is not None else spec.topics
                if topic in (self.topology.full_topic_name(each, application_id) for each in topics):
                    return spec.offset_reset
        return "earliest" if topic in self.layout.internal else self.settings.auto_offset_reset

    def close(self) -> None:
        _memory_limits.pop(self, None)
        self.snapshots.close()
        self.state.close()

    # ---- state.memory.max.bytes: half for the threads' record caches, half for the tasks' databases ----

    def _memory_bytes(self) -> int:
        """The instances of a process share the lowest of their limits evenly."""
        limits = _memory_limits | {self: self.settings.state_memory_bytes}
        return min(limits.values()) // len(limits)

    def size_caches(self, budget: CacheBudget) -> None:
        """Give a thread's record caches their part: a quarter of it for contents, the rest for Python's objects."""
        part = self._memory_bytes() // 2 // self.thread_count
        budget.max_bytes = min(self.config.cache_max_bytes // self.thread_count, part // 4)
        budget.max_entries = (part - budget.max_bytes) // ENTRY_MEMORY_BYTES

    def database_bytes(self) -> int:
        """The part of each open task."""
        return self._memory_bytes() // 2 // max(1, len(self.state.owned()))


class _NoRecord:
    """The context of a store that is never written."""

    timestamp = -1
    headers: Headers = ()
    source = None
