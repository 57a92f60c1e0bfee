"""What a case is, and how its two sides are warmed up and measured in alternating rounds."""

from __future__ import annotations

import gc
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from bench.environments import ROOT, Environment
from bench.results import Measurement, Row
from bench.servers import Server, cpu_seconds, resident_mib

JARS: Final = ROOT / ".tools/java/lib"
PATIENCE_S: Final = 120.0
WARM_UP_S: Final = 60.0
"""How long a JVM runs a load before it is measured."""


class Metric(NamedTuple):
    """A row of the table. Higher is better if the unit ends with `/s`, and lower otherwise."""

    what: str
    unit: str
    is_headline: bool = False
    """Whether the README shows it."""


Figures = dict[Metric, float]
Sides = Sequence[Callable[[], Figures]]
"""For Ottla and then for its peer, a function that runs one round. It raises unless all work was done."""


class Program(NamedTuple):
    """A running client, worker or application."""

    process: subprocess.Popen[bytes]
    log: Path

    def signal(self, number: int) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.process.pid)

    def resident_mib(self) -> float:
        return resident_mib(self.process.pid)

    def wait_for(self, condition: Callable[[], object], what: str, *, interval_s: float = 0.05) -> None:
        """Like `wait`, but fail at once if the program exits. The error has the end of its output."""
        try:
            wait(lambda: self.process.poll() is not None or condition(), what, interval_s=interval_s)
            expect(self.process.returncode, None, "the exit status")
        except (TimeoutError, RuntimeError) as error:
            error.add_note(self.log.read_text(errors="replace")[-3000:])
            raise


class Bench(ExitStack):
    """The resources of one case, which are released when it ends.

    Attributes:
        scale: The factor for sizes and durations. Below 1, the run is a smoke test.
        servers: The nodes that the case's `fixture` started, for each side.
        directory: An empty temporary directory.
    """

    def __init__(self, scale: float = 1.0, servers: Sequence[Sequence[Server]] = ()) -> None:
        super().__init__()
        self.scale, self.servers = scale, servers
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="ottla-bench-")))

    def scaled(self, count: int) -> int:
        return max(1, round(count * self.scale))

    def spawn(self, *command: object, **environment: str) -> Program:
        """Start a program in its own process group, which is killed when the case ends."""
        with tempfile.NamedTemporaryFile(dir=self.directory, suffix=".log", delete=False) as log:
            process = subprocess.Popen(
                [*map(str, command)],
                stdout=log,
                stderr=log,
                cwd=ROOT,
                env=os.environ | environment,
                start_new_session=True,
            )
        program = Program(process, Path(log.name))
        self.callback(process.wait)
        self.callback(program.signal, signal.SIGKILL)
        return program


@dataclass(frozen=True)
class Case:
    """A comparison with one peer."""

    prepare: Callable[[Bench], Sides]
    peer: str
    fixture: Callable[[Bench], Sequence[Sequence[Server]]] | None = None
    """Starts the servers. Consecutive cases with the same fixture share them, so a JVM stays warm."""
    warm_up_s: float = 0.0
    """The peer repeats unmeasured rounds for at least this long."""
    rounds: int = 5
    is_cold: bool = False
    """Whether the rounds restart servers, which no warm-up would survive. Otherwise each side warms up."""
    extra: str | None = None
    """The extra that the docs name for what is measured. The case runs without any other."""

    @property
    def environment(self) -> Environment:
        return Environment(self.extra)

    @property
    def name(self) -> str:
        return self.prepare.__name__

    def measure(self, bench: Bench) -> Measurement:
        ours, theirs = self.prepare(bench)
        gc.collect()
        warm_up_s = 0.0
        if not self.is_cold:
            ours()
            began_s = time.monotonic()
            while warm_up_s <= self.warm_up_s * bench.scale:
                theirs()
                warm_up_s = time.monotonic() - began_s
        rounds = [(ours(), theirs()) for _ in range(self.rounds if bench.scale >= 1 else 1)]
        rows = [
            Row(*metric, *([round(pair[side][metric], 4) for pair in rounds] for side in (0, 1)))
            for metric in rounds[0][0]
        ]
        return Measurement(self.peer, round(warm_up_s, 1), rows)


def wait(condition: Callable[[], object], what: str, *, interval_s: float = 0.05) -> None:
    """Return when the condition holds. Raises TimeoutError after `PATIENCE_S`."""
    deadline_s = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"waited {PATIENCE_S:.0f} s for {what}")
        time.sleep(interval_s)


def expect(found: object, expected: object, what: str) -> None:
    """Raise RuntimeError unless the far end has what was sent."""
    if found != expected:
        raise RuntimeError(f"{what}: found {found!r}, expected {expected!r}")


def percentile(values: Sequence[float], share: float) -> float:
    return sorted(values)[min(int(len(values) * share), len(values) - 1)]
