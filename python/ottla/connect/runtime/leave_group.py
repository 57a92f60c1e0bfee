"""Removal of dead members from consumer groups, so that their partitions need not wait for the session timeout."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import trio

from ottla._protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from ottla._protocol.messages.leave_group import LeaveGroupRequest, MemberIdentity
from ottla._protocol.versions import ApiKey
from ottla.client.lowlevel import Network
from ottla.connect.runtime.clients import open_admin
from ottla.errors import KafkaError

log = logging.getLogger("ottla.connect.tasks")

TIMEOUT_S: Final = 3.0
LEAVE_EPOCH: Final = -1


async def leave_group(network: Network, group_id: str, member_id: str) -> None:
    """Send a leave request in both group protocols, because the group's protocol is unknown.

    If both fail, the member is removed at its session timeout.
    """
    heartbeat = ConsumerGroupHeartbeatRequest(
        group_id=group_id, member_id=member_id, member_epoch=LEAVE_EPOCH, topic_partitions=None
    )
    member = MemberIdentity(member_id=member_id, reason="its process died")
    leave = LeaveGroupRequest(group_id=group_id, member_id=member_id, members=(member,))
    with trio.move_on_after(TIMEOUT_S):
        for api, request in ((ApiKey.CONSUMER_GROUP_HEARTBEAT, heartbeat), (ApiKey.LEAVE_GROUP, leave)):
            with suppress(KafkaError):
                await network.send_to_coordinator(group_id, api, request)


async def remove_dead_member(settings: Mapping[str, str], group_id: str, member_id: str) -> None:
    """Remove a dead member from its group over a new connection."""
    log.info("group %s: removing the member %s of an ended task, unless it has left", group_id, member_id)
    async with open_admin(settings) as admin:
        await leave_group(admin.network, group_id, member_id)
