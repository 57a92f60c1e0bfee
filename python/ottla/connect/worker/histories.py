"""The source offsets of a standalone worker, by cluster. See docs/decisions/histories.md.

An offset claims that all earlier data of the source is in the topics. That is true of one history of one cluster, so it
is stored with the cluster's id, and with the position that each partition of those topics had reached.

In the file, a source's latest offsets have Kafka's keys, so that Kafka Connect can still use them. All else is stored
as the offset of a connector that does not exist.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from ottla._common.position import Position
from ottla._common.topic_partition import TopicPartition
from ottla.connect.worker.codec import StorageRecord
from ottla.connect.worker.offsets import Json, OffsetChanges, SourceOffsets, offset_record, partition_key
from ottla.connect.worker.offsets_file import MalformedOffsetsFile

TopicIds = Mapping[str, str | None]
"""The ids of topics by name, or None where it is unknown."""
_NOTES: Final = "__ottla.histories"
_ENDS: Final = "__ottla.end.of"


@dataclass(slots=True)
class History:
    """The offsets of one source in one cluster.

    Attributes:
        cluster_id: None if the file does not name it, as one that Kafka Connect has written.
        offsets: The source partitions with their offsets, by `partition_key`.
        ends: Where the partitions of the source's topics ended when the offsets were committed.
    """

    cluster_id: str | None
    offsets: dict[str, tuple[Json, Json]] = field(default_factory=dict)
    ends: dict[TopicPartition, Position] = field(default_factory=dict)

    @property
    def topics(self) -> set[str]:
        return {partition.topic for partition in self.ends}

    def update(self, changes: OffsetChanges) -> None:
        for partition, offset in changes:
            if offset is None:
                self.offsets.pop(partition_key(partition), None)
            else:
                self.offsets[partition_key(partition)] = partition, offset

    def add_topics(self, topic_ids: TopicIds) -> None:
        """Record the ids of new topics, whose ends are not known yet."""
        for topic in topic_ids.keys() - self.topics:
            self.ends[TopicPartition(topic, 0)] = Position(0, -1, topic_ids[topic], self.cluster_id)

    def is_copied_to(self, existing: TopicIds) -> bool:
        """Return whether a cluster with these topics has a copy of one of the source's. A migration keeps the ids."""
        return any(end.topic_id and end.topic_id == existing.get(at.topic) for at, end in self.ends.items())

    def missing_topics(self, existing: TopicIds) -> set[str]:
        """Return the source's topics that a cluster with these topics lacks, or has only by name."""
        return {
            at.topic
            for at, end in self.ends.items()
            if at.topic not in existing or not end.is_in_topic(existing[at.topic])
        }

    @property
    def is_inherited(self) -> bool:
        """Whether the ends are those of another cluster, and have not been found in this one yet."""
        return any(end.cluster_id != self.cluster_id for end in self.ends.values())

    def on_verified(self, deleted_topics: set[str]) -> None:
        """Record that this cluster has reached all ends, except for those of these topics."""
        kept = {at: end for at, end in self.ends.items() if at.topic not in deleted_topics}
        self.ends = {at: end._replace(cluster_id=self.cluster_id) for at, end in kept.items()}


def is_end_note(partition: Json) -> bool:
    """Return whether a stored source partition is one of `end_notes`, and not the connector's."""
    return _ENDS in partition


def end_notes(ends: Mapping[TopicPartition, Position]) -> list[tuple[Json, Json]]:
    """Return the ends of a source's topics in the form of source offsets, as a distributed worker stores them."""
    return [({_ENDS: at.topic, "partition": at.partition}, end._asdict()) for at, end in ends.items()]


def noted_ends(offsets: Iterable[tuple[Json, Json]]) -> dict[TopicPartition, Position]:
    """Return the ends among a source's stored offsets."""
    notes = (pair for pair in offsets if is_end_note(pair[0]))
    return {TopicPartition(key[_ENDS], key["partition"]): Position(**end) for key, end in notes}


def incomplete(name: str, reason: str) -> str:
    """Return the message for a source whose cluster lacks a part of its records."""
    return (
        "the cluster lacks records that this source has written, as after a restore, an incomplete migration or a "
        f"power failure: {reason}. Stop the connector, and then either read its source again with "
        f"DELETE /connectors/{name}/offsets, or set the offsets at which it continues with PATCH"
    )


def may_write_to(config: Mapping[str, str], topic: str) -> bool:
    """Return whether a source may write to a topic, as far as its configuration shows."""
    if not config.get("transforms"):
        if (name := config.get("topic")) and "{" not in name:
            return topic == name
        if prefix := config.get("topic.prefix"):
            return topic.startswith(prefix)
    return not topic.startswith("_")


class _StoredHistory(msgspec.Struct):
    cluster_id: str | None
    ends: list[tuple[str, int, Position]]
    offsets: list[tuple[dict[str, Any], dict[str, Any]]]
    """Empty for the latest history, whose offsets have Kafka's keys."""


class _StoredHistories(msgspec.Struct):
    histories: list[_StoredHistory]


class Histories:
    """The histories of all sources."""

    def __init__(self, records: Iterable[StorageRecord] = ()) -> None:
        """Load the records of an offsets file, or raise `MalformedOffsetsFile`."""
        stored = SourceOffsets()
        for record in records:
            stored.replay(record.key, record.value)
        self._by_connector: dict[str, list[History]] = {}
        for key, note in stored.of(_NOTES):
            try:
                histories = msgspec.convert(note, _StoredHistories).histories
                self._by_connector[key["connector"]] = list(map(_loaded, histories))
            except (msgspec.ValidationError, KeyError) as error:
                raise MalformedOffsetsFile(f"an entry of {_NOTES} is invalid ({error})") from None
        for connector in stored.connectors():
            if connector != _NOTES:
                if not self.of(connector):
                    self.put(connector, History(None))
                self.of(connector)[-1].update(stored.of(connector))

    def of(self, connector: str) -> list[History]:
        """Return a source's histories, the latest last."""
        return self._by_connector.get(connector, [])

    def find(self, connector: str, cluster_id: str | None) -> History | None:
        return next((history for history in self.of(connector) if history.cluster_id == cluster_id), None)

    def put(self, connector: str, history: History) -> None:
        """Add a history as the latest, in place of the one for its cluster."""
        others = [other for other in self.of(connector) if other.cluster_id != history.cluster_id]
        self._by_connector[connector] = [*others, history]

    def records(self) -> list[StorageRecord]:
        """Return the records of the offsets file."""
        records = []
        for connector, histories in self._by_connector.items():
            if histories:
                *earlier, latest = histories
                records += [offset_record(connector, *pair) for pair in latest.offsets.values()]
                notes = [*map(_stored, earlier), _stored(History(latest.cluster_id, ends=latest.ends))]
                note = msgspec.to_builtins(_StoredHistories(notes))
                records.append(offset_record(_NOTES, {"connector": connector}, note))
        return records


def _loaded(stored: _StoredHistory) -> History:
    ends = {TopicPartition(topic, partition): end for topic, partition, end in stored.ends}
    history = History(stored.cluster_id, ends=ends)
    history.update(stored.offsets)
    return history


def _stored(history: History) -> _StoredHistory:
    ends = [(at.topic, at.partition, end) for at, end in history.ends.items()]
    offsets = [(dict(partition), dict(offset)) for partition, offset in history.offsets.values()]
    return _StoredHistory(history.cluster_id, ends, offsets)
