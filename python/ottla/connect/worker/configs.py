"""PURE. Which connectors there are, what state they shall have, and what their tasks do: the config topic, replayed.

Tasks count from their commit on: `task-n-0`, `task-n-1`, `commit-n`. Source: Kafka's KafkaConfigBackingStore.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Any, Final, NamedTuple

from ottla.connect.worker.codec import JournalRecord, read_value, record, task_id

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
SESSION_KEY: Final = "session-key"


class Restart(NamedTuple):
    """Somebody asks for a connector to start again, perhaps with its tasks, perhaps only with what has failed."""

    connector: str
    include_tasks: bool
    only_failed: bool


class Configs:
    """`changes` grows with each record that a worker may have to act upon."""

    def __init__(self) -> None:
        self.connectors: dict[str, Config] = {}
        self.revisions: dict[str, int] = {}
        """Grows when a connector's configuration is written, also the same one: it then starts again."""
        self.tasks: dict[str, list[Config]] = {}
        self.fenced_tasks: dict[str, int] = {}
        """How many tasks a connector had when its transactional producers were fenced off last."""
        self.unfenced: set[str] = set()
        """Connectors that got new tasks after that: their earlier tasks may still be able to commit (KIP-618)."""
        self.loggers: dict[str, str] = {}
        self.session_key: Mapping[str, Any] | None = None
        self.restarts: list[Restart] = []
        """Asked for since somebody took them."""
        self.changes = 0
        self._targets: dict[str, TargetState] = {}
        self._uncommitted: dict[str, dict[int, Config]] = {}

    def target(self, name: str) -> TargetState:
        return self._targets.get(name, TargetState.STARTED)

    def replay(self, key: bytes, value: bytes | None) -> None:
        """Take a record in; what cannot be read is passed over, as an older or newer worker may have written it."""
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
        elif name == SESSION_KEY:
            self.session_key = content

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
        # Compaction may have taken some of them: then the connector makes its tasks anew.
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


def connector_records(name: str, config: Config, target: TargetState | None = None) -> list[JournalRecord]:
    """A connector is made or changed; with a target it begins in that state."""
    first = [target_record(name, target)] if target is not None else []
    return [*first, record(CONNECTOR + name, {"properties": dict(config)})]


def deletion_records(name: str) -> list[JournalRecord]:
    return [record(CONNECTOR + name, None), record(TARGET + name, None)]


def task_records(name: str, tasks: Sequence[Config]) -> list[JournalRecord]:
    written = [record(f"{TASK}{name}-{i}", {"properties": dict(config)}) for i, config in enumerate(tasks)]
    return [*written, record(COMMIT + name, {"tasks": len(tasks)})]


def target_record(name: str, target: TargetState) -> JournalRecord:
    """Workers before Kafka 3.5 know no STOPPED, and look at `state` alone."""
    old = TargetState.PAUSED if target is TargetState.STOPPED else target
    return record(TARGET + name, {"state": old.value, "state.v2": target.value})


def restart_record(name: str, *, include_tasks: bool, only_failed: bool) -> JournalRecord:
    return record(RESTART + name, {"include-tasks": include_tasks, "only-failed": only_failed})


def logger_record(logger: str, level: str) -> JournalRecord:
    return record(LOGGER + logger, {"level": level})


def fencing_record(name: str, task_count: int) -> JournalRecord:
    return record(FENCING + name, {"task-count": task_count})
