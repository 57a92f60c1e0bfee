"""The heartbeats of a share consumer."""

from __future__ import annotations

import pytest

from ottla._protocol.messages.share_group_heartbeat import ShareGroupHeartbeatResponse
from ottla.client._consumer.core.share_membership import ShareMembership
from ottla.errors import ErrorCode, KafkaError


def test_a_member_whose_group_is_gone_joins_again() -> None:
    membership = ShareMembership(group_id="jobs", member_id="m", topics=("jobs",), member_epoch=3)
    not_found = ShareGroupHeartbeatResponse(error_code=ErrorCode.GROUP_ID_NOT_FOUND)
    membership.on_heartbeat(not_found)
    request = membership.heartbeat_request()
    assert (request.member_epoch, request.subscribed_topic_names) == (0, ("jobs",))
    with pytest.raises(KafkaError):  # for a join, it means that a group of another type has the name
        membership.on_heartbeat(not_found)
