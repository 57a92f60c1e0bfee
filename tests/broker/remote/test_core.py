"""The decisions about a bucket's contents."""

from __future__ import annotations

import uuid
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from ottla.broker.config import BrokerConfig, LogConfig
from ottla.broker.remote.core.layout import seal, unseal
from ottla.broker.remote.core.manifest import Chunk, Footer, Manifest, describe_object
from ottla.broker.remote.core.policy import retained_from, rows_to_compact, rows_to_merge, rows_to_recall
from ottla.broker.remote.core.takeover import History, Relation, relation
from ottla.broker.remote.core.wal import (
    Entry,
    MissingRecords,
    Piece,
    continuation,
    directory_bytes_max,
    encode_directory,
)


def manifest_of(count: int) -> Manifest:
    """Rows of ten offsets and 100 bytes, one second and one leader epoch apart."""
    manifest = Manifest()
    for number in range(count):
        footer = Footer((Chunk(10 * number + 10, 100, 1000 * number, 0),))
        row = describe_object(str(number), 10 * number, footer, footer_bytes=1, wall_ms=0)
        manifest = manifest.appended(row, [(number, 10 * number)])
    return manifest


def config(**overrides: object) -> LogConfig:
    return LogConfig.resolve({k.replace("_", "."): str(v) for k, v in overrides.items()}, BrokerConfig.load({}))


def test_a_reader_that_advances_adds_whole_runs() -> None:
    footer = Footer(tuple(Chunk(10 * number, 100 * number, 0, 0) for number in range(1, 9)))
    assert footer.runs(0, 400, 300) == [range(3), range(3, 6)]
    assert footer.runs(10, 400, 300) == [range(1, 3), range(3, 6)]
    assert footer.runs(35, 400, 300) == [range(3, 6), range(6, 8)]
    assert footer.runs(0, 200, 50) == [range(1), range(1, 2)]
    assert footer.runs(80, 400, 300) == []


@pytest.mark.parametrize("count", [0, 1, 100])
def test_the_longest_directory_fits_its_space(count: int) -> None:
    numbers: dict[str, Any] = dict.fromkeys(Entry.__struct_fields__, -(2**63))
    entry = Entry(**numbers | {"topic_id": uuid.uuid4()})
    assert len(encode_directory([entry] * count)) <= directory_bytes_max(count)


def test_no_changed_byte_of_a_manifest_goes_unnoticed() -> None:
    manifest = manifest_of(2)
    content = seal(manifest)
    assert unseal(Manifest, content) == manifest
    for place in range(len(content)):
        with pytest.raises(ValueError, match=r"."):
            unseal(Manifest, content[:place] + bytes([content[place] ^ 1]) + content[place + 1 :])


def test_a_new_start_makes_only_whole_objects_garbage() -> None:
    manifest = manifest_of(3).starting_at(15, wall_ms=7)
    assert ([row.name for row in manifest.rows], manifest.garbage) == (["1", "2"], (("0", 7),))
    assert manifest.starting_at(30, wall_ms=8).epochs == ((2, 20),)


@pytest.mark.parametrize(
    ("overrides", "deleted_below", "start"),
    [
        ({"retention_ms": 2500}, 0, 20),
        ({"retention_bytes": 250}, 0, 20),
        ({"retention_ms": 0, "cleanup_policy": "compact"}, 0, 0),
        ({}, 15, 15),
        ({}, 45, 40),
        ({"remote_log_copy_disable": "true"}, 45, 45),
    ],
)
def test_retention_counts_the_local_tail(overrides: dict[str, object], deleted_below: int, start: int) -> None:
    local: Any = SimpleNamespace(log_start_offset=deleted_below, pending_bytes=50, expired_offset=0)
    assert retained_from(manifest_of(4), local, config(**overrides), wall_ms=4000) == start


@pytest.mark.parametrize(("policy", "start"), [("compact", 0), ("delete", 30), ("compact,delete", 30)])
def test_records_that_are_never_uploaded_expire_only_under_the_delete_policy(policy: str, start: int) -> None:
    local: Any = SimpleNamespace(log_start_offset=0, pending_bytes=50, expired_offset=30)
    assert retained_from(Manifest(), local, config(cleanup_policy=policy, remote_log_copy_disable="true"), 0) == start


def test_compaction_stops_before_open_transactions_and_young_records() -> None:
    manifest, compacted = manifest_of(4), config(cleanup_policy="compact")
    assert rows_to_compact(manifest, compacted, 4000) == 4
    assert rows_to_compact(replace(manifest, open_from=25), compacted, 4000) == 2
    assert rows_to_compact(manifest, config(cleanup_policy="compact", min_compaction_lag_ms=1500), 4000) == 3
    assert rows_to_compact(replace(manifest, clean_offset=30), compacted, 4000) == 0


def test_a_gap_in_a_write_ahead_log_ends_it_unless_it_hides_acknowledged_records() -> None:
    def piece(base_offset: int, committed_offset: int) -> Piece[int]:
        place = {"topic_id": uuid.UUID(int=1), "partition": 0, "claim": 1, "position": 0, "size_bytes": 1, "crc": 0}
        entry = Entry(**place, base_offset=base_offset, end_offset=base_offset + 10, committed_offset=committed_offset)
        return Piece(entry, base_offset)

    assert continuation([piece(40, 30), piece(20, 10), piece(0, 0), piece(10, 0)], 15, "wal") == ([10, 20], 30)
    with pytest.raises(MissingRecords, match="from offset 10"):
        continuation([piece(0, 0), piece(20, 20)], 0, "wal")


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, Relation.SHARED),
        ({"counter": 0, "generation": 0, "tiering_epoch": 0}, Relation.SHARED),
        ({"generation": 2}, Relation.REPLACED),
        ({"generation": 0}, Relation.SHARED),
        ({"generation": 0, "rows": ()}, Relation.VOID),
        ({"tiering_epoch": 1}, Relation.VOID),
        ({"tiering_epoch": 3}, Relation.AHEAD),
        ({"term": "1.b"}, Relation.FORKED),
        ({"term": "1.b", "writer": ""}, Relation.SHARED),
    ],
)
def test_a_manifest_is_judged_by_the_history_that_it_names(changes: dict[str, Any], expected: Relation) -> None:
    own = replace(manifest_of(1), counter=1, generation=1, tiering_epoch=2, term="1.a", writer="1-x")
    assert relation(replace(own, **changes), History(generation=1, tiering_epoch=2, terms={"1.a", "2.a"})) is expected


def test_merging_keeps_few_objects_and_rewrites_each_byte_seldom() -> None:
    manifest, rewritten_bytes, settings = Manifest(), 0, config()
    for row in manifest_of(1106).rows:
        manifest = manifest.appended(row, [])
        while rows := rows_to_merge(manifest, settings):
            size_bytes = sum(each.size_bytes for each in rows)
            merged = replace(rows[-1], base_offset=rows[0].base_offset, size_bytes=size_bytes)
            manifest, rewritten_bytes = manifest.rewritten(rows, [merged], 0, 0), rewritten_bytes + size_bytes
        assert len(manifest.rows) <= 40
    assert manifest.size_bytes == 110_600
    assert rewritten_bytes <= 4 * manifest.size_bytes


@pytest.mark.parametrize(
    ("overrides", "count"),
    [({}, 100), ({"retention_ms": 400_000}, 41), ({"retention_ms": 100_000}, 0), ({"retention_bytes": 50_000}, 50)],
)
def test_a_merged_object_is_a_small_part_of_the_retention(overrides: dict[str, int], count: int) -> None:
    assert len(rows_to_merge(manifest_of(100), config(**overrides))) == count


@pytest.mark.parametrize(("start_offset", "names"), [(0, "0 new 3"), (25, "new 3"), (30, "3")])
def test_a_rewrite_applies_although_the_start_has_advanced(start_offset: int, names: str) -> None:
    before = manifest_of(4)
    new = replace(before.rows[2], name="new", base_offset=10)
    after = before.starting_at(start_offset, 0).rewritten(before.rows[1:3], [new], 0, 0)
    assert [row.name for row in after.rows] == names.split()
    assert sorted([*after.names(), *(name for name, _ in after.garbage)]) == ["0", "1", "2", "3", "new"]


def test_a_recalled_segment_has_whole_objects() -> None:
    manifest = manifest_of(600)
    assert rows_to_recall(manifest, 15, 35) == (10, manifest.rows[1:4])
    assert rows_to_recall(manifest, 0, 6000) == (880, manifest.rows[88:])
    assert rows_to_recall(replace(manifest, rows=()), 5, 35) == (5, ())


@pytest.mark.parametrize(("size_bytes", "count"), [(1 << 18, 64), (1 << 20, 0)])
def test_a_merged_object_has_at_most_16_mib_of_objects_below_1_mib(size_bytes: int, count: int) -> None:
    manifest = Manifest()
    for row in manifest_of(100).rows:
        manifest = manifest.appended(replace(row, size_bytes=size_bytes), [])
    assert len(rows_to_merge(manifest, config())) == count
