"""Scans of a log whose files are corrupt, shortened or missing."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import ottla
from ottla.client.sync import Producer
from ottla.errors import ErrorCode, KafkaError
from ottla.offline.segment import walk
from tests.kit.commands import Ottla
from tests.kit.commands import ottla as command  # noqa: F401

VALUES = [b"%03d" % n + b"z" * 200 for n in range(8)]
"""Segments of three records, and a last one of two."""


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Path:
    data_dir = tmp_path_factory.mktemp("stopped") / "data"
    with ottla.embedded(data_dir) as broker, Producer(broker.bootstrap_servers) as producer:
        broker.create_topic("t", partitions=2, configs={"internal.segment.bytes": "1000"})
        for value in VALUES:
            producer.send_and_wait("t", value, partition=1)
        broker.create_topic("ledger", partitions=1, configs={"internal.segment.bytes": "1000"})
        with Producer(broker.bootstrap_servers, transactional_id="ledger") as writer:
            for number, value in enumerate(VALUES[:5]):
                with suppress(InterruptedError), writer.transaction():
                    writer.send_and_wait("ledger", value)
                    writer.send_and_wait("ledger", value)
                    if number % 2:
                        raise InterruptedError
    return data_dir


@pytest.fixture
def files(stopped: Path, tmp_path: Path) -> Path:
    return shutil.copytree(stopped, tmp_path / "data")


def values(source: Path | str, **how: Any) -> list[bytes]:
    return [value for batch in ottla.scan(source, **how).batches() for value in batch["value"].to_pylist()]


def segment(files: Path, base_offset: int) -> Path:
    return files / "t-1" / f"{base_offset:020}.log"


def second_batch(path: Path) -> int:
    return [batch.position for batch in walk(path)][1]


def overwrite_offset_4(files: Path, at_byte: int) -> None:
    position = second_batch(segment(files, 3))
    with segment(files, 3).open("r+b") as file:
        os.pwrite(file.fileno(), bytes(20), position + at_byte)


def shorten(path: Path, kept_bytes: int) -> None:
    os.truncate(path, second_batch(path) + kept_bytes)


@pytest.mark.parametrize(
    ("spoil", "first_offset", "named"),
    [
        pytest.param(lambda files: shorten(segment(files, 3), 0), 4, "offsets 4 to 5", id="shortened"),
        pytest.param(lambda files: shorten(segment(files, 6), 99), 7, "offsets 7 to the end", id="shortened last"),
        pytest.param(lambda files: segment(files, 3).unlink(), 3, "offsets 3 to 5", id="missing segment"),
        pytest.param(lambda files: shutil.rmtree(files / "t-1"), 0, "offsets 0 to 2", id="missing directory"),
        pytest.param(lambda files: overwrite_offset_4(files, 0), 4, "offset 4", id="zeroed header"),
        pytest.param(lambda files: overwrite_offset_4(files, 99), 4, "offset 4", id="zeroed value"),
    ],
)
def test_a_scan_names_corrupt_offsets_unless_its_bounds_exclude_them(
    files: Path, spoil: Callable[[Path], object], first_offset: int, named: str
) -> None:
    spoil(files)
    with pytest.raises(KafkaError, match=named) as caught:
        values(files / "t")
    assert caught.value.code is ErrorCode.CORRUPT_MESSAGE
    assert values(files / "t", to=first_offset) == VALUES[:first_offset]
    assert values(files / "t", partitions=[0]) == []


def test_a_scan_does_not_pass_the_gap_that_a_broker_has_left_of_a_corrupt_batch(files: Path) -> None:
    shorten(segment(files, 3), 99)
    with ottla.embedded(files):
        pass
    with pytest.raises(KafkaError, match="t-1: offsets 4 to 5 are corrupt"):
        values(files / "t")
    assert values(files / "t", from_=6) == VALUES[6:]


def test_a_segment_that_retention_has_renamed_is_no_loss(files: Path) -> None:
    segment(files, 0).rename(segment(files, 0).with_suffix(".log.deleted"))
    assert values(files / "t") == VALUES[3:]


def test_a_torn_tail_is_no_loss_in_a_directory_without_a_manifest(files: Path) -> None:
    for path in files.glob("*log-manifest*"):
        path.unlink()
    shorten(segment(files, 6), 99)
    assert values(files / "t") == VALUES[:7]


@pytest.mark.parametrize("content", [b"", bytes(34), bytes(5)], ids=["empty", "zeros", "torn"])
def test_aborted_records_are_skipped_without_their_transaction_index(files: Path, content: bytes) -> None:
    indexes = list(files.glob("ledger-0/*.txnindex"))
    assert indexes
    for path in indexes:
        path.write_bytes(content)
    committed = [(offset, VALUES[offset // 3]) for offset in (0, 1, 6, 7, 12, 13)]
    for first in range(14):
        wanted = [value for offset, value in committed if first <= offset < first + 4]
        assert values(files / "ledger", from_=first, to=first + 4) == wanted


def test_a_query_of_brokers_reports_a_corrupt_offset_without_waiting(files: Path, command: Ottla) -> None:  # noqa: F811
    shorten(segment(files, 3), 0)
    with ottla.embedded(files) as broker:
        ran = command("sql", "-b", broker.bootstrap_servers, "select count(value) from t")
        assert values("t", servers=broker.bootstrap_servers, to=4) == VALUES[:4]
    assert ran.status == 1
    assert "t-1: offset 4 is corrupt" in ran.err
