"""Compares drawn topologies with SQL: `python -m tests.streams.judge FIRST_SEED --count N`."""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

from tests.streams.judge.cases import draw
from tests.streams.judge.engine import verdict


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("--count", type=int, default=1)
    parser.add_argument("--processes", action="store_true", help="run on a broker and real processes, which are killed")
    options = parser.parse_args()
    failed = 0
    with tempfile.TemporaryDirectory() as directory:
        seeds = range(options.first, options.first + options.count)
        if options.processes:
            from tests.streams.judge.processes import verdicts

            results = verdicts(seeds, Path(directory))
        else:
            results = ((case, verdict(case, Path(directory))) for case in map(draw, seeds))
        for case, found in results:
            if found:
                failed += 1
                print(case.describe(), *found, sep="\n", flush=True)
    print(f"{options.count - failed} passed, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
