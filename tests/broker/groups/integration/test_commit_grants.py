"""Offset commits that the data plane of a real broker serves: each event that must end a grant does so at once."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from ottla._auth.acl import Operation, ResourceType
from ottla._protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from ottla._protocol.messages.delete_groups import DeleteGroupsRequest
from ottla._protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from ottla._protocol.messages.leave_group import LeaveGroupRequest, MemberIdentity
from ottla._protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
)
from ottla._protocol.messages.offset_fetch import OffsetFetchRequest
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.messages.sync_group import SyncGroupRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config.protection import AUTHORIZER, STANDARD_AUTHORIZER
from ottla.broker.coordinator.core.shard import LoadedRecord, Shard
from ottla.client import Acl, sync
from ottla.errors import ErrorCode
from ottla.testing.broker import EmbeddedBroker
from tests.kit.groups.wire_members import Consumer, commit, fetch, prepare
from tests.kit.waiting import wait_until
from tests.kit.wire import ClosedByBroker, Wire

SESSION_MS = 600_000
SETTINGS = {
    AUTHORIZER: STANDARD_AUTHORIZER,
    "allow.everyone.if.no.acl.found": "true",
    "offsets.topic.num.partitions": "1",
    "connections.max.idle.ms": str(2**40),
    "group.consumer.assignment.interval.ms": "0",
    "listeners": "PLAINTEXT://127.0.0.1:0,LOGIN://127.0.0.1:0",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.login.plain.sasl.jaas.config": (
        "org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=secret;"
    ),
    "listener.name.login.plain.connections.max.reauth.ms": str(SESSION_MS),
}


class Lab:
    """A broker with one shard. `wire` commits, and `other` sends all other requests."""

    def __init__(self, broker: EmbeddedBroker, wire: Wire, other: Wire) -> None:
        self.broker, self.wire, self.other = broker, wire, other
        self.offset = 0

    def served(self) -> int:
        """Return the number of commits that the data plane has served."""
        assert self.broker.server.plane is not None
        return self.broker.server.plane.metrics()["offset_commit"]["requests"]

    def commit(self, **options: Any) -> ErrorCode:
        self.offset += 1
        return commit(self.wire, "group", self.offset, **options)

    def get_grant(self, **options: Any) -> None:
        """Commit until the data plane serves a commit."""
        before = self.served()
        for _ in range(20):
            assert self.commit(**options) is ErrorCode.NONE
            if self.served() > before:
                return
        pytest.fail("every commit went to Python")

    def join(self, instance_id: str | None = None) -> dict[str, Any]:
        """Join the classic group as its only member. Return the options of its commits."""
        request = JoinGroupRequest(
            group_id="group",
            group_instance_id=instance_id,
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=SESSION_MS,
            protocol_type="consumer",
            protocols=(JoinGroupRequestProtocol(name="range", metadata=b"\0\0\0\0\0\0\xff\xff\xff\xff"),),
        )
        joined = self.other.request(ApiKey.JOIN_GROUP, 5 if instance_id else 3, request)
        who = {"member_id": joined.member_id, "generation_id": joined.generation_id}
        assert self.other.request(ApiKey.SYNC_GROUP, 2, SyncGroupRequest(group_id="group", **who)).error_code == 0
        return who | {"instance_id": instance_id}


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with EmbeddedBroker(tmp_path, settings=SETTINGS) as broker, Wire(broker.port) as wire, Wire(broker.port) as other:
        prepare(broker.port)
        yield Lab(broker, wire, other)


def test_granted_commits_are_fetched_and_survive_a_restart(lab: Lab) -> None:
    lab.get_grant()
    before = lab.served()
    for number in range(30):
        assert lab.commit() is ErrorCode.NONE
        if number % 3 == 0:
            assert fetch(lab.other, "group", stable=number % 2 == 0) == lab.offset
    assert lab.served() >= before + 25
    lab.broker.stop()
    lab.broker.start()
    with Wire(lab.broker.port) as wire:
        assert fetch(wire, "group") == lab.offset


def test_a_grant_grows_to_the_topics_that_its_client_commits(lab: Lab) -> None:
    lab.other.create("second")
    lab.get_grant()
    lab.get_grant(topic="second")
    before = lab.served()
    assert lab.commit() is ErrorCode.NONE
    assert lab.served() == before + 1


def test_a_first_member_fences_a_client_without_membership(lab: Lab) -> None:
    lab.get_grant()
    lab.join()
    assert lab.commit() is ErrorCode.UNKNOWN_MEMBER_ID


def test_a_removed_classic_member_is_fenced(lab: Lab) -> None:
    who = lab.join()
    lab.get_grant(**who)
    leave = LeaveGroupRequest(group_id="group", members=(MemberIdentity(member_id=who["member_id"]),))
    lab.other.request(ApiKey.LEAVE_GROUP, 5, leave)
    assert lab.commit(**who) is ErrorCode.UNKNOWN_MEMBER_ID
    assert fetch(lab.other, "group") == lab.offset - 1


def test_a_replaced_static_member_is_fenced(lab: Lab) -> None:
    who = lab.join("static")
    lab.get_grant(**who)
    lab.join("static")
    assert lab.commit(**who) is ErrorCode.FENCED_INSTANCE_ID


def test_granted_commits_renew_a_classic_session_until_they_stop(lab: Lab) -> None:
    who = lab.join()
    lab.get_grant(**who)
    before = lab.served()
    for _ in range(4):
        lab.broker.clock.advance(seconds=0.6 * SESSION_MS / 1000)
        assert lab.commit(**who) is ErrorCode.NONE
    assert lab.served() > before
    lab.broker.clock.advance(seconds=1.1 * SESSION_MS / 1000)
    assert lab.commit(**who) is ErrorCode.UNKNOWN_MEMBER_ID


def test_granted_commits_do_not_renew_the_session_of_a_consumer(lab: Lab) -> None:
    member = Consumer(lab.other, "group")
    who = {"member_id": member.member_id, "generation_id": member.epoch}
    lab.broker.clock.advance(seconds=25)
    lab.get_grant(**who)
    lab.broker.clock.advance(seconds=25)
    assert lab.commit(**who) is ErrorCode.UNKNOWN_MEMBER_ID


def test_a_removed_consumer_is_fenced(lab: Lab) -> None:
    member = Consumer(lab.other, "group")
    who = {"member_id": member.member_id, "generation_id": member.epoch}
    lab.get_grant(**who)
    member.send(ConsumerGroupHeartbeatRequest(group_id="group", member_id=member.member_id, member_epoch=-1))
    assert lab.commit(**who) is ErrorCode.UNKNOWN_MEMBER_ID


def test_an_older_member_epoch_gets_no_grant(lab: Lab) -> None:
    lab.other.create("unassigned")
    member = Consumer(lab.other, "group")
    who = {"member_id": member.member_id, "generation_id": member.epoch}
    lab.get_grant(**who, topic="unassigned")
    Consumer(lab.other, "group")
    assert member.beat().member_epoch > member.epoch
    before = lab.served()
    assert {lab.commit(**who) for _ in range(3)} == {ErrorCode.NONE}
    assert lab.commit(**who, topic="unassigned") is ErrorCode.STALE_MEMBER_EPOCH
    assert lab.served() == before


def test_deletions_follow_granted_commits(lab: Lab) -> None:
    topic = OffsetDeleteRequestTopic(name="topic", partitions=(OffsetDeleteRequestPartition(partition_index=0),))
    for api, version, request in (
        (ApiKey.OFFSET_DELETE, 0, OffsetDeleteRequest(group_id="group", topics=(topic,))),
        (ApiKey.DELETE_GROUPS, 2, DeleteGroupsRequest(groups_names=("group",))),
    ):
        lab.get_grant()
        lab.other.request(api, version, request)
        assert fetch(lab.other, "group") == -1
    lab.get_grant()
    lab.other.delete("topic")
    assert lab.commit() is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert fetch(lab.other, "group") == -1


def test_retention_counts_from_the_last_granted_commit(lab: Lab) -> None:
    lab.get_grant()
    lab.broker.clock.advance(days=4)
    lab.get_grant()
    lab.broker.clock.advance(days=4)
    assert fetch(lab.other, "group", stable=True) == lab.offset
    lab.broker.clock.advance(days=4)
    wait_until(lambda: fetch(lab.other, "group") == -1)


@pytest.mark.parametrize(
    ("resource", "name", "error"),
    [
        (ResourceType.GROUP, "group", ErrorCode.GROUP_AUTHORIZATION_FAILED),
        (ResourceType.TOPIC, "topic", ErrorCode.TOPIC_AUTHORIZATION_FAILED),
    ],
)
def test_an_acl_change_ends_a_grant(lab: Lab, resource: ResourceType, name: str, error: ErrorCode) -> None:
    lab.get_grant()
    with sync.Admin(f"127.0.0.1:{lab.broker.port}") as admin:
        admin.access.create_acls([Acl(resource=resource, name=name, principal="User:other", operation=Operation.ALL)])
    assert {lab.commit() for _ in range(3)} == {error}


def test_commits_are_metered_while_a_quota_exists(lab: Lab) -> None:
    lab.get_grant()
    with sync.Admin(f"127.0.0.1:{lab.broker.port}") as admin:
        admin.access.set_quotas({"client-id": "wire"}, {"request_percentage": 1_000})
    before = lab.served()
    assert {lab.commit() for _ in range(3)} == {ErrorCode.NONE}
    assert lab.served() == before


def test_an_expired_login_ends_a_grant(lab: Lab) -> None:
    with Wire(lab.broker.ready.listeners["LOGIN"].port) as lab.wire:
        lab.wire.request(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN"))
        lab.wire.request(ApiKey.SASL_AUTHENTICATE, 2, SaslAuthenticateRequest(auth_bytes=b"\0alice\0secret"))
        lab.get_grant()
        lab.broker.clock.advance(seconds=SESSION_MS / 1000 + 1)
        with pytest.raises(ClosedByBroker):
            wait_until(lambda: lab.commit() is not ErrorCode.NONE)


@pytest.mark.parametrize("trigger", ["read", "write", "timer"])
def test_a_bug_in_the_replay_of_granted_commits_reloads_the_shard(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, trigger: str
) -> None:
    lab.get_grant()
    catch_up, failed = Shard.catch_up, threading.Event()

    def fails_once(shard: Shard[Any], records: list[LoadedRecord], **offsets: int) -> None:
        if records and not failed.is_set():
            failed.set()
            raise RuntimeError("a bug")
        catch_up(shard, records, **offsets)

    monkeypatch.setattr(Shard, "catch_up", fails_once)
    request = OffsetFetchRequest(group_id="group", topics=None, require_stable=trigger == "write")
    acknowledged = lab.offset
    for _ in range(100):  # a late notification of the high watermark may replay the records before the trigger does
        if lab.commit() is ErrorCode.NONE:
            acknowledged = lab.offset
        if trigger == "timer":
            lab.broker.clock.advance(minutes=11)
        else:
            assert lab.other.request(ApiKey.OFFSET_FETCH, 7, request).error_code is not ErrorCode.UNKNOWN_SERVER_ERROR
        if failed.wait(0.2):
            break
    assert failed.is_set()
    wait_until(lambda: lab.other.request(ApiKey.OFFSET_FETCH, 7, request).error_code is ErrorCode.NONE)
    assert fetch(lab.other, "group") == acknowledged
    lab.get_grant()


def test_concurrent_clients_read_their_commits_while_python_writes_to_the_same_shard(lab: Lab) -> None:
    is_over = threading.Event()

    def commit_and_fetch(group: str) -> None:
        with Wire(lab.broker.port) as wire, Wire(lab.broker.port) as reader:
            for offset in range(300):
                assert commit(wire, group, offset) is ErrorCode.NONE
                if offset % 3 == 0:
                    assert fetch(reader, group, stable=offset % 2 == 0) == offset

    def disturb() -> None:
        while not is_over.is_set():
            assert commit(lab.other, "passing", 1) is ErrorCode.NONE
            lab.other.request(ApiKey.DELETE_GROUPS, 2, DeleteGroupsRequest(groups_names=("passing",)))

    with ThreadPoolExecutor(5) as threads:
        disturber = threads.submit(disturb)
        try:
            list(threads.map(commit_and_fetch, "abcd", timeout=120))
        finally:
            is_over.set()
        disturber.result(timeout=60)
    assert lab.served() > 100
