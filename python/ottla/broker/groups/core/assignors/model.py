"""The input and output types of assignors."""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from typing import Protocol, TypeAlias

from msgspec import Struct

Target: TypeAlias = Mapping[uuid.UUID, frozenset[int]]
"""Partitions by topic id. No topic is empty."""


class MemberSpec(Struct, frozen=True, kw_only=True):
    """A member as an assignor sees it."""

    subscribed: frozenset[uuid.UUID]
    """The subscribed topics that exist."""
    current: Target = {}
    """The previous target assignment. It may contain deleted topics and partitions."""
    instance_id: str | None = None
    rack_id: str | None = None


class TopicDescriber(Protocol):
    """The topic metadata that an assignor needs (implemented by `topic_metadata.Topics`)."""

    def partition_count(self, topic_id: uuid.UUID) -> int:
        """Return the number of partitions of a topic."""

    def racks_of(self, topic_id: uuid.UUID, partition: int) -> frozenset[str]:
        """Return the racks that hold replicas of a partition; empty if racks are not configured."""
