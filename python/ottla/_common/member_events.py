"""Why the members of a group changed. Coordinators record it; `ottla why` and the console show it."""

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
    """The coordinator removed a member that did not rejoin, sync or give up partitions in time."""
    GONE = "gone"
    """Only observers use this: the member is no longer listed, and the broker does not say why."""
