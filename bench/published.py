"""The published figures by load. A new measurement of a load replaces the previous one."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from bench.report import Figures


@dataclass(frozen=True, slots=True)
class Run:
    """The loads that were measured together."""

    circumstances: str
    """The date, host and build."""
    loads: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Published:
    """Figures of both brokers. For each load, both come from the same run."""

    runs: tuple[Run, ...]
    limit: dict[str, float]
    """The cost of one bare thread, from the first run."""
    nothing: Figures
    """The figures of the discarding broker."""
    kafka: Figures
    ottla: Figures

    @classmethod
    def read(cls, path: Path) -> Published:
        """Read the figures from a file. May raise OSError or ValueError."""
        found = json.loads(path.read_text())
        runs = tuple(Run(run["circumstances"], tuple(run["loads"])) for run in found.pop("runs"))
        return cls(runs=runs, **found)

    def write(self, path: Path) -> None:
        path.write_text(json.dumps(asdict(self), indent=1) + "\n")

    def renewed(self, run: Published) -> Published:
        """Return these figures, with the loads of another run replacing their earlier results."""
        again = {load for part in run.runs for load in part.loads}
        kept = [Run(part.circumstances, tuple(load for load in part.loads if load not in again)) for part in self.runs]
        return Published(
            runs=(*(part for part in kept if part.loads), *run.runs),
            limit=self.limit,
            nothing=self.nothing | run.nothing,
            kafka=self.kafka | run.kafka,
            ottla=self.ottla | run.ottla,
        )

    def circumstances(self) -> str:
        """Describe the first run and all later ones."""
        first, *later = self.runs
        again: dict[str, list[str]] = {}
        for run in later:
            again.setdefault(run.circumstances, []).extend(run.loads)
        parts = [f"Measured {first.circumstances}."]
        for circumstances, loads in again.items():
            how = "in the same way" if circumstances == first.circumstances else circumstances
            parts.append(f"Measured again, {how}: {'; '.join(loads)}.")
        return " ".join(parts)
