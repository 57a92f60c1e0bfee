"""A topic's name and a partition index."""

from __future__ import annotations

from typing import NamedTuple


class TopicPartition(NamedTuple):
    """One partition of a topic (Kafka's `TopicPartition`). Its string form is `topic-partition`.

    Attributes:
        topic: The topic's name.
        partition: The partition's index, from 0.
    """

    topic: str
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"
