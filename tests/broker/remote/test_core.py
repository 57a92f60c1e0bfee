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
from ottla.broker.remote.core.policy import retained_from, rows_to_compact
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
