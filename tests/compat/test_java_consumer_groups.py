"""The Java consumer in groups of KIP-848."""

from __future__ import annotations

import pytest

from ottla.testing.broker import BrokerProcess
from tests.compat.batteries import JAVA, java_client_version, survive

COMMAND = [*JAVA, "ConsumerGroups"]
CHECKS = [
    "group with uniform",
    "group with range",
    "static membership",
    "regular expressions",
    "new partitions",
    "commit and resume",
    "administration",
    "group configs",
]
CLIENT = ("Java consumer groups (KIP-848)", java_client_version)


@pytest.mark.parametrize("check", CHECKS)
def test_battery(outcomes: dict[str, str], check: str) -> None:
    assert outcomes.get(check, "not run") == "ok"


def test_broker_is_killed(mortal: BrokerProcess) -> None:
    """Nothing acknowledged is lost, duplicated or reordered when the broker is killed and comes back."""
    assert survive(mortal, *COMMAND) == "ok"
