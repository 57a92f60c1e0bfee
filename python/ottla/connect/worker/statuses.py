"""The state built from the status topic: the status of connectors and tasks, and the topics that they use."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from ottla.connect.worker.codec import StorageRecord, TaskId, read_value, record, task_id

CONNECTOR: Final = "status-connector-"
TASK: Final = "status-task-"
TOPIC: Final = "status-topic-"


class State(StrEnum):
    UNASSIGNED = "UNASSIGNED"
    RUNNING = "RUNNING"
    PAUSED = "PAUSED"
    STOPPED = "STOPPED"
    FAILED = "FAILED"
    RESTARTING = "RESTARTING"
    DESTROYED = "DESTROYED"


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """The status of a connector or task. The first line of `trace` summarizes a failure, or why a task is stalled."""

    state: State
    worker_id: str
    generation: int = 0
    trace: str | None = None
    version: str | None = None

    def to_dict(self) -> dict[str, Any]:
        return {
            "state": self.state.value,
            "trace": self.trace,
            "worker_id": self.worker_id,
            "generation": self.generation,
            "version": self.version,
        }


class Statuses:
    def __init__(self) -> None:
        self.connectors: dict[str, Status] = {}
        self.tasks: dict[TaskId, Status] = {}
        self.claims: dict[TaskId, list[str]] = {}
        """The workers that have claimed a task and not released it, oldest claim first. The first live one runs it."""
        self.topics: dict[str, dict[str, int]] = {}
        """The topics of each connector, with the time at which each was first seen, in Unix milliseconds."""

    def replay(self, key: bytes, value: bytes | None) -> None:
        try:
            name, content = key.decode(), read_value(value)
        except ValueError:
            return
        if name.startswith(CONNECTOR):
            _keep(self.connectors, name.removeprefix(CONNECTOR), content)
        elif name.startswith(TASK) and (task := task_id(name.removeprefix(TASK))):
            _keep(self.tasks, task, content)
            self._on_claim(task)
        elif name.startswith(TOPIC):
            topic, _, connector = name.removeprefix(TOPIC).partition(":connector-")
            if content is None:
                self.topics.get(connector, {}).pop(topic, None)
            elif isinstance(seen := content.get("topic"), dict):
                self.topics.setdefault(connector, {})[topic] = seen.get("discoverTimestamp") or 0

    def _on_claim(self, task: TaskId) -> None:
        status, claims = self.tasks.get(task), self.claims.setdefault(task, [])
        if status is None:
            del self.claims[task]
        elif status.state in (State.UNASSIGNED, State.PAUSED):
            claims[:] = [worker for worker in claims if worker != status.worker_id]
        elif status.worker_id not in claims:
            claims.append(status.worker_id)

    def holder(self, task: TaskId, workers: Collection[str]) -> str | None:
        """Return which of these workers may run the task, or None if the task is unclaimed."""
        return next((worker for worker in self.claims.get(task, ()) if worker in workers), None)

    def keep_claims_of(self, workers: Collection[str]) -> None:
        """Drop the claims of workers that have left the group."""
        for claims in self.claims.values():
            claims[:] = [worker for worker in claims if worker in workers]

    def tasks_of(self, connector: str) -> list[tuple[TaskId, Status]]:
        return sorted((task, status) for task, status in self.tasks.items() if task.connector == connector)


def _keep(table: dict[Any, Status], key: Any, content: dict[str, Any] | None) -> None:
    if content is None:
        table.pop(key, None)
    elif content.get("state") in State.__members__:
        table[key] = Status(
            state=State(content["state"]),
            worker_id=str(content.get("worker_id")),
            generation=content.get("generation") or 0,
            trace=content.get("trace"),
            version=content.get("version"),
        )


def status_record(whose: str | TaskId, status: Status | None) -> StorageRecord:
    """Return the status record for a connector name or a task id. None gives a tombstone."""
    key = TASK + str(whose) if isinstance(whose, TaskId) else CONNECTOR + whose
    return record(key, None if status is None else status.to_dict())


def topic_record(topic: str, connector: str, task: int, discovered_ms: int | None) -> StorageRecord:
    """Return the record for a topic that a connector uses. Without `discovered_ms`, it is a tombstone."""
    seen = {"name": topic, "connector": connector, "task": task, "discoverTimestamp": discovered_ms}
    return record(f"{TOPIC}{topic}:connector-{connector}", None if discovered_ms is None else {"topic": seen})
