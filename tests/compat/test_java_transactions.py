"""Transactions of the Java producer: partitions are added by producing to them, and the epoch rises with each."""

from __future__ import annotations

import pytest

from ottla.testing.broker import BrokerProcess
from tests.compat.batteries import JAVA, survive
from tests.compat.test_java_clients import CLIENT

__all__ = ["CLIENT"]


COMMAND = [*JAVA, "Transactions"]
CHECKS = [
    "commit and abort",
    "many partitions",
    "open transactions are waited for",
    "fencing",
    "consume, transform, produce",
    "members of the past cannot commit",
    "pending offsets are unstable",
]


@pytest.mark.parametrize("check", CHECKS)
def test_battery(outcomes: dict[str, str], check: str) -> None:
    assert outcomes.get(check, "not run") == "ok"


def test_broker_is_killed(mortal: BrokerProcess) -> None:
    """A killed broker loses no committed transaction, shows none before its end, and no aborted one ever."""
    assert survive(mortal, *COMMAND) == "ok"
