"""Inflict each fault of docs/durability.md on real brokers, and rewrite that page's tables. It needs root.

    python -m tests.kit.faults.matrix

With `--only`, it prints the verdicts and leaves the page alone. It exits with 1 if a cell fails.
"""

from __future__ import annotations

import argparse
import re
import sys
import tempfile
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Final

from tests.kit.corruption import Corruption
from tests.kit.faults.matrix import cuts, files
from tests.kit.faults.matrix.judge import Verdict
from tests.kit.faults.matrix.sample import Sample

PAGE: Final = Path(__file__).parents[4] / "docs/durability.md"
CLUSTERS: Final = {1: "one node", 3: "three nodes"}
PARTS: Final = "partitions", "shared", "cuts"


def _table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (header, *rows)]
    return "\n".join((lines[0], "|---" * len(header) + "|", *lines[1:]))


def _files_table(directory: Path, brokers: int, seed: int, parts: Sequence[str]) -> str:
    random, cells = Random(seed), {}
    sample = Sample(directory / f"files-{brokers}", brokers=brokers, partitions=files.PARTITIONS)
    try:
        if "partitions" in parts:
            cells |= files.judge_partition_files(sample, random)
        for row in files.SHARED_FILES if "shared" in parts else ():
            cells |= {(row.title, kind): files.judge_shared_files(sample, row, kind, random) for kind in Corruption}
    finally:
        sample.cluster.stop()
    titles = dict.fromkeys(title for title, _ in cells)
    rows = [(title, *(cells[title, kind].value for kind in Corruption)) for title in titles]
    return _table(("file", *(kind.value for kind in Corruption)), rows)


def _cuts_table(directory: Path, sizes: Iterable[int], seed: int) -> str:
    rows = []
    for brokers in sizes:
        cells = cuts.judge_cuts(directory / f"cuts-{brokers}", brokers, Random(seed))
        for is_synced in (True, False):
            verdicts = (cells[is_synced, column].value for column in cuts.COLUMNS)
            rows.append((CLUSTERS[brokers], f"`{str(is_synced).lower()}`", *verdicts))
    return _table(("cluster", "`ottla.sync.enable`", *cuts.COLUMNS), rows)


def _rewrite(name: str, table: str) -> None:
    begin, end = f"<!-- matrix: {name} -->\n", "<!-- end -->"
    page, count = re.subn(f"{begin}.*?{end}", lambda _: f"{begin}\n{table}\n\n{end}", PAGE.read_text(), flags=re.DOTALL)
    assert count == 1, f"{PAGE} has no place for the table {name!r}"
    PAGE.write_text(page)


def main(directory: Path, *, only: Sequence[str] | None, brokers: int | None, seed: int) -> bool:
    """Return whether all cells pass."""
    parts, sizes, tables = only or PARTS, [brokers] if brokers else list(CLUSTERS), {}
    if set(parts) != {"cuts"}:
        with ThreadPoolExecutor() as pool:
            found = pool.map(lambda size: _files_table(directory, size, seed, parts), sizes)
            tables |= {CLUSTERS[size]: table for size, table in zip(sizes, found, strict=True)}
    if "cuts" in parts:
        tables["power cuts"] = _cuts_table(directory, sizes, seed)
    for name, table in tables.items():
        print(f"\n{name}\n\n{table}")
        if only is None and brokers is None:
            _rewrite(name, table)
    return not any(Verdict.FAILS.value in table for table in tables.values())


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--only", nargs="+", choices=PARTS, help="the partitions' files, the other files, or power cuts"
    )
    parser.add_argument("--brokers", type=int, choices=CLUSTERS, help="only this cluster; also leaves the page alone")
    parser.add_argument("--seed", type=int, default=0, help="chooses the bits, the blocks and what is written back")
    parser.add_argument("--keep", type=Path, help="a new directory in which the brokers' files and logs stay")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        directory = options.keep or Path(temporary)
        sys.exit(not main(directory, only=options.only, brokers=options.brokers, seed=options.seed))
