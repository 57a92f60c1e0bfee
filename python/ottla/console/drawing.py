"""SVG geometry for the templates, and data points for uPlot."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from ottla._common.member_events import MemberChange
from ottla._protocol.messages.describe_groups import MemberEvent
from ottla.console.history import KEPT_MS, Series
from ottla.console.snapshot import GroupState

SPARK_MS: Final = 120_000
LANES_MAX: Final = 24


def plot_data(lines: Mapping[str, Series]) -> str:
    """Return the series as JSON: `[[label, seconds, values], ...]`."""
    return json.dumps(
        [
            [label, [round(at_ms / 1000, 2) for at_ms, _ in series.points], [round(v, 2) for _, v in series.points]]
            for label, series in lines.items()
        ],
        separators=(",", ":"),
    )


def spark_points(series: Series) -> str:
    """Return the points of an 80 by 20 sparkline of the last two minutes, or "" if all values are 0."""
    points = series.since(series.points[-1][0] - SPARK_MS) if series.points else []
    if len(points) < 2 or not (top := max(value for _, value in points)):
        return ""
    began_ms, span_ms = points[0][0], points[-1][0] - points[0][0]
    return " ".join(f"{(at - began_ms) * 80 / span_ms:.0f},{19 - value * 17 / top:.1f}" for at, value in points)


@dataclass(slots=True)
class Lane:
    """One member's row in a timeline. Positions are percentages of the width."""

    label: str
    spans: list[tuple[float, float]] = field(default_factory=list)
    marks: list[tuple[float, MemberEvent]] = field(default_factory=list)


def timeline(group: GroupState, now_ms: int) -> tuple[int, list[Lane]]:
    """Return the time span in ms, and one lane per member with the most recently changed first."""
    events = [event for event in group.events if event.time_ms > now_ms - KEPT_MS]
    span_ms = max(60_000, (now_ms - events[0].time_ms) * 11 // 10 if events else 0)
    members = {m.member_id: m.client_id for m in group.description.members} if group.description else {}
    lanes = {event.member_id: Lane(event.client_id) for event in reversed(events)}
    lanes |= {member_id: Lane(client_id) for member_id, client_id in members.items() if member_id not in lanes}
    joined: dict[str, float] = {}
    for event in events:
        lane, place = lanes[event.member_id], round(min(100, 100 - (now_ms - event.time_ms) * 100 / span_ms), 2)
        lane.marks.append((place, event))
        if event.change == MemberChange.JOINED:
            joined.setdefault(event.member_id, place)
        elif event.change != MemberChange.REJOINED:
            lane.spans.append((joined.pop(event.member_id, 0), place))
    for member_id in members:
        lanes[member_id].spans.append((joined.get(member_id, 0), 100))
    return span_ms, list(lanes.values())[:LANES_MAX]
