"""Replay of the batches in a coordinator's log."""

from __future__ import annotations

from typing import Any, cast

from ottla.broker.coordinator.core.replaying import to_replay
from ottla.broker.coordinator.core.shard import LoadedRecord, TransactionMarker
from tests.kit.fakes import FakeBatch


def replayed(*records: tuple[bytes, bytes | None], **kwargs: Any) -> list[Any]:
    numbered = [(5 + n, 0, key, value, ()) for n, (key, value) in enumerate(records)]
    return list(to_replay(FakeBatch(5, cast(Any, numbered), **kwargs)))


def test_replayed_records_carry_their_transaction() -> None:
    records = (b"a", b"1"), (b"b", None)
    assert replayed(*records, producer_id=7) == [LoadedRecord(5, b"a", b"1", -1), LoadedRecord(6, b"b", None, -1)]
    assert [record.producer_id for record in replayed(*records, producer_id=7, transactional=True)] == [7, 7]


def test_markers_are_distinguished_from_other_control_records() -> None:
    assert replayed((b"\0\0\0\1", b""), control=True, producer_id=7) == [TransactionMarker(5, 7, True)]
    assert replayed((b"\0\0\0\0", b""), control=True, producer_id=7) == [TransactionMarker(5, 7, False)]
    assert not replayed((b"\0\0\0\2", b""), control=True)
