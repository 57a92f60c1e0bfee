"""Topologies that the real Kafka Streams 4.3.1 has run: ours must give the same records, in the same order, and use
the same names. Random topologies found those in random.jsonl.gz.

OTTLA_STREAMS_GOLDEN names a directory whose *.jsonl (or *.jsonl.gz) are taken instead of the cases beside this file.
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
