"""Reasons for group membership changes. Coordinators record them; `ottla why` and the console show them."""

from __future__ import annotations

from enum import StrEnum


class MemberChange(StrEnum):
    """The values of `MemberEvent.change` in a DescribeGroups response."""

    JOINED = "joined"
    REJOINED = "rejoined"
    """A member of a stable classic group started a rebalance."""
    LEFT = "left"
    SESSION_TIMEOUT = "session_timeout"
    """The coordinator removed a member that sent no heartbeat."""
    REBALANCE_TIMEOUT = "rebalance_timeout"
    """The coordinator removed a member that did not rejoin, sync or revoke partitions in time."""
    GONE = "gone"
    """Used only by monitoring tools: the member is no longer listed, and the broker reports no reason."""
