"""The sans-I/O part of the MySQL connector: snapshots concurrent with the binlog, and Debezium's envelope."""

from __future__ import annotations

from datetime import date, datetime
from typing import Any

import pytest

from ottla.connect.connectors.changes.envelope import Change, Table, TableId, records_of
from ottla.connect.connectors.mysql.columns import SOURCE, Column
from ottla.connect.connectors.mysql.snapshot import Position, Progress, Snapshot

A, B = TableId("shop", "a"), TableId("shop", "b")
COLUMNS = (Column("id", "int", "int(11)", False), Column("name", "varchar", "varchar(9)", True, "utf8mb4"))
TABLE = Table(A, COLUMNS, ("id",), "db", SOURCE)


def at(offset: int) -> Position:
    return Position.of("bin.000009", offset)


def rows(*ids: int) -> list[dict[str, Any]]:
    return [{"id": id_, "name": "old"} for id_ in ids]


def test_a_chunk_waits_for_the_binlog_and_drops_rows_that_changed_in_it() -> None:
    snapshot = Snapshot([B, A])
    chunk = snapshot.next_chunk()
    assert chunk is not None
    assert (chunk.table, chunk.after) == (A, None)
    snapshot.on_chunk(TABLE, rows(1, 2, 3), at(500), is_last=False)
    assert snapshot.next_chunk() is None
    snapshot.on_change(A, [(2,)])
    assert snapshot.take(at(499)) is None
    assert snapshot.take(at(500)) == (TABLE, rows(1, 3))
    assert snapshot.progress == Progress(A, (3,))
    following = snapshot.next_chunk()
    assert following is not None
    assert following.after == (3,)


def test_a_row_seen_in_the_binlog_before_its_chunk_is_excluded() -> None:
    """A server writes its binlog before the change is visible to other sessions."""
    snapshot = Snapshot([A])
    snapshot.on_change(A, [(7,)])
    snapshot.on_chunk(TABLE, rows(7, 8), at(100), is_last=True)
    assert snapshot.take(at(100)) == (TABLE, rows(8))
    assert snapshot.is_done


def test_a_snapshot_resumes_from_its_progress() -> None:
    snapshot = Snapshot([A, B], Progress(B, (5,)))
    chunk = snapshot.next_chunk()
    assert chunk is not None
    assert (chunk.table, chunk.after) == (B, (5,))
    snapshot.on_chunk(TABLE, rows(6), at(100), is_last=False)
    snapshot.on_truncated(B)
    assert snapshot.next_chunk() == chunk


def test_later_log_files_sort_later() -> None:
    assert Position.of("bin.000010", 4) > Position.of("bin.000009", 900)


def test_a_key_change_becomes_a_delete_and_a_create() -> None:
    change = Change(TABLE, "u", {"id": 1, "name": "x"}, {"id": 2, "name": "x"}, {})
    records = records_of(change, now_ms=5, offset={"pos": 1}, tombstones=True)
    told = [(r.key, None if r.value is None else r.value["op"], [h.key for h in r.headers]) for r in records]
    assert told == [
        ({"id": 1}, "d", ["__debezium.newkey"]),
        ({"id": 1}, None, []),
        ({"id": 2}, "c", ["__debezium.oldkey"]),
    ]


@pytest.mark.parametrize(
    ("kind", "whole", "value", "expected"),
    [
        ("date", "date", date(1970, 1, 3), 2),
        ("datetime", "datetime", datetime(1970, 1, 1, 0, 0, 1), 1000),
        ("datetime", "datetime(6)", datetime(1970, 1, 1, 0, 0, 1), 1_000_000),
        ("datetime", "datetime", "0000-00-00 00:00:00", None),
        ("bit", "bit(1)", b"\1", True),
        ("bit", "bit(12)", b"\x05\x01", b"\x01\x05"),
    ],
)
def test_values_match_debezium(kind: str, whole: str, value: Any, expected: Any) -> None:
    convert = Column("c", kind, whole, True).convert
    assert convert is not None
    assert convert(value) == expected
