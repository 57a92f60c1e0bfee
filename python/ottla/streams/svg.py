"""Renders a topology as an SVG diagram, in which records flow from left to right."""

from __future__ import annotations

from html import escape
from typing import Final, NamedTuple

from ottla.streams.node_specs import SinkSpec, SourceSpec
from ottla.streams.topology import Topology

_WIDTH: Final = 250
_HEIGHT: Final = 34
_GAP_X: Final = 70
_GAP_Y: Final = 16
_MARGIN: Final = 20
_LABEL_MAX: Final = 36
_COLORS: Final = {"topic": "#fde9b8", "node": "#dbe9fb", "store": "#d9f2dd"}

_HEAD: Final = """\
<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" \
font-family="sans-serif" font-size="11">
<defs><marker id="end" viewBox="0 0 8 8" refX="8" refY="4" markerWidth="7" markerHeight="7" orient="auto">\
<path d="M0 0L8 4L0 8z" fill="#555"/></marker></defs>
<rect width="100%" height="100%" fill="white"/>
"""


class Box(NamedTuple):
    """One labeled box of the diagram."""

    kind: str
    """One of topic, node and store."""
    name: str


def boxes(topology: Topology) -> tuple[list[Box], list[tuple[Box, Box]]]:
    """The boxes to draw, and the arrows between them."""
    found: dict[Box, None] = {}
    arrows: list[tuple[Box, Box]] = []

    def add(start: Box, end: Box) -> None:
        found.setdefault(start)
        found.setdefault(end)
        arrows.append((start, end))

    for spec in topology.nodes.values():
        node = Box("node", spec.name)
        found.setdefault(node)
        for parent in spec.parents:
            add(Box("node", parent), node)
        if isinstance(spec, SourceSpec):
            for topic in spec.topics or ((spec.pattern.pattern,) if spec.pattern else ()):
                add(Box("topic", topic), node)
        elif isinstance(spec, SinkSpec):
            add(node, Box("topic", spec.topic if isinstance(spec.topic, str) else "chosen per record"))
        else:
            for store in spec.stores:
                add(node, Box("store", store))
    return list(found), arrows


def _columns(nodes: list[Box], arrows: list[tuple[Box, Box]]) -> dict[Box, int]:
    """Place each box to the right of its predecessors, except within cycles."""
    columns = dict.fromkeys(nodes, 0)
    for _ in range(len(nodes)):
        moved = False
        for start, end in arrows:
            if columns[end] <= columns[start] < len(nodes):
                columns[end] = columns[start] + 1
                moved = True
        if not moved:
            break
    return columns


def to_svg(topology: Topology) -> str:
    """The diagram as an SVG document. A tooltip shows the full name of each box."""
    nodes, arrows = boxes(topology)
    columns = _columns(nodes, arrows)
    rows: dict[int, int] = {}
    positions: dict[Box, tuple[int, int]] = {}
    for box in sorted(nodes, key=lambda box: columns[box]):
        before = [positions[start][1] for start, end in arrows if end == box and start in positions]
        y = max(rows.get(columns[box], _MARGIN), min(before, default=_MARGIN))
        rows[columns[box]] = y + _HEIGHT + _GAP_Y
        positions[box] = _MARGIN + columns[box] * (_WIDTH + _GAP_X), y
    width = max((x for x, _ in positions.values()), default=0) + _WIDTH + _MARGIN
    height = max((y for _, y in positions.values()), default=0) + _HEIGHT + _MARGIN
    parts = [_HEAD.format(width=width, height=height)]
    for start, end in arrows:
        (x1, y1), (x2, y2) = positions[start], positions[end]
        x1, y1, y2 = x1 + _WIDTH, y1 + _HEIGHT // 2, y2 + _HEIGHT // 2
        bend = max(_GAP_X // 2, abs(x2 - x1) // 2)
        curve = f"M{x1} {y1}C{x1 + bend} {y1} {x2 - bend} {y2} {x2} {y2}"
        parts.append(f'<path d="{curve}" fill="none" stroke="#555" marker-end="url(#end)"/>\n')
    for box, (x, y) in positions.items():
        label = box.name if len(box.name) <= _LABEL_MAX else f"{box.name[: _LABEL_MAX - 1]}…"
        radius = {"topic": 16, "node": 4, "store": 0}[box.kind]
        parts.append(
            f'<g><title>{escape(f"{box.kind} {box.name}")}</title><rect x="{x}" y="{y}" width="{_WIDTH}" '
            f'height="{_HEIGHT}" rx="{radius}" fill="{_COLORS[box.kind]}" stroke="#555"/>'
            f'<text x="{x + _WIDTH // 2}" y="{y + _HEIGHT // 2 + 4}" text-anchor="middle">{escape(label)}</text></g>\n'
        )
    return "".join([*parts, "</svg>\n"])
