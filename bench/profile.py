"""`make profile`: where a broker's time goes in the cases of `make bench`, as flame graphs in bench/results.

`perf` sees every thread and the kernel, but no Python frames. `py-spy` sees the Python functions of the event loop's
thread and their callees, but no Rust threads. So data plane loads use `perf`, and requests handled in Python use
`py-spy`.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Final

from bench import broker
from bench.harness import Bench, Sides
from bench.servers import Ottla

SAMPLES_A_SECOND: Final = 199
"""Chosen to avoid lockstep with periodic activity."""
STACK_BYTES: Final = 8192
"""Stack bytes per sample, for `perf` to unwind: Rust's release builds have no frame pointers."""
NARROWEST_PERCENT: Final = 0.8
FLAME_GRAPH: Final = ("--minwidth", str(NARROWEST_PERCENT), "--deterministic", "--colors", "rust")


class Recorder(ABC):
    """Samples a process from `__enter__` to `draw`."""

    def __init__(self, pid: int, directory: Path) -> None:
        self.recording = directory / "recording"
        self._command = self.command(pid)
        self._process: subprocess.Popen[bytes] | None = None

    @abstractmethod
    def command(self, pid: int) -> list[str]:
        """Return the command that records until it is interrupted."""

    @abstractmethod
    def folded(self) -> bytes:
        """Return the recording as folded stacks: one stack and its count per line."""

    def __enter__(self) -> Recorder:
        self._process = subprocess.Popen(self._command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, where: TracebackType | None
    ) -> None:
        if self._process is not None:
            self._process.send_signal(signal.SIGINT)
            _, errors = self._process.communicate(timeout=120)
            if not self.recording.exists():
                raise RuntimeError(f"{self._command[0]}: {errors.decode(errors='replace')[-1000:]}")

    def draw(self, title: str, path: Path) -> None:
        """Write the flame graph. May raise CalledProcessError."""
        command = ["inferno-flamegraph", "--title", title, *FLAME_GRAPH]
        drawn = subprocess.run(command, input=self.folded(), check=True, capture_output=True)
        path.write_bytes(drawn.stdout)


class Perf(Recorder):
    def command(self, pid: int) -> list[str]:
        events = ["-e", "cpu-clock", "-F", str(SAMPLES_A_SECOND), "--call-graph", f"dwarf,{STACK_BYTES}"]
        return ["perf", "record", *events, "-p", str(pid), "-o", str(self.recording)]

    def folded(self) -> bytes:
        script = subprocess.run(
            ["perf", "script", "--no-inline", "-i", str(self.recording)], check=True, capture_output=True
        )
        collapsed = subprocess.run(["inferno-collapse-perf"], input=script.stdout, check=True, capture_output=True)
        return collapsed.stdout


class PySpy(Recorder):
    def command(self, pid: int) -> list[str]:
        py_spy = str(Path(sys.executable).with_name("py-spy"))
        how = ["--native", "--format", "raw", "--rate", str(SAMPLES_A_SECOND), "--duration", "600"]
        return [py_spy, "record", *how, "--pid", str(pid), "--output", str(self.recording)]

    def folded(self) -> bytes:
        return self.recording.read_bytes()


PROFILED: Final[dict[Callable[[Bench], Sides], type[Recorder]]] = {
    broker.large_records: Perf,
    broker.small_records: Perf,
    broker.latency: Perf,
    broker.small_producers: Perf,
    broker.commits: PySpy,
    broker.transactions: PySpy,
    broker.heartbeats: PySpy,
}
"""The profiler of each case."""
SECONDS: Final = 10


def main() -> None:
    names = [case.__name__ for case in PROFILED]
    parser = argparse.ArgumentParser(prog="bench.profile", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=names, default=names)
    parser.add_argument("--out", type=Path, default=Path("bench/results"), help="where the graphs go")
    args = parser.parse_args()
    missing = [tool for tool in ("perf", "inferno-collapse-perf", "inferno-flamegraph") if shutil.which(tool) is None]
    if missing:
        parser.error(f"not found: {', '.join(missing)}")
    args.out.mkdir(parents=True, exist_ok=True)
    for case, kind in PROFILED.items():
        if case.__name__ not in args.only:
            continue
        with Bench() as bench:
            server = bench.enter_context(Ottla(bench.directory / "ottla"))
            bench.servers = [[server]]
            (run_round,) = case(bench)
            with kind(server.process.pid, bench.directory) as recorder:
                until_s = time.monotonic() + SECONDS
                while time.monotonic() < until_s:
                    run_round()
            recorder.draw(f"Ottla: {case.__name__}", graph := args.out / f"{case.__name__}.svg")
        print(graph)


if __name__ == "__main__":
    main()
