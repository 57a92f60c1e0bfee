"""The data file of the runs, and the tables that are rendered from it."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from pathlib import Path
from statistics import median
from typing import Final

import msgspec

DATA: Final = Path("docs/performance.json")
PAGE: Final = Path("docs/performance.md")
README: Final = Path("README.md")
_MARKED: Final = re.compile(r"(?<=<!-- figures -->\n).*?(?=<!-- /figures -->)", re.DOTALL)


class Row(msgspec.Struct):
    """One metric, with each side's value in every round."""

    what: str
    unit: str
    is_headline: bool
    ottla: list[float]
    peer: list[float]


class Measurement(msgspec.Struct):
    """The result of one case."""

    peer: str
    peer_warm_up_s: float
    rows: list[Row]


class Setup(msgspec.Struct):
    """Everything that must be equal for figures to share a table."""

    ottla: str
    package_sha256: str
    host: str
    versions: dict[str, str]
    scale: float


class Run(msgspec.Struct):
    date: str
    commit: str
    setup: Setup
    cases: dict[str, Measurement | None]
    """By name, in the table's order. `None` if the case failed or has not run."""


def read(path: Path) -> list[Run]:
    """Return the runs, oldest first. No case is in more than one."""
    return msgspec.json.decode(path.read_bytes(), type=list[Run]) if path.exists() else []


def write(run: Run, path: Path) -> None:
    """Add a run, whose cases replace those of earlier runs. The file is replaced atomically."""
    runs = []
    for earlier in read(path):
        if cases := {name: case for name, case in earlier.cases.items() if name not in run.cases}:
            runs.append(msgspec.structs.replace(earlier, cases=cases))
    runs.append(run)
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_suffix(".new")
    new.write_bytes(msgspec.json.format(msgspec.json.encode(runs), indent=1) + b"\n")
    new.replace(path)


def _number(value: float) -> str:
    """Format three significant digits without an exponent."""
    value = float(f"{value:.3g}")
    decimals = max(0, 2 - math.floor(math.log10(abs(value)))) if value else 0
    return f"{value:,.{decimals}f}"


def _cell(values: list[float]) -> str:
    return f"{_number(median(values))} ({_number(min(values))} to {_number(max(values))})"


def winner(row: Row, peer: str) -> str:
    """Name the side whose worst round beats the other's best round."""
    if max(row.ottla) >= min(row.peer) and max(row.peer) >= min(row.ottla):
        return "ranges overlap"
    return "Ottla" if (row.ottla[0] > row.peer[0]) == row.unit.endswith("/s") else f"**{peer}**"


def _lines(runs: list[Run], *, only_headlines: bool) -> list[list[str]]:
    head = ["Median (range)", "Ottla", "Peer", "Peer's figure", "Better", "Rounds", "Peer's warm-up"]
    lines = [head, ["---", "---:", "---", "---:", "---", "---:", "---:"]]
    for case in (case for run in runs for case in run.cases.values() if case is not None):
        warm_up = f"{math.ceil(case.peer_warm_up_s)} s" if case.peer_warm_up_s else "none"
        for row in case.rows:
            if row.is_headline or not only_headlines:
                figures = [_cell(row.ottla), case.peer, _cell(row.peer), winner(row, case.peer)]
                lines.append([f"{row.what}, {row.unit}", *figures, str(len(row.ottla)), warm_up])
    return lines


def _markdown(lines: Iterable[list[str]]) -> str:
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def table(run: Run) -> str:
    """Render all rows of a run with their provenance."""
    versions = ", ".join(f"{name} {version}" for name, version in run.setup.versions.items())
    text = f"Ottla {run.setup.ottla}, commit `{run.commit}`, on {run.date}. Host: {run.setup.host}.\n{versions}.\n\n"
    text += _markdown(_lines([run], only_headlines=False))
    if missing := [f"`{name}`" for name, case in run.cases.items() if case is None]:
        text += f"\nCases that failed or did not run: {', '.join(missing)}.\n"
    return text


def pages(root: Path) -> dict[Path, str]:
    """Return the text that the page and the README must have. Raises ValueError unless each has one pair of markers."""
    runs, texts = read(root / DATA), {}
    tables = {
        PAGE: "\n".join(map(table, runs)),
        README: _markdown(line[:5] for line in _lines(runs, only_headlines=True)),
    }
    for page, figures in tables.items():
        parts = _MARKED.split((root / page).read_text())
        if len(parts) != 2:
            raise ValueError(f"{page} needs one pair of lines <!-- figures --> and <!-- /figures -->")
        texts[root / page] = figures.join(parts)
    return texts
