"""The console's model of a Streams application: one graph per subtopology, and its tasks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from graphlib import TopologicalSorter
from itertools import accumulate, islice, pairwise
from statistics import fmean
from typing import Any, Final, NamedTuple

from ottla._protocol.messages.streams_group_describe import DescribedGroup

COLUMN: Final = 236
ROW: Final = 80
"""The size of a grid cell in pixels, including gaps."""
BOX_HEIGHT: Final = 44
LANE: Final = 24
"""The width that an edge takes in a row that it passes through."""
PORT_GAP: Final = 24
"""The distance between the edges that leave or enter one box."""
ELEMENTS_MAX: Final = 5000
"""The limit for the nodes, edges and lanes of one page. Group members choose them, and the layout blocks all pages."""
TASKS_MAX: Final = 20_000


class Box(NamedTuple):
    kind: str
    """input or output (topics), source, processor, sink or store."""
    name: str


class Edge(NamedTuple):
    start: Box
    end: Box
    points: list[tuple[int, int]]
    """Pairs of points: where the edge enters a gap between two rows, and where it leaves that gap."""

    @property
    def path(self) -> str:
        """The SVG path: a curve in each gap, and straight lines through the rows between them."""
        parts: list[str] = []
        for (x1, y1), (x2, y2) in zip(self.points[::2], self.points[1::2], strict=True):
            bend = (y1 + y2 - 6) // 2
            parts.append(f"{'L' if parts else 'M'}{x1} {y1}C{x1} {bend} {x2} {bend} {x2} {y2 - 6}")
        return "".join(parts)


@dataclass(frozen=True, slots=True)
class Graph:
    """A laid-out graph. `places` holds the centre of each box's top edge."""

    places: dict[Box, tuple[int, int]]
    edges: list[Edge]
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
    """Place each box below all of its predecessors. A cycle raises `ValueError`.

    An edge gets a lane in each row that it passes through, so it never runs under a box or along another edge.
    The time is about proportional to the number of edges and lanes: see `count_lanes`.
    """
    unique = list(dict.fromkeys(arrows))
    rows = _rows(unique)
    chains = []
    for number, (start, end) in enumerate(unique):
        lanes = {Box("lane", f"{number}/{row}"): row for row in range(rows[start] + 1, rows[end])}
        rows |= lanes
        chains.append([start, *lanes, end])
    above: dict[Box, list[Box]] = {box: [] for box in rows}
    below: dict[Box, list[Box]] = {box: [] for box in rows}
    for upper, lower in (step for chain in chains for step in pairwise(chain)):
        above[lower].append(upper)
        below[upper].append(lower)
    levels: list[list[Box]] = [[] for _ in range(max(rows.values(), default=0) + 1)]
    for box, row in rows.items():
        levels[row].append(box)
    centres: dict[Box, float] = {}
    for neighbours, order in ((above, levels), (below, levels[::-1]), (above, levels)):
        for level in order:
            _place_row(level, neighbours, centres)
    left = min((centres[box] - _width(box) / 2 for box in rows), default=0)
    xs = {box: round(centre - left) for box, centre in centres.items()}

    def ports(neighbours: dict[Box, list[Box]]) -> dict[tuple[Box, Box], int]:
        found = {}
        for box, others in neighbours.items():
            for index, other in enumerate(sorted(others, key=xs.__getitem__)):
                gap = min(PORT_GAP, (COLUMN - 60) // len(others))
                found[box, other] = xs[box] + (2 * index - len(others) + 1) * gap // 2
        return found

    exits, entries = ports(below), ports(above)
    edges = []
    for chain in chains:
        points = []
        for upper, lower in pairwise(chain):
            points.append((exits[upper, lower], rows[upper] * ROW + 2 + BOX_HEIGHT))
            points.append((entries[lower, upper], rows[lower] * ROW + 2))
        edges.append(Edge(chain[0], chain[-1], points))
    places = {box: (xs[box], row * ROW + 2) for box, row in rows.items() if box.kind != "lane"}
    width = max((xs[box] + _width(box) // 2 for box in rows), default=0)
    return Graph(places, edges, width, (len(levels) - 1) * ROW + BOX_HEIGHT + 4)


def count_lanes(arrows: list[tuple[Box, Box]]) -> int:
    """Count the rows that edges pass through, which can be the square of their number. A cycle raises `ValueError`."""
    rows = _rows(arrows)
    return sum(rows[end] - rows[start] - 1 for start, end in arrows)


def _rows(arrows: list[tuple[Box, Box]]) -> dict[Box, int]:
    parents: dict[Box, list[Box]] = {}
    for start, end in arrows:
        parents.setdefault(end, []).append(start)
    rows: dict[Box, int] = {}
    for box in TopologicalSorter(parents).static_order():
        rows[box] = max((rows[parent] + 1 for parent in parents.get(box, ())), default=0)
    return rows


def _width(box: Box) -> int:
    return LANE if box.kind == "lane" else COLUMN


def _place_row(level: list[Box], neighbours: dict[Box, list[Box]], centres: dict[Box, float]) -> None:
    """Put each box of a row as close to the middle of its neighbours as the other boxes allow."""
    wanted = {box: fmean([centres[other] for other in neighbours[box]] or [centres.get(box, 0)]) for box in level}
    level.sort(key=wanted.__getitem__)
    packed = [end - _width(box) / 2 for box, end in zip(level, accumulate(map(_width, level)), strict=True)]
    # Boxes that touch each other form a run, which moves from its packed position by the mean of their wanted shifts.
    runs: list[tuple[float, int]] = []  # the sum of the shifts, and the number of boxes
    for box, centre in zip(level, packed, strict=True):
        total, count = wanted[box] - centre, 1
        while runs and runs[-1][0] / runs[-1][1] > total / count:
            other_total, other_count = runs.pop()
            total, count = total + other_total, count + other_count
        runs.append((total, count))
    shifts = (total / count for total, count in runs for _ in range(count))
    for box, centre, shift in zip(level, packed, shifts, strict=True):
        centres[box] = centre + shift


@dataclass(slots=True)
class Application:
    graphs: dict[str, Graph] = field(default_factory=dict)
    tasks: list[Task] = field(default_factory=list)
    records: Counter[str] = field(default_factory=Counter)
    """Record counts by source and sink node, summed over all instances."""
    shared_stores: dict[tuple[str, str], list[str]] = field(default_factory=dict)
    """By subtopology and processor, the stores that others use too. As boxes, their edges would hide the flow."""
    is_truncated: bool = False
    """Whether graphs or tasks were left out because of `ELEMENTS_MAX` or `TASKS_MAX`."""
    _elements: int = 0

    def _reserve(self, elements: int) -> bool:
        """Count elements before they are processed, and return whether they are within the limit."""
        self._elements += elements
        self.is_truncated |= self._elements > ELEMENTS_MAX
        return self._elements <= ELEMENTS_MAX

    def _add_tasks(self, tasks: Iterable[Task]) -> None:
        self.tasks += islice(tasks, TASKS_MAX + 1 - len(self.tasks))
        self.is_truncated |= len(self.tasks) > TASKS_MAX
        del self.tasks[TASKS_MAX:]

    def on_status(self, instance: str, status: Any) -> None:
        """Merge an instance's `GET /status` response (docs/streams.md).

        Raises:
            LookupError, TypeError, ValueError: The response is malformed.
        """
        for subtopology in status["subtopologies"]:
            if (name := str(subtopology["id"])) in self.graphs:  # from another instance
                continue
            links = sum(len(node[key]) for node in subtopology["nodes"] for key in ("parents", "stores", "topics"))
            if not self._reserve(1 + len(subtopology["nodes"]) + links):
                break
            boxes = {node["name"]: Box(str(node["kind"]), str(node["name"])) for node in subtopology["nodes"]}
            arrows, users = [], Counter(str(store) for node in subtopology["nodes"] for store in node["stores"])
            for node in subtopology["nodes"]:
                box = boxes[node["name"]]
                arrows += [(boxes[parent], box) for parent in node["parents"]]
                stores = [str(store) for store in node["stores"]]
                arrows += [(box, Box("store", store)) for store in stores if users[store] == 1]
                self.shared_stores[name, box.name] = [store for store in stores if users[store] > 1]
                for topic in map(str, node["topics"]):
                    arrows.append((Box("input", topic), box) if box.kind == "source" else (box, Box("output", topic)))
            if self._reserve(count_lanes(arrows)):
                self.graphs[name] = lay_out(arrows)
        for task in status["tasks"]:
            done, left, left_ms = (
                int(task["restore"][key] or 0) for key in ("restored_records", "remaining_records", "remaining_ms")
            )
            self._add_tasks([Task(str(task["id"]), instance, str(task["state"]), done, left, left_ms or None)])
            self.records.update({name: int(count) for name, count in dict(task["records"]).items()})

    def on_described(self, group: DescribedGroup) -> None:
        """Merge a streams group's description (KIP-1071), which has topics and tasks but no processors."""
        for part in (group.topology.subtopologies if group.topology else None) or ():
            box = Box("processor", f"Subtopology {part.subtopology_id}")
            inputs = [*part.source_topics, *(topic.name for topic in part.repartition_source_topics)]
            outputs = [*part.repartition_sink_topics, *(topic.name for topic in part.state_changelog_topics)]
            if not self._reserve(1 + 2 * (len(inputs) + len(outputs))):
                break
            arrows = [(Box("input", name), box) for name in inputs] + [(box, Box("output", name)) for name in outputs]
            self.graphs[part.subtopology_id] = lay_out(arrows)
        for member in group.members:
            held = member.assignment
            for state, tasks in (("active", held.active_tasks), ("standby", held.standby_tasks + held.warmup_tasks)):
                self._add_tasks(
                    Task(f"{t.subtopology_id}_{i}", member.client_id, state) for t in tasks for i in t.partitions
                )
