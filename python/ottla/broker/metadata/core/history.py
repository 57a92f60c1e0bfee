"""The identity of the metadata's history, by which a cluster with a bucket recognises its own past.

Offsets and epochs cannot do that: a cluster that starts empty, or from a backup, reaches the same ones again. So each
term of a controller gets a random id in the metadata, and the next controller records where that term ended. A position
in the log is a term's id and an offset. PostgreSQL's timelines work in the same way.

A term is recorded only when a broker contacts its controller. A node that keeps failing at startup therefore does not
push the earlier terms out of the bounded list.
"""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from typing import Final, NamedTuple, TypeAlias

from ottla.broker.metadata.core.delta import InconsistentMetadata
from ottla.broker.metadata.core.image import ConfigResource, MetadataImage
from ottla.broker.metadata.core.mirrors import producer_id_min
from ottla.broker.metadata.core.records import ConfigRecord

Configs: TypeAlias = Mapping[ConfigResource, Mapping[str, str]]

TERMS: Final = ConfigResource(100, "terms")
"""The last offset of each term, or `OPEN`, by id. Ids sort by epoch. No request can name this type of resource."""
OPEN: Final = "open"
TERMS_MAX: Final = 1000
"""A bucket gets a snapshot in each term, so only one that has missed this many terms is no longer recognised."""
FORK: Final = ConfigResource(100, "fork")
"""Only in a restored cluster: `producer.id` is the first producer id of its own history, `time.ms` its beginning."""
FORK_POINTS: Final = ConfigResource(100, "fork points")
"""For each partition that may have lost records in a restore, its `ForkPoint`s, as in `100000:150 200000:170`."""
PRODUCER_IDS_PER_MS: Final = 1000


class Position(NamedTuple):
    """A point in one history of the metadata log."""

    term: str
    """Empty if no controller has recorded a term, because none had `ottla.remote.storage.url`."""
    offset: int


class ForkPoint(NamedTuple):
    """The first leader epoch and offset of a partition after a restore."""

    leader_epoch: int
    offset: int


def latest_term(configs: Configs) -> str:
    """Return the id of the latest recorded term, or ""."""
    return max(configs.get(TERMS, ()), default="")


def has_term(configs: Configs, epoch: int) -> bool:
    """Return whether the latest recorded term is that of this Raft epoch."""
    return latest_term(configs).startswith(f"{epoch:010}.")


def begin_term(configs: Configs, epoch: int, random_bits: int) -> list[ConfigRecord]:
    """Return the records that give this epoch's term an id, and evict the oldest terms."""
    evicted = sorted(configs.get(TERMS, ()))[: 1 - TERMS_MAX]
    return [_record(f"{epoch:010}.{random_bits:016x}", OPEN), *(_record(term, None) for term in evicted)]


def end_term(configs: Configs, last_offset: int) -> list[ConfigRecord]:
    """Return the record with which a new controller ends its predecessor's term, if that is open."""
    return [_record(term, str(last_offset)) for term, end in configs.get(TERMS, {}).items() if end == OPEN]


def position_of(image: MetadataImage) -> Position:
    """Return an image's position. Between two terms, that is the start of the earlier one: offset -1."""
    term = latest_term(image.configs)
    return Position(term, image.offset if not term or has_term(image.configs, image.epoch) else -1)


def continues(configs: Configs, offset: int, position: Position) -> bool:
    """Return whether the metadata with these configurations, which ends at `offset`, has passed through `position`."""
    end = configs.get(TERMS, {}).get(position.term) if position.term else OPEN
    return end is not None and position.offset <= (offset if end == OPEN else int(end))


def check_same_history(own: MetadataImage, received: MetadataImage) -> None:
    """Raise `InconsistentMetadata` unless the shorter of two committed images is a past state of the longer."""
    earlier, later = (own, received) if own.offset <= received.offset else (received, own)
    if latest_term(own.configs) and not continues(later.configs, later.offset, position_of(earlier)):
        raise InconsistentMetadata(
            "The controllers' metadata does not continue this node's: their directories are new, or from a backup. "
            "Start them on their current directories. If those are lost, rebuild the cluster with `ottla restore`."
        )


def unused_producer_id(configs: Configs, wall_ms: int) -> int:
    """Return a producer id that no history has reached by this time.

    It is below 2**53, so that JSON keeps it exact, unless a migration has moved the ids.
    """
    return producer_id_min(configs) + wall_ms * PRODUCER_IDS_PER_MS


def first_producer_id(configs: Configs) -> int:
    """Return the id below which producers belong to a history from before a restore. It identifies that restore."""
    return int(configs.get(FORK, {}).get("producer.id", "0"))


def fork_points(configs: Configs, topic_id: uuid.UUID, index: int) -> list[ForkPoint]:
    """Return a partition's fork points, oldest first."""
    points = configs.get(FORK_POINTS, {}).get(f"{topic_id.hex}-{index}", "").split()
    return [ForkPoint(*map(int, point.split(":"))) for point in points]


def with_fork_point(configs: Configs, topic_id: uuid.UUID, index: int, point: ForkPoint) -> tuple[str, str]:
    """Return a partition's key and value in `FORK_POINTS` after one more restore."""
    points = *fork_points(configs, topic_id, index), point
    return f"{topic_id.hex}-{index}", " ".join(f"{epoch}:{offset}" for epoch, offset in points)


def _record(term: str, end: str | None) -> ConfigRecord:
    return ConfigRecord(resource_type=TERMS.type, resource_name=TERMS.name, name=term, value=end)
