"""Heartbeats served by the data plane of a real broker: members stay alive, see changes, and expire."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import EmbeddedBroker
from tests.kit.groups.wire_members import SESSION_MS, SETTINGS, Classic, Consumer, state_of
from tests.kit.wire import Wire

PATIENCE_S = 20


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with EmbeddedBroker(tmp_path_factory.mktemp("standing"), settings=SETTINGS) as broker:
        with Wire(broker.port) as wire:
            wire.create_with("topic", partitions=2)
            wire.request(ApiKey.FIND_COORDINATOR, 4, FindCoordinatorRequest(coordinator_keys=("any",)))
        yield broker.port


def test_a_member_stays_only_while_it_heartbeats(port: int) -> None:
    with Wire(port) as other:
        with Wire(port) as wire:
            member = Classic(wire, "stays")
            until = time.monotonic() + 3 * SESSION_MS / 1000
            while time.monotonic() < until:
                assert member.beat() is ErrorCode.NONE
                time.sleep(0.05)
            assert state_of(other, "stays") == "Stable"
            last_heard = time.monotonic()
            member.beat()
        while state_of(other, "stays") == "Stable":
            assert time.monotonic() < last_heard + PATIENCE_S
            time.sleep(0.01)
        assert time.monotonic() - last_heard > 0.9 * SESSION_MS / 1000


def test_the_next_heartbeat_reports_a_rebalance(port: int) -> None:
    with Wire(port) as wire, Wire(port) as other:
        member = Classic(wire, "changes")
        for _ in range(3):
            assert member.beat() is ErrorCode.NONE
        request = JoinGroupRequest(
            group_id="changes",
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=10_000,
            protocol_type="consumer",
            protocols=(JoinGroupRequestProtocol(name="range", metadata=b"\0\0\0\0\0\0\xff\xff\xff\xff"),),
        )
        other.send(ApiKey.JOIN_GROUP, 3, request)
        until = time.monotonic() + PATIENCE_S
        while member.beat() is ErrorCode.NONE:
            # The join may still be in flight. Once it arrives, every heartbeat reports the rebalance.
            assert time.monotonic() < until
        assert member.beat() is ErrorCode.REBALANCE_IN_PROGRESS


def test_a_consumer_stays_while_it_heartbeats_and_learns_of_other_members(port: int) -> None:
    with Wire(port) as wire, Wire(port) as other:
        consumer = Consumer(wire, "consumers")
        until = time.monotonic() + 3 * SESSION_MS / 1000
        while time.monotonic() < until:
            cached = consumer.beat()
            assert (cached.member_epoch, cached.assignment) == (consumer.epoch, None)
            time.sleep(0.05)
        Consumer(other, "consumers")
        cached = consumer.beat()
        assert cached.assignment is not None
        assert sum(len(t.partitions) for t in cached.assignment.topic_partitions) == 1
