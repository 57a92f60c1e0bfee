"""The search for newer records of a dead letter's key, so that a replay never undoes them.

The target cannot determine this: a deleted row or document leaves no version behind.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ottla.client import Consumer, TopicPartition
from ottla.connect.api import SinkRecord, SinkTask
from ottla.connect.pipeline import StageError
from ottla.connect.runtime.clients import open_admin
from ottla.connect.runtime.parts import Parts
from ottla.connect.runtime.sink import Topics, topic_ids_of


@dataclass(slots=True)
class Candidate:
    """A dead letter that overwrites something in the target.

    Attributes:
        letter: The dead letter.
        record: The part of it that no newer record has replaced.
        is_in_topic: Whether its original still exists. If not, newer records may have been deleted too.
    """

    letter: Any
    record: SinkRecord | None
    is_in_topic: bool = False


async def apply_newer_records(
    parts: Parts, task: SinkTask[Any], settings: Mapping[str, str], candidates: Mapping[Hashable, Sequence[Candidate]]
) -> None:
    """Read the connector's topics from the oldest dead letter to their end, and update the candidates by target key.

    A record is newer if it has a higher offset in the letter's partition, belongs to a recreated topic, or is in
    another partition and has no lower timestamp.

    Raises:
        KafkaError: A topic cannot be read.
    """
    letters = [candidate.letter for found in candidates.values() for candidate in found]
    names = {*await Topics(parts, settings).find(), *(letter.topic for letter in letters)}
    async with open_admin(settings) as admin:
        views = [view for view in await admin.topics.list_topics() if view.name in names]
    if not (partitions := [TopicPartition(view.name, number) for view in views for number in view.partitions]):
        return
    ids = topic_ids_of(views)

    def is_recreated(letter: Any) -> bool:
        return letter.topic_id not in (None, ids.get(letter.topic))

    def update(read: Any) -> None:
        newer = parts.transforms.apply(parts.converters.from_kafka(read))  # transforms may set the key or drop it
        for candidate in () if newer is None else candidates.get(task.target_key(newer), ()):
            letter = candidate.letter
            if letter.topic == read.topic and is_recreated(letter):
                is_newer = True
            elif (letter.topic, letter.partition) == (read.topic, read.partition):
                is_newer = read.offset > letter.offset
                candidate.is_in_topic |= read.offset == letter.offset
            else:
                is_newer = read.timestamp_ms >= letter.timestamp_ms
            if is_newer and newer is not None and candidate.record is not None:
                candidate.record = task.without_newer(candidate.record, newer)

    plain = {name: text for name, text in settings.items() if name != "group.id"} | {"auto.offset.reset": "earliest"}
    async with Consumer(plain) as consumer:
        await consumer.assign(partitions)
        await consumer.seek_to_time(max(0, min(letter.timestamp_ms for letter in letters)))
        starts = {partition: at.offset for partition, at in consumer.positions().items()}
        for letter in letters:
            if (partition := TopicPartition(letter.topic, letter.partition)) in starts and not is_recreated(letter):
                starts[partition] = min(starts[partition], letter.offset)
        recreated = {letter.topic for letter in letters if is_recreated(letter)}
        for partition, offset in starts.items():
            consumer.seek(partition, 0 if partition.topic in recreated else offset)
        for _ in range(2):  # the second pass reads what has arrived during the first
            async for records in consumer.read_to_end():
                for read in records:
                    with suppress(StageError):  # such a record has not reached the target
                        update(read)
