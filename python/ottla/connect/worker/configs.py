"""The state built from the config topic: connectors, their target states and their task configurations.

Task configurations take effect at their commit record: `task-n-0`, `task-n-1`, `commit-n`. Source: Kafka's
KafkaConfigBackingStore.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, Final, NamedTuple

from ottla.connect.worker.codec import StorageRecord, read_value, record, task_id

Config = Mapping[str, str]


class TargetState(StrEnum):
    STARTED = "STARTED"
    PAUSED = "PAUSED"
    STOPPED = "STOPPED"


CONNECTOR: Final = "connector-"
TASK: Final = "task-"
COMMIT: Final = "commit-"
TARGET: Final = "target-state-"
RESTART: Final = "restart-connector-"
LOGGER: Final = "logger-cluster-"
FENCING: Final = "tasks-fencing-"


class Restart(NamedTuple):
    """A request to restart a connector, optionally with its tasks, and optionally only the failed instances."""

    connector: str
    include_tasks: bool
    only_failed: bool


class Configs:
    """The replayed config topic. `changes` increases with each record that a worker may have to act on."""

    def __init__(self) -> None:
        self.connectors: dict[str, Config] = {}
        self.revisions: dict[str, int] = {}
        """Increases whenever a connector's configuration is written, even unchanged, which restarts the connector."""
        self.tasks: dict[str, list[Config]] = {}
        self.fenced_tasks: dict[str, int] = {}
        """Each connector's task count when its transactional producers were last fenced."""
        self.unfenced: set[str] = set()
        """Connectors that got new tasks since the last fencing. Their old tasks may still commit (KIP-618)."""
        self.loggers: dict[str, str] = {}
        self.restarts: list[Restart] = []
        """Restart requests that have not been handled yet."""
        self.changes = 0
        self._targets: dict[str, TargetState] = {}
        self._uncommitted: dict[str, dict[int, Config]] = {}

    def target(self, name: str) -> TargetState:
        return self._targets.get(name, TargetState.STARTED)

    def replay(self, key: bytes, value: bytes | None) -> None:
        """Apply a record. Unreadable records are skipped, since another worker version may have written them."""
        try:
            name, content = key.decode(), read_value(value)
        except ValueError:
            return
        self.changes += 1
        if name.startswith(CONNECTOR):
            self._on_connector(name.removeprefix(CONNECTOR), content)
        elif name.startswith(TASK) and (found := task_id(name.removeprefix(TASK))) and content:
            self._uncommitted.setdefault(found.connector, {})[found.task] = _properties(content)
        elif name.startswith(COMMIT) and content:
            self._on_commit(name.removeprefix(COMMIT), content.get("tasks"))
        elif name.startswith(TARGET):
            self._on_target(name.removeprefix(TARGET), content)
        elif name.startswith(RESTART) and content:
            flags = content.get("include-tasks") is True, content.get("only-failed") is True
            self.restarts.append(Restart(name.removeprefix(RESTART), *flags))
        elif name.startswith(LOGGER) and content:
            self.loggers[name.removeprefix(LOGGER)] = str(content.get("level"))
        elif name.startswith(FENCING) and content:
            self.fenced_tasks[name.removeprefix(FENCING)] = int(content.get("task-count") or 0)
            self.unfenced.discard(name.removeprefix(FENCING))

    def _on_connector(self, name: str, content: dict[str, Any] | None) -> None:
        if content is None:
            self.connectors.pop(name, None)
            self.tasks.pop(name, None)
            self._uncommitted.pop(name, None)
        else:
            self.connectors[name] = _properties(content)
            self.revisions[name] = self.changes

    def _on_commit(self, name: str, count: Any) -> None:
        written = self._uncommitted.pop(name, {})
        if not isinstance(count, int):
            return
        self.unfenced.add(name)
        known = dict(enumerate(self.tasks.get(name, ()))) | written
        # Compaction may have removed some task configurations. In that case the connector regenerates them.
        if all(number in known for number in range(count)):
            self.tasks[name] = [known[number] for number in range(count)]
        else:
            self.tasks.pop(name, None)

    def _on_target(self, name: str, content: dict[str, Any] | None) -> None:
        text = "" if content is None else str(content.get("state.v2") or content.get("state"))
        if text in TargetState.__members__:
            self._targets[name] = TargetState[text]
        elif content is None:
            self._targets.pop(name, None)


def _properties(content: Mapping[str, Any]) -> dict[str, str]:
    properties = content.get("properties")
    return {str(k): v for k, v in properties.items() if v is not None} if isinstance(properties, dict) else {}


def connector_records(name: str, config: Config, target: TargetState | None = None) -> list[StorageRecord]:
    """Return the records that create or update a connector. `target` sets its initial state."""
    first = [target_record(name, target)] if target is not None else []
    return [*first, record(CONNECTOR + name, {"properties": dict(config)})]


def deletion_records(name: str) -> list[StorageRecord]:
    return [record(CONNECTOR + name, None), record(TARGET + name, None)]


def task_records(name: str, tasks: Sequence[Config]) -> list[StorageRecord]:
    written = [record(f"{TASK}{name}-{i}", {"properties": dict(config)}) for i, config in enumerate(tasks)]
    return [*written, record(COMMIT + name, {"tasks": len(tasks)})]


def target_record(name: str, target: TargetState) -> StorageRecord:
    """Return a target state record. Workers before Kafka 3.5 do not support STOPPED and read only `state`."""
    old = TargetState.PAUSED if target is TargetState.STOPPED else target
    return record(TARGET + name, {"state": old.value, "state.v2": target.value})


def restart_record(name: str, *, include_tasks: bool, only_failed: bool) -> StorageRecord:
    return record(RESTART + name, {"include-tasks": include_tasks, "only-failed": only_failed})


def logger_record(logger: str, level: str) -> StorageRecord:
    return record(LOGGER + logger, {"level": level})


def fencing_record(name: str, task_count: int) -> StorageRecord:
    return record(FENCING + name, {"task-count": task_count})
