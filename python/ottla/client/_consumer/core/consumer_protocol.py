"""The embedded protocol between members of a classic group (Kafka: `ConsumerProtocol`).

A subscription has a version, topics and user data; version 1 adds the owned partitions, and version 2 their generation.
An assignment has a version, partitions and user data.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from ottla._common.topic_partition import TopicPartition

SUBSCRIPTION_VERSION: Final = 2
NO_GENERATION: Final = -1


class MalformedSubscription(Exception):
    """A member's subscription or assignment cannot be parsed."""


@dataclass(frozen=True, slots=True)
class MemberSubscription:
    """A member's subscription, as passed to assignors.

    Attributes:
        topics: The subscribed topics.
        owned: The partitions that the member currently owns.
        generation_id: The group generation in which the member received its last assignment.
        user_data: Assignor-specific data.
    """

    topics: tuple[str, ...]
    owned: tuple[TopicPartition, ...] = ()
    generation_id: int = NO_GENERATION
    user_data: bytes | None = None


def _string(text: str) -> bytes:
    raw = text.encode()
    return struct.pack(">h", len(raw)) + raw


def encode_partitions(partitions: Iterable[TopicPartition]) -> bytes:
    by_topic: dict[str, list[int]] = {}
    for topic, partition in sorted(partitions):
        by_topic.setdefault(topic, []).append(partition)
    out = struct.pack(">i", len(by_topic))
    for topic, indexes in by_topic.items():
        out += _string(topic) + struct.pack(f">i{len(indexes)}i", len(indexes), *indexes)
    return out


class Reader:
    """Reads fields in turn. Raises MalformedSubscription."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.position: int = 0

    def unpack(self, form: str) -> int:
        try:
            (value,) = struct.unpack_from(">" + form, self.data, self.position)
        except struct.error as error:
            raise MalformedSubscription(str(error)) from error
        self.position += struct.calcsize(">" + form)
        return int(value)

    def bytes(self, size: int) -> bytes:
        if size < 0 or self.position + size > len(self.data):
            raise MalformedSubscription(f"a field claims {size} bytes")
        self.position += size
        return self.data[self.position - size : self.position]

    def string(self) -> str:
        return self.bytes(self.unpack("h")).decode("utf-8", "replace")

    def partitions(self) -> list[TopicPartition]:
        found = []
        for _ in range(self.unpack("i")):
            topic = self.string()
            found += [TopicPartition(topic, self.unpack("i")) for _ in range(self.unpack("i"))]
        return found


def encode_subscription(subscription: MemberSubscription) -> bytes:
    topics, user_data = sorted(subscription.topics), subscription.user_data
    out = struct.pack(">hi", SUBSCRIPTION_VERSION, len(topics)) + b"".join(_string(t) for t in topics)
    out += struct.pack(">i", -1) if user_data is None else struct.pack(">i", len(user_data)) + user_data
    return out + encode_partitions(subscription.owned) + struct.pack(">i", subscription.generation_id)


def decode_subscription(data: bytes) -> MemberSubscription:
    """Parse a member's JoinGroup metadata, of any version.

    Raises:
        MalformedSubscription: The data is not a consumer subscription.
    """
    reader = Reader(data)
    version = reader.unpack("h")
    topics = tuple(reader.string() for _ in range(reader.unpack("i")))
    size = reader.unpack("i") if reader.position < len(data) else -1
    user_data = None if size < 0 else reader.bytes(size)
    owned = tuple(reader.partitions()) if version >= 1 else ()
    generation_id = reader.unpack("i") if version >= 2 else NO_GENERATION
    return MemberSubscription(topics, owned, generation_id, user_data)


def encode_assignment(partitions: Iterable[TopicPartition], user_data: bytes | None = None) -> bytes:
    tail = struct.pack(">i", -1) if user_data is None else struct.pack(">i", len(user_data)) + user_data
    return struct.pack(">h", 1) + encode_partitions(partitions) + tail


def decode_assignment(data: bytes) -> list[TopicPartition]:
    """The partitions of an assignment of any version; empty bytes assign nothing. Raises MalformedSubscription."""
    return decode_assignment_with_user_data(data)[0]


def decode_assignment_with_user_data(data: bytes) -> tuple[list[TopicPartition], bytes | None]:
    """Like `decode_assignment`, but also return the assignor's user data."""
    if not data:
        return [], None
    reader = Reader(data)
    reader.unpack("h")
    partitions = reader.partitions()
    size = reader.unpack("i") if reader.position < len(data) else -1
    return partitions, None if size < 0 else reader.bytes(size)
