"""Disaster recovery: a metadata log with one voter, from a surviving controller's log or from a restored image."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from msgspec import Struct

from ottla._common.topics import METADATA_PARTITION
from ottla._native import Quorum, QuorumCorruptError, QuorumLog
from ottla.broker.clock import wall_ms
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.core.records import encode_record
from ottla.broker.storage.data_dirs import (
    META_PROPERTIES,
    InvalidDataDirectory,
    known_identity,
    lock_directory,
    metadata_directory_id,
)

RECORDS_PER_BATCH: Final = 1000
REJECTIONS: Final = (InvalidDataDirectory, QuorumCorruptError)
"""The errors whose messages are meant for the operator."""


class ControllerState(Struct, frozen=True, kw_only=True):
    """The state of a controller's directory before the recovery."""

    node_id: int
    voters: tuple[int, ...]
    epoch: int
    log_end_offset: int


def recover_quorum(directory: Path, *, execute: bool) -> ControllerState:
    """Read a stopped controller's metadata log and, with `execute`, make it the only voter. Blocking.

    Raises:
        InvalidDataDirectory: The directory is not a controller's, or is in use.
        QuorumCorruptError: The metadata log is corrupt.
        OSError: The disk failed.
    """
    if not (directory / META_PROPERTIES).exists() or not any((directory / METADATA_PARTITION).glob("0*")):
        raise InvalidDataDirectory(f"{directory} holds no metadata log of a controller")
    with lock_directory(str(directory)):
        _, node_id = known_identity((), node_id=None, metadata_dir=str(directory))
        directory_id = metadata_directory_id(str(directory)).bytes
        quorum, writer = _open(directory, node_id, directory_id)
        endpoints = {voter: listeners for voter, _, listeners in quorum.voters()}
        _, epoch, _, _, end_offset, *_ = quorum.status()
        if execute:
            quorum.force_sole_voter()
            settle(quorum, writer)
            quorum.propose_voters([(node_id, directory_id, endpoints.get(node_id, []))], wall_ms())
            settle(quorum, writer)
        writer.close()
    return ControllerState(node_id=node_id, voters=tuple(endpoints), epoch=epoch, log_end_offset=end_offset)


def write_metadata(image: MetadataImage, directory: Path, node_id: int) -> None:
    """Create a metadata log with an image's records. Blocking."""
    quorum, writer = _open(directory, node_id, bytes(16))
    while not quorum.status()[2]:
        quorum.tick(wall_ms())
        settle(quorum, writer)
    records = [encode_record(record, image.metadata_version) for record in image.records()]
    for start in range(0, len(records), RECORDS_PER_BATCH):
        quorum.propose(records[start : start + RECORDS_PER_BATCH], wall_ms())
        settle(quorum, writer)
    writer.close()


def _open(directory: Path, node_id: int, directory_id: bytes) -> tuple[Quorum, QuorumLog]:
    quorum, writer, _ = Quorum.open(
        str(directory / METADATA_PARTITION),
        node_id=node_id,
        directory_id=directory_id,
        voters=[node_id],
        seed=0,
        election_ticks=10,
        heartbeat_ticks=2,
        segment_bytes=1 << 30,
        snapshots_kept=2,
        wall_ms=wall_ms(),
    )
    return quorum, writer


def settle(quorum: Quorum, writer: QuorumLog) -> None:
    """Run the quorum's disk jobs until it has none. Blocking."""
    while (job := quorum.take_work()[2]) is not None:
        quorum.on_persisted(writer.run(job))
