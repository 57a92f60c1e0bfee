"""The assignment of connectors and tasks to workers.

Each worker computes the same assignment from the group's members and the config topic, so a new connector causes no
rebalance. Workers read that topic at different times, so they also claim each task in the status topic (`Statuses`).
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from ottla._native import xxhash
from ottla.connect.worker.codec import TaskId


@dataclass(frozen=True, slots=True)
class Members:
    """The workers of a group, with their REST URLs by worker id. Only the leader writes requested changes."""

    leader: str
    urls: Mapping[str, str] = field(default_factory=dict)

    def encode(self) -> bytes:
        return json.dumps({"leader": self.leader, "urls": dict(self.urls)}).encode()


def decode_members(data: bytes) -> Members:
    """Decode the result of `Members.encode`.

    Raises:
        ValueError: The data is malformed.
    """
    found = json.loads(data)
    if not isinstance(found, dict) or not isinstance(found.get("urls"), dict):
        raise ValueError("a list of workers cannot be read")
    return Members(str(found.get("leader")), found["urls"])


def share(items: Iterable[str | TaskId], workers: Collection[str]) -> dict[str | TaskId, str]:
    """Assign items to workers as evenly as possible, so that few move when a worker joins or leaves."""
    ordered = sorted(items, key=str)
    if not workers:
        return {}
    least, larger = divmod(len(ordered), len(workers))
    loads = dict.fromkeys(workers, 0)
    found: dict[str | TaskId, str] = {}
    for item in ordered:
        for worker in sorted(
            workers, key=lambda worker: xxhash(f"{item}\n{worker}".encode("utf-8", "surrogatepass"), "xxh64")
        ):
            if loads[worker] < least or (loads[worker] == least and larger > 0):
                larger -= loads[worker] == least
                loads[worker] += 1
                found[item] = worker
                break
    return found


@dataclass(frozen=True, slots=True)
class Assignment:
    """The connectors and tasks of one worker."""

    connectors: frozenset[str] = frozenset()
    tasks: frozenset[TaskId] = frozenset()


def assignment_of(
    worker: str, workers: Collection[str], connectors: Iterable[str], tasks: Iterable[TaskId]
) -> Assignment:
    return Assignment(
        frozenset(str(name) for name, whose in share(connectors, workers).items() if whose == worker),
        frozenset(
            task for task, whose in share(tasks, workers).items() if whose == worker and isinstance(task, TaskId)
        ),
    )
