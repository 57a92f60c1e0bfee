"""Validation of offset commits and fetches for a consumer group (KIP-848, KIP-1251).

A member commits with its member epoch. An older epoch is accepted for partitions that the member has owned since then.

Source: Kafka's `ConsumerGroup` (validateOffsetCommit, validateOffsetFetch).
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable
from typing import TypeAlias

from ottla.broker.groups.consumer.core.group import ConsumerGroup
from ottla.errors import ErrorCode

MEMBER_EPOCH_VERSION_MIN = 9
"""The first version of OffsetCommit that members of consumer groups may use."""

Partition: TypeAlias = tuple[uuid.UUID | None, int]


def check_commit(
    group: ConsumerGroup,
    partitions: Iterable[Partition],
    *,
    member_id: str,
    instance_id: str | None,
    epoch: int,
    api_version: int | None,
) -> ErrorCode:
    """Check whether a member may commit offsets for `partitions`.

    Args:
        api_version: The version of OffsetCommit, or None for TxnOffsetCommit, which need not name a member.
    """
    if epoch < 0 and not len(group.members):
        return ErrorCode.NONE  # an administrator, or a consumer without a group
    if api_version is None and epoch < 0 and not member_id and instance_id is None:
        return ErrorCode.NONE
    member = group.members.get(member_id)
    if member is None:
        return ErrorCode.UNKNOWN_MEMBER_ID
    if api_version is not None and not member.is_classic and api_version < MEMBER_EPOCH_VERSION_MIN:
        return ErrorCode.UNSUPPORTED_VERSION
    if epoch == member.member_epoch:
        return ErrorCode.NONE
    if epoch < member.member_epoch:
        assigned = [member.assignment_epoch(topic_id, partition) for topic_id, partition in partitions]
        if all(since is not None and since <= epoch for since in assigned):
            return ErrorCode.NONE
    return ErrorCode.ILLEGAL_GENERATION if member.is_classic else ErrorCode.STALE_MEMBER_EPOCH


def check_fetch(group: ConsumerGroup, *, member_id: str | None, epoch: int, is_committed: bool) -> ErrorCode:
    """Check whether a member may fetch offsets. A request that names no member always may.

    Args:
        is_committed: Check against the committed view of the group instead of the latest.
    """
    if member_id is None and epoch < 0:
        return ErrorCode.NONE
    known = group.members.get_committed if is_committed else group.members.get
    member = None if member_id is None else known(member_id)
    if member is None:
        return ErrorCode.UNKNOWN_MEMBER_ID
    if epoch == member.member_epoch:
        return ErrorCode.NONE
    return ErrorCode.ILLEGAL_GENERATION if member.is_classic else ErrorCode.STALE_MEMBER_EPOCH
