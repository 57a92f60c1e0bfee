"""Topologies recorded from Kafka Streams 4.3.1. Ours must give the same records, order and names.

The cases in random.jsonl.gz were found by random generation. OTTLA_STREAMS_GOLDEN names a directory whose *.jsonl (or
*.jsonl.gz) files replace the cases next to this file.
"""

from __future__ import annotations

import json

import pytest

from tests.streams.compare import cases, differences
from tests.streams.neutral import Case, run


@pytest.mark.parametrize("case", list(cases()), ids=lambda case: case["case"])
def test_same_as_kafka_streams(case: Case) -> None:
    found = differences(case, run(case))
    assert not found, "\n".join([json.dumps(case["topology"]), *found])
