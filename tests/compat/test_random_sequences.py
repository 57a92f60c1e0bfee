"""Apache Kafka and Ottla give the same responses to random request sequences."""

from __future__ import annotations

import os
import random
import time
from collections.abc import Iterator
from contextlib import closing
from types import ModuleType
from uuid import uuid4

import pytest

from bench.servers import ApacheKafka
from ottla.testing.broker import BrokerProcess
from tests.compat.batteries import TOOLS
from tests.compat.sequences import compare, consumer_groups, transactions
from tests.golden.lab import Lab

CLIENT = ("Apache Kafka, for comparison", "4.3.1")
STEPS = 80
SEQUENCES = 2
"""Sequences of each kind per run; `make soak` runs more."""
SOAK_SECONDS = int(os.environ.get("SOAK_SECONDS", "300"))
SETTLE_SECONDS = 0.1


@pytest.fixture(scope="module")
def labs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Lab, Lab]]:
    """At Kafka and at Ottla."""
    directory = tmp_path_factory.mktemp("sequences")
    with (
        ApacheKafka(directory / "kafka", TOOLS / "java" / "lib") as kafka,
        BrokerProcess(directory / "ottla") as ottla,
        closing(Lab(("127.0.0.1", kafka.port), settle_seconds=SETTLE_SECONDS)) as expected,
        closing(Lab(("127.0.0.1", ottla.port))) as found,
    ):
        for lab in (expected, found):
            lab.wait_for_coordinators()
        yield expected, found


def compare_one(labs: tuple[Lab, Lab], sequences: ModuleType) -> int:
    """Run one random sequence on both brokers, and return the number of responses compared."""
    seed = random.randrange(1 << 32)
    run = uuid4().hex[:10]
    for lab in labs:
        lab.start_run()
        lab.run = run
    sides = tuple(sequences.World(lab) for lab in labs)
    alike, different = compare(sides, sequences.Draws(random.Random(seed)), steps=STEPS)
    assert not different, f"seed {seed}:\n" + "\n".join(different)
    for lab in labs:
        lab.close()
    return alike


all_kinds = pytest.mark.parametrize(
    "sequences", [transactions, consumer_groups], ids=["transactions", "consumer groups"]
)


@all_kinds
def test_random_sequences_get_the_same_responses(labs: tuple[Lab, Lab], sequences: ModuleType) -> None:
    """Random sequences of requests for transactions and consumer groups get the same responses as from Kafka."""
    assert sum(compare_one(labs, sequences) for _ in range(SEQUENCES)) > 0, "Kafka itself was stuck all the time"


@pytest.mark.soak
@all_kinds
def test_many_random_sequences_get_the_same_responses(labs: tuple[Lab, Lab], sequences: ModuleType) -> None:
    """Many random sequences of requests get the same responses as from Kafka."""
    ends_s = time.monotonic() + SOAK_SECONDS / 2
    compared = []
    while not compared or time.monotonic() < ends_s:
        compared.append(compare_one(labs, sequences))
    assert sum(compared) > len(compared) * STEPS / 2, "Kafka itself was stuck most of the time"
