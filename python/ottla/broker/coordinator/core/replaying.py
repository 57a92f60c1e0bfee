"""Converts the record batches of a coordinator's log to what a shard replays when it loads."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol, TypeAlias

from ottla.broker.coordinator.core.shard import LoadedRecord, TransactionMarker

Record: TypeAlias = tuple[int, int, bytes | None, bytes | None, object]
"""(offset, timestamp_ms, key, value, headers)."""


class RecordBatch(Protocol):
    """The attributes of a batch that loading needs."""

    @property
    def control(self) -> bool: ...
    @property
    def transactional(self) -> bool: ...
    @property
    def producer_id(self) -> int: ...
    @property
    def records(self) -> Sequence[Record]: ...


def to_replay(batch: RecordBatch) -> Sequence[LoadedRecord | TransactionMarker]:
    """Return the records of a data batch, or the transaction markers of a control batch."""
    if batch.control:
        # A control record's key: version and type, both int16 (0 abort, 1 commit).
        return [
            TransactionMarker(offset, batch.producer_id, key[2:4] == b"\0\1")
            for offset, _, key, _, _ in batch.records
            if key is not None and key[2:4] in (b"\0\0", b"\0\1")
        ]
    producer_id = batch.producer_id if batch.transactional else -1
    return [LoadedRecord(offset, key or b"", value, producer_id) for offset, _, key, value, _ in batch.records]
