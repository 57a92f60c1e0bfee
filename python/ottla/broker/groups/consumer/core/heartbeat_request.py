"""Validation of ConsumerGroupHeartbeat requests, and detection of those that change nothing.

Source: Kafka's `GroupCoordinatorService` (throwIfConsumerGroupHeartbeatRequestIsInvalid).
"""

from __future__ import annotations

from collections.abc import Collection

from ottla._protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from ottla.broker.groups.consumer.core.group import STATIC_LEAVE_EPOCH, ConsumerGroup, ConsumerMember
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.modern_group import LEAVE_EPOCH, Rejected
from ottla.errors import ErrorCode

CLIENT_GENERATED_MEMBER_ID_VERSION_MIN = 1


def check(request: ConsumerGroupHeartbeatRequest, api_version: int, assignors: Collection[str]) -> None:
    """Validate the fields of a request.

    Raises:
        Rejected: INVALID_REQUEST or UNSUPPORTED_ASSIGNOR.
    """
    epoch = request.member_epoch
    must_name_member = api_version >= CLIENT_GENERATED_MEMBER_ID_VERSION_MIN or epoch > 0 or epoch == LEAVE_EPOCH
    problem = None
    if must_name_member and not request.member_id.strip():
        problem = "There is no member id."
    elif not request.group_id.strip():
        problem = "There is no group id."
    elif request.instance_id is not None and not request.instance_id.strip():
        problem = "The instance id is empty."
    elif request.rack_id is not None and not request.rack_id.strip():
        problem = "The rack id is empty."
    elif epoch == 0 and request.rebalance_timeout_ms == -1:
        problem = "A member that joins has to give its rebalance timeout."
    elif epoch == 0 and (request.topic_partitions is None or request.topic_partitions):
        problem = "A member that joins has no partitions."
    elif epoch == 0 and request.subscribed_topic_names is None and request.subscribed_topic_regex is None:
        problem = "A member that joins has to subscribe, if only to nothing."
    elif epoch == STATIC_LEAVE_EPOCH and request.instance_id is None:
        problem = "Only a member with an instance id can leave for a while."
    elif epoch < STATIC_LEAVE_EPOCH:
        problem = f"There is no member epoch {epoch}."
    if problem is not None:
        raise Rejected(ErrorCode.INVALID_REQUEST, problem)
    if request.server_assignor is not None and request.server_assignor not in assignors:
        raise Rejected(ErrorCode.UNSUPPORTED_ASSIGNOR, f"The assignors here are {', '.join(assignors)}.")


def describes_nothing(request: ConsumerGroupHeartbeatRequest, caller: Caller, member: ConsumerMember) -> bool:
    """Whether the request leaves the member's metadata unchanged. Owned partitions are not considered."""
    return (
        request.subscribed_topic_names is None
        and request.subscribed_topic_regex is None
        and request.instance_id is None
        and request.rack_id is None
        and request.server_assignor is None
        and request.rebalance_timeout_ms == -1
        and not member.is_classic
        and member.metadata.client_id == caller.client_id
        and member.metadata.client_host == caller.client_host
    )


def changes_nothing(request: ConsumerGroupHeartbeatRequest, caller: Caller, group: ConsumerGroup | None) -> bool:
    """Whether the request is a plain keep-alive from a reconciled member, as nearly every heartbeat is.

    Such a heartbeat produces no records. Returning False is always safe.
    """
    member = None if group is None else group.members.get(request.member_id)
    if group is None or member is None or request.member_epoch != member.member_epoch:
        return False
    # A group with regex subscriptions takes the slow path, because their matching topics are refreshed periodically.
    return (
        request.topic_partitions is None
        and describes_nothing(request, caller, member)
        and group.checked_at_epoch is not None
        and group.checked_at_epoch <= group.epoch <= group.assignment_epoch
        and member.is_reconciled(group.assignment_epoch)
        and not group.subscriptions.regexes
    )
