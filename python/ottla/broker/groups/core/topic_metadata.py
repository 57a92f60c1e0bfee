"""The groups' view of the cluster's topics, and the hash by which a group detects changes to its topics.

The hash is stored in the log, so that a new coordinator does not rebalance if the topics are unchanged (KIP-1101). It
is the same as Kafka's: 64-bit XXH3 with seed 0 over little-endian fields, with strings as UTF-16 followed by their
length.

Source: Kafka's `Utils.computeTopicHash` and `computeGroupHash`; checked against the records of a running 4.3.1.
"""

from __future__ import annotations

import struct
import uuid
from collections.abc import Iterable, Mapping
from typing import Final

from ottla._native import xxhash
from ottla.broker.metadata.core.image import EMPTY_IMAGE, BrokerRegistration, MetadataImage, TopicImage

_INT: Final = struct.Struct("<i")
_LONGS: Final = struct.Struct("<qq")
_BIG_LONGS: Final = struct.Struct(">qq")


class Topics:
    """The topics of one metadata image, with cached hashes."""

    def __init__(self, image: MetadataImage = EMPTY_IMAGE, before: Topics | None = None) -> None:
        """Wrap `image`. The cached hashes of `before`, the view of the previous image, are reused where valid."""
        self.image = image
        self.newest_topics_offset = image.offset
        """The metadata offset since which no topic was created. Regular expressions resolved later are up to date."""
        self._racks = _racks(image.brokers)
        self._hashes: dict[uuid.UUID, tuple[TopicImage, int]] = {}
        self._last: tuple[frozenset[str], int] = (frozenset(), 0)
        """The last argument and result of `hash_of`, cached because a group's members tend to call in sequence."""
        self._changed: tuple[MetadataImage | None, frozenset[str]] = (None, frozenset())
        """The last result of `changed_since`: every partition of the coordinator makes the same call."""
        if before is not None:
            if self._racks == before._racks:
                self._hashes = {i: known for i, known in before._hashes.items() if i in image.topics}
            if image.topic_ids.keys() <= before.image.topic_ids.keys():
                self.newest_topics_offset = before.newest_topics_offset

    def changed_since(self, before: Topics) -> frozenset[str]:
        """Return the names of topics that were created or deleted, or whose partitions or racks may have changed."""
        now, then = self.image.topics, before.image.topics
        if now is then and self._racks == before._racks:
            return frozenset()
        if self._changed[0] is not before.image:
            everything = self._racks != before._racks
            changed = {t.name for topic_id, t in now.items() if everything or then.get(topic_id) is not t}
            self._changed = before.image, frozenset(changed | {t.name for i, t in then.items() if i not in now})
        return self._changed[1]

    def ids_of(self, names: Iterable[str]) -> frozenset[uuid.UUID]:
        """Return the ids of those `names` that exist."""
        topic_ids = self.image.topic_ids
        return frozenset([topic_ids[name] for name in names if name in topic_ids])

    def name_of(self, topic_id: uuid.UUID) -> str | None:
        topic = self.image.topics.get(topic_id)
        return None if topic is None else topic.name

    def partition_count(self, topic_id: uuid.UUID) -> int:
        """Return the number of partitions, or 0 if the topic does not exist."""
        topic = self.image.topics.get(topic_id)
        return 0 if topic is None else len(topic.partitions)

    def partition_count_of(self, name: str) -> int:
        """Like `partition_count`, by topic name."""
        topic_id = self.image.topic_ids.get(name)
        return 0 if topic_id is None else self.partition_count(topic_id)

    def racks_of(self, topic_id: uuid.UUID, partition: int) -> frozenset[str]:
        """Return the racks that hold replicas of a partition."""
        if not self._racks:
            return frozenset()
        replicas = self.image.topics[topic_id].partitions[partition].replicas
        return frozenset([self._racks[replica] for replica in replicas if replica in self._racks])

    def hash_of(self, names: Iterable[str]) -> int:
        """Return the signed hash of those `names` that exist, or 0 if none does."""
        requested = frozenset(names)
        if requested == self._last[0]:
            return self._last[1]
        found = sorted((name for name in requested if name in self.image.topic_ids), key=_java_order)
        value = 0
        if found:
            value = _hash(b"".join([(self._topic_hash(name) & (2**64 - 1)).to_bytes(8, "little") for name in found]))
        self._last = (requested, value)
        return value

    def _topic_hash(self, name: str) -> int:
        topic = self.image.topics[self.image.topic_ids[name]]
        known = self._hashes.get(topic.topic_id)
        if known is not None and known[0] is topic:
            return known[1]
        count = len(topic.partitions)
        parts = [b"\0", _LONGS.pack(*_BIG_LONGS.unpack(topic.topic_id.bytes)), _text(name), _INT.pack(count)]
        for partition in range(count):
            parts.append(_INT.pack(partition))
            # A list, not a set: a rack that holds two replicas counts twice.
            replicas = topic.partitions[partition].replicas
            racks = [self._racks[replica] for replica in replicas if replica in self._racks]
            for rack in sorted(racks, key=_java_order):
                text = _text(rack)
                parts += [text[-4:], text]
        value = _hash(b"".join(parts))
        self._hashes[topic.topic_id] = (topic, value)
        return value


def _racks(brokers: Mapping[int, BrokerRegistration]) -> dict[int, str]:
    return {broker_id: b.rack for broker_id, b in brokers.items() if b.rack is not None}


def _hash(data: bytes) -> int:
    value = xxhash(data, "xxh3_64")
    return value - 2**64 if value >= 2**63 else value


def _text(text: str) -> bytes:
    units = text.encode("utf-16-le", "surrogatepass")
    return units + _INT.pack(len(units) // 2)


def _java_order(text: str) -> bytes:
    """Return a sort key that orders strings by UTF-16 code units, as Java does."""
    return text.encode("utf-16-be", "surrogatepass")
