"""Checks what clients observed against the final logs. Modelled on Jepsen's Kafka workload.

A value is `writer/group/number`. The values of one group are written together: in one transaction, or alone.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

Place = tuple[str, int, int]
"""Topic, partition, offset."""


@dataclass
class History:
    """The lines that clients printed."""

    sizes: dict[str, int] = field(default_factory=dict)
    """`begin GROUP SIZE`: how many values each group has."""
    committed: set[str] = field(default_factory=set)
    """`committed GROUP`. A group that is neither committed nor aborted may have ended either way."""
    aborted: set[str] = field(default_factory=set)
    """`aborted GROUP`: the writer never requested a commit."""
    read: list[tuple[Place, str]] = field(default_factory=list)
    """`read TOPIC PARTITION OFFSET VALUE`, by one read_committed consumer."""
    taken: set[str] = field(default_factory=set)
    """`taken VALUE`, by a member of a share group."""

    @classmethod
    def parse(cls, lines: Iterable[str]) -> History:
        history = cls()
        for line in lines:
            match line.split():
                case ["begin", group, size]:
                    history.sizes[group] = int(size)
                case ["committed" | "aborted" | "taken" as kind, name]:
                    getattr(history, kind).add(name)
                case ["read", topic, partition, offset, value]:
                    history.read.append(((topic, int(partition), int(offset)), value))
                case _:
                    raise ValueError(f"no line of a history: {line!r}")
        return history


def anomalies(history: History, log: Mapping[Place, str]) -> dict[str, list[str]]:
    """Return the values or groups of each kind of anomaly that occurred.

    Args: log: The committed records at the end. The topic `copied` is to be an exactly-once copy of `plain`.
    """
    by_topic: dict[str, Counter[str]] = defaultdict(Counter)
    last: dict[tuple[str, int, str], list[int]] = {}
    reordered = []
    for (topic, partition, _), value in sorted(log.items()):
        by_topic[topic][value] += 1
        writer, *numbers = value.split("/")
        rank = list(map(int, numbers))
        if rank < last.get((topic, partition, writer), rank):
            reordered.append(value)
        last[topic, partition, writer] = rank
    groups = Counter(value.rpartition("/")[0] for value in {v for at, v in log.items() if at[0] != "copied"})
    seen = dict(history.read)
    found = {
        "lost": history.committed - set(groups),
        "aborted": history.aborted & set(groups),
        "torn": [group for group, size in groups.items() if size != history.sizes.get(group)],
        "doubled": [value for counts in by_topic.values() for value, count in counts.items() if count > 1],
        "reordered": reordered,
        "dirty": [value for place, value in history.read if log.get(place) != value],
        "unread": [value for place, value in log.items() if place not in seen],
        "not copied": set(by_topic["plain"]) ^ set(by_topic["copied"]),
        "not taken": set(by_topic["plain"]) ^ history.taken,
    }
    return {kind: sorted(values) for kind, values in found.items() if values}
