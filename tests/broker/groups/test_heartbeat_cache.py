"""Responses cached in the data plane: cache hits, liveness reports to the state machine, and invalidation."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import pytest

from ottla._protocol.versions import ApiKey
from ottla.broker.groups.heartbeat_cache import GroupMember, HeartbeatCache
from ottla.broker.network.connection import Connection
from tests.kit.native_lab import NativeLab, now_ms

if TYPE_CHECKING:
    from ottla._native import Request

BODY = b"body"
RESPONSE = struct.pack(">i", 1) + b"alive"
MEMBER = GroupMember(3, "group", "member")


class Listening:
    """A fake runtime with one state machine, which records its notifications."""

    def __init__(self) -> None:
        self.heard: list[tuple[str, str]] = []

    def notify(self, partition: int, act: Callable[[Any], None]) -> None:
        assert partition == MEMBER.partition
        act(self)

    def on_heard(self, group_id: str, member_id: str, heard_ms: int) -> None:
        assert 0 <= now_ms() - heard_ms < 60_000
        self.heard.append((group_id, member_id))


class World:
    def __init__(self, lab: NativeLab) -> None:
        self.lab = lab
        self.runtime = Listening()
        self.cache = HeartbeatCache(lab.plane, cast(Any, self.runtime))
        self.connection = Connection(
            lab.plane,
            lab.session_id,
            peer=("127.0.0.1", 1),
            local=("127.0.0.1", 2),
            listener_name="PLAINTEXT",
            dispatch=cast(Any, None),
            start=cast(Any, None),
        )

    def send(self, correlation_id: int, body: bytes = BODY) -> None:
        header = struct.pack(">hhih", ApiKey.HEARTBEAT, 3, correlation_id, 1) + b"c"
        self.lab.client.sendall(struct.pack(">i", len(header) + len(body)) + header + body)

    def owed(self) -> list[Request]:
        return self.lab.turn()

    def received(self) -> bytes:
        size = struct.unpack(">i", self.lab.client.recv(4))[0]
        return self.lab.client.recv(cast(int, size))

    def cache_response(self) -> None:
        """Respond to one request and cache the response."""
        self.send(1)
        (request,) = self.owed()
        self.cache.add(MEMBER, self.connection, request, RESPONSE)
        self.lab.reply(request[0], RESPONSE)
        assert self.received() == RESPONSE

    def has_response(self) -> bool:
        self.send(2)
        owed = self.owed()
        if owed:
            return False
        assert self.received() == struct.pack(">i", 2) + b"alive"
        return True


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    with NativeLab(tmp_path / "data", {}) as lab:
        lab.client.settimeout(20)
        yield World(lab)


def test_an_identical_request_is_served_from_the_cache_and_counted(world: World) -> None:
    world.cache_response()
    assert world.has_response()
    assert world.has_response()
    assert world.lab.plane.metrics()["responded"] == {int(ApiKey.HEARTBEAT): 2}


def test_a_different_request_is_forwarded_and_keeps_the_cached_response(world: World) -> None:
    world.cache_response()
    world.send(5, b"other")
    (request,) = world.owed()
    world.lab.reply(request[0], RESPONSE)
    world.received()
    assert world.has_response()


def test_cache_hits_are_reported_once_to_the_state_machine_on_request(world: World) -> None:
    world.cache_response()
    world.cache.report_heartbeats(MEMBER.partition)
    assert world.runtime.heard == []
    world.has_response()
    world.has_response()
    world.cache.report_heartbeats(MEMBER.partition + 1)
    assert world.runtime.heard == []
    world.cache.report_heartbeats(MEMBER.partition)
    world.cache.report_heartbeats(MEMBER.partition)
    assert world.runtime.heard == [("group", "member")]


@pytest.mark.parametrize(
    "withdraw",
    [
        lambda world: world.cache.withdraw_groups(MEMBER.partition, ["other", "group"]),
        lambda world: world.cache.withdraw_partition(MEMBER.partition),
        lambda world: world.cache.withdraw_all(),
        lambda world: world.connection.evict(ApiKey.HEARTBEAT),
    ],
    ids=["of groups", "of a partition", "all", "of a connection"],
)
def test_a_withdrawn_response_is_not_served_and_the_state_machine_is_notified(
    world: World, withdraw: Callable[[World], None]
) -> None:
    world.cache_response()
    assert world.has_response()
    withdraw(world)
    assert world.runtime.heard == [("group", "member")]
    assert len(world.cache) == 0
    assert not world.has_response()


def test_withdrawing_other_groups_keeps_the_cached_response(world: World) -> None:
    world.cache_response()
    world.cache.withdraw_groups(MEMBER.partition, ["other"])
    world.cache.withdraw_groups(MEMBER.partition + 1, ["group"])
    world.cache.withdraw_partition(MEMBER.partition + 1)
    assert world.has_response()


def test_a_closed_connection_reports_its_member(world: World) -> None:
    world.cache_response()
    assert world.has_response()
    world.connection.on_closed(None)
    assert world.runtime.heard == [("group", "member")]
    assert len(world.cache) == 0


def test_each_connection_caches_one_response(world: World) -> None:
    world.cache_response()
    world.has_response()
    world.send(3, b"newer")
    (request,) = world.owed()
    world.cache.add(MEMBER._replace(member_id="other"), world.connection, request, RESPONSE)
    assert len(world.cache) == 1
    assert world.runtime.heard == [("group", "member")]
    world.lab.reply(request[0], RESPONSE)
    world.received()
    assert not world.has_response()


def test_an_invalid_response_cannot_be_cached(world: World) -> None:
    world.send(1)
    (request,) = world.owed()
    with pytest.raises(ValueError, match="correlation id"):
        world.cache.add(MEMBER, world.connection, request, b"\0")
