"""The console's model of a Streams application: one graph per subtopology, and its tasks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from graphlib import TopologicalSorter
from typing import Any, Final, NamedTuple

from ottla._protocol.messages.streams_group_describe import DescribedGroup

COLUMN: Final = 236
ROW: Final = 66
"""The size of a grid cell in pixels, including gaps."""


class Box(NamedTuple):
    kind: str
    """input or output (topics), source, processor, sink or store."""
    name: str


@dataclass(frozen=True, slots=True)
class Graph:
    """A laid-out graph. `places` holds the centre of each box's top edge."""

    places: dict[Box, tuple[int, int]]
    arrows: list[tuple[Box, Box]]
    width: int
    height: int


@dataclass(frozen=True, slots=True)
class Task:
    task_id: str
    instance: str
    state: str
    restored: int = 0
    remaining: int = 0
    remaining_ms: int | None = None


def lay_out(arrows: Iterable[tuple[Box, Box]]) -> Graph:
    """Place each box below all of its predecessors. A cycle raises `ValueError`."""
    unique = list(dict.fromkeys(arrows))
    parents: dict[Box, list[Box]] = {}
    for start, end in unique:
        parents.setdefault(end, []).append(start)
    cells: dict[Box, tuple[int, int]] = {}
    taken: set[tuple[int, int]] = set()
    for box in sorted(TopologicalSorter(parents).static_order(), key=lambda box: box.kind == "store"):
        above = [cells[parent] for parent in parents.get(box, ())]
        column, row = min((c for c, _ in above), default=0), max((r + 1 for _, r in above), default=0)
        while (column, row) in taken:
            column += 1
        cells[box] = column, row
        taken.add((column, row))
    places = {box: (column * COLUMN + COLUMN // 2, row * ROW + 2) for box, (column, row) in cells.items()}
    columns, rows = (max((cell[axis] for cell in taken), default=0) + 1 for axis in (0, 1))
    return Graph(places, unique, columns * COLUMN, rows * ROW - 18)


@dataclass(slots=True)
class Application:
    graphs: dict[str, Graph] = field(default_factory=dict)
    tasks: list[Task] = field(default_factory=list)
    records: Counter[str] = field(default_factory=Counter)
    """Record counts by source and sink node, summed over all instances."""

    def on_status(self, instance: str, status: Any) -> None:
        """Merge an instance's `GET /status` response (docs/streams.md).

        Raises:
            LookupError, TypeError, ValueError: The response is malformed.
        """
        for subtopology in status["subtopologies"]:
            boxes = {node["name"]: Box(str(node["kind"]), str(node["name"])) for node in subtopology["nodes"]}
            arrows = []
            for node in subtopology["nodes"]:
                box = boxes[node["name"]]
                arrows += [(boxes[parent], box) for parent in node["parents"]]
                arrows += [(box, Box("store", str(store))) for store in node["stores"]]
                for topic in map(str, node["topics"]):
                    arrows.append((Box("input", topic), box) if box.kind == "source" else (box, Box("output", topic)))
            self.graphs[str(subtopology["id"])] = lay_out(arrows)
        for task in status["tasks"]:
            done, left, left_ms = (
                int(task["restore"][key] or 0) for key in ("restored_records", "remaining_records", "remaining_ms")
            )
            self.tasks.append(Task(str(task["id"]), instance, str(task["state"]), done, left, left_ms or None))
            self.records.update({name: int(count) for name, count in dict(task["records"]).items()})

    def on_described(self, group: DescribedGroup) -> None:
        """Merge a streams group's description (KIP-1071), which has topics and tasks but no processors."""
        for part in (group.topology.subtopologies if group.topology else None) or ():
            box = Box("processor", f"Subtopology {part.subtopology_id}")
            inputs = [*part.source_topics, *(topic.name for topic in part.repartition_source_topics)]
            outputs = [*part.repartition_sink_topics, *(topic.name for topic in part.state_changelog_topics)]
            arrows = [(Box("input", name), box) for name in inputs] + [(box, Box("output", name)) for name in outputs]
            self.graphs[part.subtopology_id] = lay_out(arrows)
        for member in group.members:
            held = member.assignment
            for state, tasks in (("active", held.active_tasks), ("standby", held.standby_tasks + held.warmup_tasks)):
                self.tasks += [
                    Task(f"{t.subtopology_id}_{i}", member.client_id, state) for t in tasks for i in t.partitions
                ]
