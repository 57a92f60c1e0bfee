"""Groups under a broker that is killed again and again while members commit and rebalance."""

from __future__ import annotations

import os
import random
import threading
import time
from pathlib import Path

import pytest

from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.heartbeat import HeartbeatRequest
from ottla._protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from ottla._protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup
from ottla._protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from tests.kit.wire import ClosedByBroker, Wire

TOPIC = "topic"
LOST = (ClosedByBroker, ConnectionError, TimeoutError, OSError)
AGAIN = {
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.REBALANCE_IN_PROGRESS,
}


class Member(threading.Thread):
    """The only member of a group: joins, commits as fast as it can, and reconnects after each crash."""

    def __init__(self, broker: BrokerProcess, group_id: str) -> None:
        super().__init__(daemon=True)
        self.broker = broker
        self.group_id = group_id
        self.member_id = ""
        self.generation_id = -1
        self.acknowledged = -1
        self.sent = -1
        self.joins = 0
        self.stopping = False
        self.failure: str | None = None

    def run(self) -> None:
        while not self.stopping and self.failure is None:
            try:
                with Wire(self.broker.port) as wire:
                    self.talk(wire)
            except LOST:
                time.sleep(0.02)
            except Exception as error:
                self.failure = repr(error)

    def talk(self, wire: Wire) -> None:
        fetch = OffsetFetchRequest(groups=(OffsetFetchRequestGroup(group_id=self.group_id, topics=None),))
        while True:  # retry while the group is loading, so that it is checked even after the last crash
            (group,) = wire.request(ApiKey.OFFSET_FETCH, 9, fetch).groups
            if group.error_code is ErrorCode.NONE:
                break
            assert group.error_code in AGAIN
            time.sleep(0.01)
        found = group.topics[0].partitions[0].committed_offset if group.topics else -1
        if not self.acknowledged <= found <= self.sent:
            self.failure = f"{self.group_id}: found {found}, acknowledged {self.acknowledged}, sent {self.sent}"
            return
        if self.generation_id < 0:
            self.join_group(wire)
        while not self.stopping and self.failure is None:
            self.step(wire)

    def join_group(self, wire: Wire) -> None:
        self.joins += 1
        for _ in range(2):
            request = JoinGroupRequest(
                group_id=self.group_id,
                member_id=self.member_id,
                session_timeout_ms=30_000,
                rebalance_timeout_ms=30_000,
                protocol_type="consumer",
                protocols=(JoinGroupRequestProtocol(name="range", metadata=b"\0\0\0\0\0\0\xff\xff\xff\xff"),),
            )
            joined = wire.request(ApiKey.JOIN_GROUP, 9, request)
            self.member_id = joined.member_id
        if joined.error_code is not ErrorCode.NONE:
            self.member_id = ""
            return
        sync = SyncGroupRequest(
            group_id=self.group_id,
            member_id=self.member_id,
            generation_id=joined.generation_id,
            protocol_type="consumer",
            protocol_name="range",
            assignments=(SyncGroupRequestAssignment(member_id=self.member_id, assignment=b"all"),),
        )
        synced = wire.request(ApiKey.SYNC_GROUP, 5, sync)
        if synced.error_code is ErrorCode.NONE:
            assert joined.generation_id > self.generation_id
            self.generation_id = joined.generation_id

    def step(self, wire: Wire) -> None:
        self.sent += 1
        request = OffsetCommitRequest(
            group_id=self.group_id,
            generation_id_or_member_epoch=self.generation_id,
            member_id=self.member_id,
            topics=(
                OffsetCommitRequestTopic(
                    name=TOPIC,
                    partitions=(OffsetCommitRequestPartition(partition_index=0, committed_offset=self.sent),),
                ),
            ),
        )
        code = wire.request(ApiKey.OFFSET_COMMIT, 9, request).topics[0].partitions[0].error_code
        if code is ErrorCode.NONE:
            self.acknowledged = self.sent
        elif code not in AGAIN:
            # A membership that was acknowledged before the crash must survive it.
            self.failure = f"{self.group_id}: {code.name} after {self.joins} joins"
        heartbeat = HeartbeatRequest(group_id=self.group_id, generation_id=self.generation_id, member_id=self.member_id)
        wire.request(ApiKey.HEARTBEAT, 4, heartbeat)


@pytest.mark.soak
def test_groups_survive_any_number_of_kills(tmp_path: Path, fresh_seed: int) -> None:
    ends_s = time.monotonic() + float(os.environ.get("SOAK_SECONDS", "30"))
    chance = random.Random(fresh_seed)
    kills = 0
    with BrokerProcess(tmp_path / "data") as broker:
        with Wire(broker.port) as wire:
            request = MetadataRequest(topics=(MetadataRequestTopic(name=TOPIC),), allow_auto_topic_creation=True)
            while wire.request(ApiKey.METADATA, 12, request).topics[0].error_code is not ErrorCode.NONE:
                time.sleep(0.05)
            wire.request(ApiKey.FIND_COORDINATOR, 4, FindCoordinatorRequest(coordinator_keys=("group-0",)))
        members = [Member(broker, f"group-{i}") for i in range(4)]
        for member in members:
            member.start()
        while time.monotonic() < ends_s and not any(m.failure for m in members):
            time.sleep(chance.uniform(0.1, 1.5))
            broker.kill()
            broker.start()
            kills += 1
        time.sleep(0.5)
        for member in members:
            member.stopping = True
        for member in members:
            member.join()
        assert not [m.failure for m in members if m.failure]
        assert kills > 0
        for member in members:
            assert member.acknowledged > 10
            assert member.joins == 1, "no member has to rejoin because of a crash"
