"""Measure cases in this environment. `python -m bench` starts this module, and reads its results from a pipe."""

from __future__ import annotations

import argparse
import signal
import sys
import time
import traceback
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Final

import msgspec

from bench import broker, clients, cluster, connect, durability, jobs, streams, tables
from bench.harness import Bench, Case
from bench.results import Measurement

CASES: Final = {
    case.name: case
    for part in (broker, cluster, durability, clients, jobs, streams, connect, tables)
    for case in part.CASES
}
CASE_SECONDS_MAX: Final = 360


@contextmanager
def _time_limit() -> Iterator[None]:
    def expire(*_: object) -> None:
        raise RuntimeError(f"the case took more than {CASE_SECONDS_MAX} s")

    signal.signal(signal.SIGALRM, expire)
    signal.alarm(CASE_SECONDS_MAX)
    try:
        yield
    finally:
        signal.alarm(0)


def measure(cases: Sequence[Case], scale: float) -> Iterator[tuple[Case, Measurement | None]]:
    """Run the cases in order. A failed case yields `None`, and the next one gets new servers."""
    with ExitStack() as shared:
        fixture, servers = None, ()
        for case in cases:
            began_s, found = time.monotonic(), None
            try:
                with _time_limit():
                    if case.fixture is not fixture:
                        shared.close()
                        servers = case.fixture(shared.enter_context(Bench(scale))) if case.fixture else ()
                        fixture = case.fixture
                    with Bench(scale, servers) as bench:
                        found = case.measure(bench)
            except Exception:
                traceback.print_exc()
                shared.close()
                fixture, servers = None, ()
            outcome = "done" if found else "FAILED"
            print(f"{case.name}: {outcome} after {time.monotonic() - began_s:.0f} s", file=sys.stderr, flush=True)
            yield case, found


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.measure", description=__doc__)
    parser.add_argument("cases", nargs="+", choices=CASES, metavar="CASE")
    parser.add_argument("--scale", type=float, required=True)
    parser.add_argument("--pipe", type=int, required=True, help="the descriptor that gets a line of JSON for each case")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # the servers exit with this process
    with open(options.pipe, "wb") as pipe:
        for _, found in measure([CASES[name] for name in options.cases], options.scale):
            pipe.write(msgspec.json.encode(found) + b"\n")
            pipe.flush()


if __name__ == "__main__":
    main()
