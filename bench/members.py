"""Group members as a load: they join, detect rebalances by heartbeats, receive their assignment, and leave.

All join at once in the compiled program `rust/ottla-io/examples/members`, so that the brokers are measured and not
their clients. This module builds heartbeats from the resulting ids and epochs.
"""

from __future__ import annotations

import functools
import json
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

from bench.wire import check, framed, round_trip
from ottla._protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from ottla._protocol.messages.heartbeat import HeartbeatRequest
from ottla._protocol.messages.leave_group import LeaveGroupRequest, MemberIdentity
from ottla._protocol.versions import ApiKey

CONSUMER_GROUP_HEARTBEAT, HEARTBEAT, LEAVE_GROUP = 1, 3, 3
LEAVE_EPOCH = -1


@dataclass(frozen=True)
class Member(ABC):
    """A member that has joined, and whose connection is closed."""

    group: str
    member_id: str
    epoch: int
    """The generation, or the member's epoch, in which it has its assignment."""

    protocol: ClassVar[str]

    @abstractmethod
    def beat(self) -> bytes:
        """Return a keep-alive heartbeat as a frame."""

    @staticmethod
    @abstractmethod
    def leave(port: int, members: Sequence[Any]) -> None:
        """Remove the members from their group."""


class ClassicMember(Member):
    """By JoinGroup, SyncGroup and Heartbeat."""

    protocol = "classic"

    def beat(self) -> bytes:
        request = HeartbeatRequest(group_id=self.group, generation_id=self.epoch, member_id=self.member_id)
        return framed(ApiKey.HEARTBEAT, HEARTBEAT, request)

    @staticmethod
    def leave(port: int, members: Sequence[ClassicMember]) -> None:
        identities = tuple(MemberIdentity(member_id=member.member_id) for member in members)
        request = LeaveGroupRequest(group_id=members[0].group, members=identities)
        left = round_trip(port, ApiKey.LEAVE_GROUP, LEAVE_GROUP, request)
        for member in (left, *left.members):
            check(member.error_code, "LeaveGroup")


class ConsumerMember(Member):
    """By ConsumerGroupHeartbeat."""

    protocol = "KIP-848"

    def beat(self) -> bytes:
        return framed(ApiKey.CONSUMER_GROUP_HEARTBEAT, CONSUMER_GROUP_HEARTBEAT, self._quiet(self.epoch))

    def _quiet(self, epoch: int) -> ConsumerGroupHeartbeatRequest:
        return ConsumerGroupHeartbeatRequest(
            group_id=self.group, member_id=self.member_id, member_epoch=epoch, topic_partitions=None
        )

    @staticmethod
    def leave(port: int, members: Sequence[ConsumerMember]) -> None:
        api = ApiKey.CONSUMER_GROUP_HEARTBEAT
        for member in members:
            left = round_trip(port, api, CONSUMER_GROUP_HEARTBEAT, member._quiet(LEAVE_EPOCH))
            check(left.error_code, "ConsumerGroupHeartbeat")


@functools.cache
def program(profile: str = "release") -> Path:
    """The program that joins, built if need be with one of Cargo's profiles."""
    command = ["cargo", "build", "--quiet", "--workspace", "--example", "members", "--profile", profile]
    built = subprocess.run([*command, "--message-format", "json"], check=True, capture_output=True, text=True)
    artifacts = [json.loads(line) for line in built.stdout.splitlines()]
    (found,) = (
        a["executable"] for a in artifacts if a.get("target", {}).get("name") == "members" and "executable" in a
    )
    return Path(found)


def gather(
    kind: type[Member], port: int, group: str, topic: str, *, count: int, partitions: int, profile: str = "release"
) -> tuple[float, Sequence[Member]]:
    """Connect members, then join them to a group all at once. The group must already have a coordinator.

    Returns:
        The seconds from the first request until all members were stable, and the members.

    Raises:
        RuntimeError: A response was unexpected, or joining took more than a minute.
    """
    command = [program(profile), kind.protocol, str(port), group, topic, str(count), str(partitions)]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"members of {group}: {done.stderr.strip()}")
    found = json.loads(done.stdout)
    return found["seconds"], [kind(group, member_id, epoch) for member_id, epoch in found["members"]]
