"""Sans-I/O findings about read-only copies of another cluster's topics."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ottla.console.formatting import counted, lag_text, some
from ottla.console.snapshot import ClusterSnapshot, Finding

_REMEDY: Final = "`ottla migrate --follow` keeps a copy current, and `ottla migrate --promote` makes it writable."


def of_mirrors(snapshot: ClusterSnapshot, topic: str | None = None, index: int | None = None) -> Iterator[Finding]:
    """Yield the findings for the whole cluster, or for one topic or partition, which then include its lag."""
    chosen = {name: state.mirror for name, state in snapshot.topics.items() if state.mirror and topic in (None, name)}
    for name, mirror in chosen.items():
        stopped = {i: each.error for i, each in mirror.partitions.items() if each.error and index in (None, i)}
        if stopped:
            what = f"The copy of {some([f'{name}-{i}' for i in stopped])} has stopped"
            why = "\n".join(list(dict.fromkeys(stopped.values()))[:3])
            yield Finding("bad", what, why, "Fix the cause, and run `ottla migrate` again.", topic=name)
        if topic is not None:
            what = f"{name} is a read-only copy: {lag_text(mirror)}"
            why = f"It is copied from the cluster {mirror.source_cluster_id}, and rejects producers."
            yield Finding("warning" if mirror.lag is None else "note", what, why, _REMEDY, topic=name)
    if topic is None and (silent := [name for name, mirror in chosen.items() if mirror.lag is None]):
        what = f"No migration reports on {counted(len(silent), 'read-only topic')}"
        yield Finding("warning", what, f"It is unknown how far behind the source they are: {some(silent)}.", _REMEDY)
