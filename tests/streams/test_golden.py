"""Topologies that the real Kafka Streams 4.3.1 has run: ours must give the same records, in the same order, and use
the same names. Random topologies found those in random.jsonl.gz.

OTTLA_STREAMS_GOLDEN names a directory whose *.jsonl (or *.jsonl.gz) are taken instead of the cases beside this file.
"""

from __future__ import annotations

import gzip
import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.streams.compare import differences
from tests.streams.neutral import Case, run

DIRECTORY = Path(os.environ.get("OTTLA_STREAMS_GOLDEN", Path(__file__).parent))


def cases(directory: Path = DIRECTORY) -> Iterator[Case]:
    for path in sorted([*directory.glob("*.jsonl"), *directory.glob("*.jsonl.gz")]):
        with gzip.open(path, "rt", encoding="utf-8") if path.suffix == ".gz" else path.open(encoding="utf-8") as lines:
            yield from (json.loads(line) for line in lines if line.strip())


@pytest.mark.parametrize("case", list(cases()), ids=lambda case: case["case"])
def test_same_as_kafka_streams(case: Case) -> None:
    found = differences(case, run(case))
    assert not found, "\n".join([json.dumps(case["topology"]), *found])
