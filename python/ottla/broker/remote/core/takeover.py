"""What a replica does when its local history meets a manifest: claim it, discard it, wait, or stop.

The rule is in docs/decisions/histories.md. Each function takes a manifest as it was read, and makes no request.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto

from msgspec import Struct
from msgspec.structs import replace

from ottla.broker.metadata.core.history import TERMS_MAX
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.remote.core.layout import node_of
from ottla.broker.remote.core.manifest import Manifest


class History(Struct, frozen=True, kw_only=True):
    """The history that a replica belongs to. Its folder has the topic id, and `cluster.json` the cluster's."""

    generation: int
    tiering_epoch: int
    terms: Collection[str] = ()
    """The ids of the controllers' terms that the broker knows."""


class Relation(Enum):
    """How a manifest relates to a replica's history."""

    SHARED = auto()
    """It belongs to that history, or there is none."""
    VOID = auto()
    """A recorded decision has ended it: tiering was turned off since, or a restore has not adopted it."""
    AHEAD = auto()
    """It follows a decision that this broker has not received yet."""
    REPLACED = auto()
    """A cluster that was restored from the bucket has taken it over."""
    FORKED = auto()
    """A cluster that runs on a copy of this one's directories has taken it over."""


class Deposed(Exception):
    """A later leader has claimed the manifest."""


def relation(found: Manifest, history: History) -> Relation:
    if not found.counter:
        return Relation.SHARED
    if found.generation > history.generation:
        return Relation.REPLACED
    if found.generation < history.generation and not found.rows and found.wal is None:
        # A fenced cluster's claim, which never served. One with records is an old version that was put back.
        return Relation.VOID
    if found.generation == history.generation and found.writer and _is_unknown(found.term, history.terms):
        return Relation.FORKED
    if found.tiering_epoch != history.tiering_epoch:
        return Relation.VOID if found.tiering_epoch < history.tiering_epoch else Relation.AHEAD
    return Relation.SHARED


def _is_unknown(term: str, terms: Collection[str]) -> bool:
    return bool(term) and term not in terms and (len(terms) < TERMS_MAX or term > min(terms))


def voided(found: Manifest, history: History, local_start_offset: int, wall_ms: int) -> Manifest:
    """Return what replaces a void manifest: no records, and no leader yet."""
    empty = found.emptied(local_start_offset, wall_ms)
    return replace(
        empty, generation=history.generation, tiering_epoch=history.tiering_epoch, leader_epoch=-1, writer="", wal=None
    )


def claimed(found: Manifest, history: History, *, leader_epoch: int, writer: str, topic: str) -> Manifest:
    """Return a shared manifest as a new leader writes it, or raise `Deposed`."""
    if found.deposes(history.generation, leader_epoch):
        raise Deposed
    return replace(
        found,
        topic=topic,
        generation=history.generation,
        tiering_epoch=history.tiering_epoch,
        term=max(history.terms, default=""),
        leader_epoch=leader_epoch,
        writer=writer,
        claim=found.counter + 1,
    )


def may_be_released(found: Manifest, generation: int, image: MetadataImage, node_id: int) -> bool:
    """Return whether a diskless partition's writer is another live broker, which is about to release it."""
    if found.wal is None or found.generation != generation or not found.writer:
        return False
    broker = image.brokers.get(writer_id := node_of(found.wal))
    return writer_id != node_id and broker is not None and not broker.fenced


class Loss(Enum):
    """Whether the bucket has lost a manifest, or has an old version of it."""

    NO = auto()
    IF_OBJECTS = auto()
    """Only if the folder has objects of records, which are always written after the first manifest."""
    YES = auto()


def loss(found: Manifest, *, is_diskless: bool, local_offsets: tuple[int, int], has_predecessor: bool) -> Loss:
    """Judge a shared manifest by the local log, whose start never passes a manifest's end.

    Relying on a missing or old one would skip records or reuse their offsets, and then delete their objects.

    Args:
        local_offsets: The start and the end of the local log.
        has_predecessor: Whether this replica leads, in an epoch above 0.
    """
    is_missing, is_behind = not found.counter, found.end_offset < local_offsets[0]
    if is_missing and not local_offsets[1]:
        return Loss.IF_OBJECTS if has_predecessor else Loss.NO
    if is_diskless:
        return Loss.YES if is_behind or is_missing else Loss.NO
    return Loss.IF_OBJECTS if is_behind else Loss.NO  # retention before tiering was turned on leaves a gap too


def describe_loss(found: Manifest, end_offset: int, reached_offset: int) -> str:
    return f"ends at offset {end_offset}, but once reached {reached_offset}" if found.counter else "is missing"


def adopted_offsets(manifest: Manifest, local_start_offset: int) -> tuple[int, int, int]:
    """Return the start, end and clean offset on which the data plane may rely."""
    if manifest.end_offset < local_start_offset:  # the records in between were deleted before any upload
        return local_start_offset, manifest.end_offset, manifest.clean_offset
    return manifest.offsets
