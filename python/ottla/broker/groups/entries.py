"""Merging of per-topic responses when some entries were rejected before the rest were processed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from msgspec import Struct, structs

TopicT = TypeVar("TopicT", bound=Struct)


def merged(
    rejected: Sequence[TopicT], accepted: Sequence[TopicT], key: Callable[[TopicT], object]
) -> tuple[TopicT, ...]:
    """Merge into one entry per topic, rejected partitions first. Without rejections, nothing is merged, as in Kafka."""
    if not rejected:
        return tuple(accepted)
    found: dict[object, tuple[TopicT, list[Any]]] = {}
    topic: Any
    for topic in (*rejected, *accepted):
        found.setdefault(key(topic), (topic, []))[1].extend(topic.partitions)
    return tuple(structs.replace(first, partitions=tuple(partitions)) for first, partitions in found.values())
