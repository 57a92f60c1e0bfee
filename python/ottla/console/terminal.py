"""The rendering of `ottla top`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import asdict
from typing import Any, Final

from rich.console import Group
from rich.table import Table
from rich.text import Text

from ottla._common.terminal import printable
from ottla.console.formatting import counted, duration, number, size
from ottla.console.history import Series
from ottla.console.snapshot import ClusterSnapshot, GroupState, TopicState

FINDINGS_SHOWN: Final = 4
BROKERS_SHOWN: Final = 6
_BARS: Final = "▁▂▃▄▅▆▇█"
_SPARK_STEPS: Final = 12
_SPARK_STEP_MS: Final = 2500


def _topics(snapshot: ClusterSnapshot) -> list[TopicState]:
    shown = (topic for topic in snapshot.topics.values() if not topic.is_internal)
    return sorted(shown, key=lambda topic: (-topic.rate.last, -(topic.size or 0)))


def _groups(snapshot: ClusterSnapshot) -> list[GroupState]:
    return sorted(snapshot.groups.values(), key=lambda group: -group.lag)


def _spark(series: Series) -> str:
    if not series.points:
        return ""
    times = (series.points[-1][0] - step * _SPARK_STEP_MS for step in reversed(range(_SPARK_STEPS)))
    values = [series.since(at_ms)[0][1] for at_ms in times if at_ms >= series.points[0][0]]
    return "".join(_BARS[round(value * 7 / (max(values) or 1))] for value in values)


def _table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> Table:
    table = Table(box=None, expand=True, header_style="reverse", padding=(0, 1, 0, 0))
    table.add_column(columns[0], ratio=1, no_wrap=True)
    for column in columns[1:]:
        table.add_column(column, justify="right", no_wrap=True, width=10)
    table.add_column("LAST 30 S", justify="right", style="green", no_wrap=True, width=_SPARK_STEPS)
    for row in rows:
        table.add_row(*(Text(printable(cell)) for cell in row))
    return table


def screen(snapshot: ClusterSnapshot, *, height: int) -> Group:
    """Render the screen, with as many topics and groups as fit into `height` lines."""
    topics, groups = _topics(snapshot), _groups(snapshot)
    totals = f"{number(snapshot.rate.last)} records/s  {counted(len(topics), 'topic')}  {counted(len(groups), 'group')}"
    lines = [(f"ottla top  {totals}  {snapshot.servers}", "bold")]
    if snapshot.current_error is not None:
        lines.append((f"The cluster does not respond: {snapshot.current_error}", "bold red"))
    elif snapshot.seen_ms and not (snapshot.findings or snapshot.gaps):
        lines.append(("Healthy", "green"))
    lines += [
        (f"{f.what}. {f.why.splitlines()[0]}", "red" if f.severity == "bad" else "yellow")
        for f in snapshot.findings[:FINDINGS_SHOWN]
    ]
    if snapshot.gaps and snapshot.current_error is None:
        lines.append((f"Not up to date: {', '.join(snapshot.gaps)}", "yellow"))
    brokers = []
    for node, broker in list(snapshot.brokers.items())[:BROKERS_SHOWN]:
        trips = snapshot.round_trips.get(node, Series())
        role = "controller" if snapshot.quorum is not None and snapshot.quorum.leader_id == node else "broker"
        latency = "no response" if node in snapshot.unresponsive else f"{number(trips.last)} ms"
        counts = number(snapshot.leaders[node]), number(snapshot.replicas[node])
        brokers.append((f"{node}  {broker.host}:{broker.port}", role, *counts, latency, _spark(trips)))
    free_lines = max(2, height - len(lines) - len(brokers) - 6)
    groups = groups[: max(free_lines // 2, free_lines - len(topics))]
    topic_rows = [
        (
            t.view.name,
            number(len(t.view.partitions)),
            number(t.records),
            size(t.size),
            number(t.rate.last),
            _spark(t.rate),
        )
        for t in topics[: free_lines - len(groups)]
    ]
    group_rows = [
        (
            g.group_id,
            g.kind,
            g.state,
            duration(g.lag_ms),
            number(g.known_lag),
            _spark(g.lag_history),
        )
        for g in groups
    ]
    return Group(
        *(Text(printable(text), style, no_wrap=True, overflow="ellipsis") for text, style in lines),
        "",
        _table(("BROKER", "ROLE", "LEADERS", "REPLICAS", "LATENCY"), brokers),
        "",
        _table(("TOPIC", "PARTITIONS", "RECORDS", "SIZE", "RECORDS/S"), topic_rows),
        "",
        _table(("GROUP", "TYPE", "STATE", "BEHIND", "LAG"), group_rows),
    )


def as_dict(snapshot: ClusterSnapshot) -> dict[str, Any]:
    """Return the screen's data for JSON output, with all rows."""
    return {
        "records_per_second": snapshot.rate.last,
        "controller_id": None if snapshot.quorum is None else snapshot.quorum.leader_id,
        "brokers": [asdict(broker) | {"leaders": snapshot.leaders[node]} for node, broker in snapshot.brokers.items()],
        "topics": [
            {"name": t.view.name, "records": t.records, "bytes": t.size, "records_per_second": t.rate.last}
            for t in _topics(snapshot)
        ],
        "groups": [
            {"name": g.group_id, "type": g.kind, "state": g.state, "lag": g.known_lag, "lag_ms": g.lag_ms}
            for g in _groups(snapshot)
        ],
        "findings": [asdict(finding) for finding in snapshot.findings],
    }
