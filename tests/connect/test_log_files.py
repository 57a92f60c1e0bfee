"""LogFileSource's task on real files."""

from __future__ import annotations

import bz2
import gzip
import json
import os
import shutil
import string
import time
from pathlib import Path
from typing import Any

import psutil
import pytest

from ottla.connect.api import ConnectError, SourceRecord
from ottla.connect.connectors.log_files import log_file, rotation
from ottla.connect.connectors.log_files.core.files import Listed, Moved
from ottla.connect.connectors.log_files.decompression import DECOMPRESSORS
from tests.kit.thresholds import Limits
from tests.systems.pipes import Source


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("GRACE_S", "COPY_HOLD_S", "PAUSE_S", "MULTILINE_TIMEOUT_S"):
        monkeypatch.setattr(f"ottla.connect.connectors.log_files.{name}", 0)


def rest(source: Source) -> list[str]:
    """Return all lines that are left."""
    return [record.value["message"] for _ in range(20) for record in source.poll()]


def lines(source: Source, count: int) -> list[str]:
    return [value["message"] for value in source.values(count)]


def follow(files: Path, **more: Any) -> Source:
    return Source({"connector_class": "LogFileSource", "topic": "logs", "files": files}, **more)


def test_the_end_is_where_the_first_start_found_it(tmp_path: Path) -> None:
    (tmp_path / "a.log").write_text("old\nhal")
    with follow(tmp_path / "*.log", start="end") as source:
        pass
    (tmp_path / "a.log").write_text("old\nhalf\n")
    (tmp_path / "b.log").write_text("new\n")
    with source:
        assert lines(source, 2) == ["half", "new"]


def test_a_poll_is_bounded_across_logs_and_starves_none(tmp_path: Path, limits: Limits) -> None:
    names = string.ascii_letters[: limits.either(3, 40)]
    size_bytes = limits.lower("connect.connectors.log_files.POLL_BYTES_MAX", 1)
    for name in names:
        (tmp_path / f"{name}.log").write_text(f"{name * 1000}\n" * 600)
    with follow(tmp_path / "*.log") as source:
        polls = ["".join({record.value["message"][0] for record in source.poll()}) for _ in range(3)]
    assert set("".join(polls)) == set(names)
    assert max(map(len, polls)) <= max(1, size_bytes // 200_000) < len(names)


def test_a_log_that_appears_later_is_read_whole(tmp_path: Path) -> None:
    with follow(tmp_path / "a.log", start="end") as source:
        pass
    (tmp_path / "a.log").write_text("new\n")
    with source:
        assert lines(source, 1) == ["new"]


def test_a_log_is_truncated_and_outgrows_the_position(tmp_path: Path) -> None:
    (log := tmp_path / "a.log").write_text("1\n")
    with follow(log, on_data_loss="fail") as source:
        assert lines(source, 1) == ["1"]
        log.write_text("1\n2\n")
        shutil.copy(log, tmp_path / "a.log.1")
        log.write_text("a longer line\n")
        assert lines(source, 2) == ["2", "a longer line"]
        log.write_text("")
        with pytest.raises(ConnectError, match=r"on\.data\.loss=warn"):
            source.values(1)


def test_a_start_between_the_rename_and_the_new_log(tmp_path: Path) -> None:
    (log := tmp_path / "a.log").write_text("1\n")
    with follow(tmp_path / "a.log*") as source:
        assert lines(source, 1) == ["1"]
    log.rename(tmp_path / "a.log.1").write_text("1\n2\n")
    with source:
        assert lines(source, 1) == ["2"]
        log.write_text("3\n")
        assert lines(source, 1) == ["3"]


def test_a_rotation_while_older_files_are_read(tmp_path: Path) -> None:
    (log := tmp_path / "a.log").write_text("1\n")
    with follow(tmp_path / "a.log*") as source:
        log.rename(tmp_path / "a.log.1")
        log.write_text("2\n")
    with source:
        (tmp_path / "a.log.1").rename(tmp_path / "a.log.2")
        log.rename(tmp_path / "a.log.1")
        log.write_text("3\n")
        assert lines(source, 3) == ["1", "2", "3"]


@pytest.mark.parametrize(
    "names",
    [
        ["a.log.10.gz", "a.log.2.gz", "a.log.1"],
        ["a.log.1", "a.log.2", "a.log.10"],
        ["a.log-20261225.gz", "a.log-20261226"],
        ["a.log-10", "a.log-30", "a.log-1010"],
        ["a.2026-12-25.log", "a.2026-12-26-1.log.gz", "a.2026-12-26-2.log"],
        ["a-12-31-2026-1.log.gz", "a-12-31-2026-2.log.gz", "a-01-01-2027-1.log.gz"],
        ["a-1.log.gz", "a-2.log.gz"],
    ],
    ids=lambda names: names[0],
)
def test_rotated_files_are_read_from_the_oldest(tmp_path: Path, names: list[str]) -> None:
    (log := tmp_path / "a.log").write_text("first\n")
    with follow(log, on_data_loss="fail") as source:
        assert rest(source) == ["first"]
    log.write_text("last\n")
    for name in names:
        data = b"first\n" * (name == names[0]) + f"{name}\n".encode()
        (tmp_path / name).write_bytes(gzip.compress(data) if name.endswith(".gz") else data)
    with source:
        assert rest(source) == [*names, "last"]


def rejoined(records: list[SourceRecord]) -> str:
    """Join the parts of each line as a reader would, which ignores a part that it already has."""
    text, parts = "", dict[tuple[Any, int], str]()
    for record in records:
        headers = {header.key: header.value for header in record.headers}
        assert bool(headers) == (record.key is not None)
        assert (
            parts.setdefault((record.key, headers.get("ottla.part", 0)), record.value["message"])
            == record.value["message"]
        )
        if "ottla.continued" not in headers:
            assert list(parts) == [(record.key, number) for number in range(len(parts))]
            text, parts = text + "".join(parts.values()) + "\n", {}
    return text


@pytest.mark.parametrize("text", ["x" * 1_500_000, "é\x01€" * 400_000, "y" * 900_000], ids=["long", "escaped", "fits"])
def test_a_long_line_is_split_to_fit_the_topic(tmp_path: Path, text: str) -> None:
    (log := tmp_path / "a.log").write_text(f"before\n{text}\nafter\n")
    with follow(log, format="access") as source:
        records = [record for _ in range(20) for record in source.poll()]
    assert rejoined(records) == log.read_text()
    assert max(len(json.dumps(record.value, ensure_ascii=False).encode()) for record in records) < 1_040_000
    assert (len(records) == 3) == text.startswith("y")


@pytest.mark.parametrize("written", [1, 2, 100])
@pytest.mark.parametrize("text", ["#" + "x\r\0" * 3000 + "{}", "#" + "\n at y" * 2000], ids=["line", "stack trace"])
def test_the_parts_keep_their_key_and_numbers_through_restarts_and_rotations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, written: int
) -> None:
    monkeypatch.setattr("ottla.connect.connectors.log_files.READ_BYTES", 100)
    monkeypatch.setattr("ottla.connect.connectors.log_files.record_bytes_max", lambda *_: 2500)
    (log := tmp_path / "a.log").write_text(whole := f"#1\n{text}\n{text}\n#2\n")
    source, records = follow(log, format="json", begins="#"), list[SourceRecord]()
    for run in range(40):
        with source:
            for record in source.task.poll()[: written if run % 2 else None]:  # the task fails after these
                records.append(record)
                source.context.on_offsets([(record.source_partition, record.source_offset)])
        if run == 2:
            (tmp_path / "a.log.1.gz").write_bytes(gzip.compress(log.read_bytes()))
            log.write_text("")
    assert rejoined(records) == whole
    assert len({record.key for record in records}) == 3


def test_a_stack_trace_is_one_record_and_the_last_line_of_a_rotated_file_is_complete(tmp_path: Path) -> None:
    (log := tmp_path / "a.log").write_text("#1\n at x\n#2\n#3")
    with follow(log, begins="#") as source:
        assert rest(source) == ["#1\n at x", "#2"]
        log.rename(tmp_path / "a.log.1")
        log.write_text("#4\n")
        assert rest(source) == ["#3", "#4"]


def test_a_file_that_is_renamed_within_the_pattern_or_linked_is_read_once(tmp_path: Path) -> None:
    (log := tmp_path / "a.log").write_text("1\n")
    (tmp_path / "current.log").symlink_to(log)
    with follow(tmp_path / "*.log") as source:
        assert rest(source) == ["1"]
        log.rename(tmp_path / "first.log")
        assert rest(source) == []
    (tmp_path / "first.log").rename(tmp_path / "second.log").write_text("1\n2\n")
    (tmp_path / "b.log").write_text("1\n")
    with source:
        assert sorted(rest(source)) == ["1", "2"]


def test_numbered_logs_that_grow_at_the_same_time(tmp_path: Path) -> None:
    names = ["a.log", "a.1.log", "a.2.log"]
    with follow(tmp_path / "*.log") as source:
        for count in range(1, 4):
            for name in names:
                (tmp_path / name).write_text("".join(f"{name} {n}\n" for n in range(count)))
            assert sorted(rest(source)) == sorted(f"{name} {count - 1}" for name in names)


@pytest.mark.parametrize("target", ["elsewhere", None])
def test_a_file_that_leaves_the_pattern_is_read_to_its_end(
    tmp_path: Path, target: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    with (log := tmp_path / "a.log").open("ab", 0) as writer, follow(log, on_data_loss="fail") as source:
        writer.write(b"1\n")
        assert rest(source) == ["1"]
        writer.write(b"2\n")
        log.rename(tmp_path / target) if target else log.unlink()
        log.write_text("3\n")
        assert rest(source) == ["2", "3"]
    assert ("Add that path" in caplog.text) == bool(target)
    with source:
        assert rest(source) == []


def test_lines_that_are_read_between_the_copy_and_the_truncation(tmp_path: Path) -> None:
    (log := tmp_path / "a.log").write_text("1\n")
    with follow(log, on_data_loss="fail") as source:
        shutil.copy(log, tmp_path / "a.log.1")
        log.write_text("1\n2\n")
        assert rest(source) == ["1", "2"]
    log.write_text("3\n")
    with source:
        assert rest(source) == ["3"]


def test_old_rotations_are_skipped_at_the_first_startup_only(tmp_path: Path) -> None:
    (tmp_path / "a.log.1").write_text("old\n")
    (tmp_path / "a.log.2.gz").write_bytes(gzip.compress(b"older\n"))
    (tmp_path / "a.log").write_text("1\n")
    with follow(tmp_path / "*.log") as source:
        assert rest(source) == ["1"]
    (tmp_path / "b.log.1.gz").write_bytes(gzip.compress(b"2\n"))
    with source:
        assert rest(source) == ["2"]


def test_a_user_can_set_the_position(tmp_path: Path) -> None:
    (log := tmp_path / "a.log").write_text("1\n2\n")
    source = follow(log)
    source.context.on_offsets([({"file": str(log)}, {"position": 2})])
    with source:
        assert rest(source) == ["2"]


@pytest.mark.parametrize("name", ["a.log.key", "a.log-private", "a.logins", "a-2.log", ".a.log", "a.log.1.pem"])
def test_a_forged_offset_cannot_select_a_neighbour(tmp_path: Path, name: str) -> None:
    (neighbour := tmp_path / name).write_text("known\n")
    with follow(neighbour) as spy:
        rest(spy)
    ((_, offset),) = spy.context.offsets()  # a real offset, with the neighbour file's inode and fingerprint
    neighbour.write_text("known\nprivate\n")
    (log := tmp_path / "a.log").write_text("public\n")
    os.utime(log, (0, 0))
    source = follow(tmp_path / "[a.]*a.log" if name.startswith(".") else log)
    source.context.on_offsets([({"file": str(path)}, offset) for path in (log, neighbour)])
    with source:
        assert set(rest(source)) <= {"public"}


def test_a_file_that_is_compressed_from_a_temporary_name(tmp_path: Path) -> None:
    (log := tmp_path / "a.log").write_text("1\n")
    with follow(log, on_data_loss="fail") as source:
        assert rest(source) == ["1"]
        (temporary := log.rename(tmp_path / "a.log123.tmp")).write_text("1\n2\n")
        log.write_text("3\n")
        data, found = gzip.compress(temporary.read_bytes()), []
        for size in (0, 12, len(data)):
            (tmp_path / "a.2026-12-25.log.gz").write_bytes(data[:size])
            found += rest(source)
        temporary.unlink()
        assert found + rest(source) == ["2", "3"]


def test_a_rewrite_that_keeps_the_size_and_the_time(tmp_path: Path) -> None:
    (log := tmp_path / "a.log").write_text("1\n2")
    with follow(log, on_data_loss="warn") as source:
        assert rest(source) == ["1"]
        before = log.stat()
        log.write_text("33\n")
        os.utime(log, ns=(before.st_atime_ns, before.st_mtime_ns))
        assert rest(source) == ["33"]


def test_links_that_lead_nowhere_and_special_files_are_ignored(tmp_path: Path) -> None:
    (tmp_path / "a.log").write_text("1\n")
    (tmp_path / "loop.log").symlink_to("loop.log")
    (tmp_path / "below.log").symlink_to("a.log/x")
    os.mkfifo(tmp_path / "pipe.log")
    with follow(tmp_path / "*.log") as source:
        assert rest(source) == ["1"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a link to another user")
def test_a_link_of_another_user_reaches_only_that_users_files(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    for name in ("logs/app", "private"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("secret", "own", "operator", "a.log"):
        (tmp_path / "private" / name).write_text(f"{name}\n")
    (tmp_path / "logs/app/other.log").write_text("other\n")
    os.chown(tmp_path / "private/own", 1234, -1)
    for link, target, owner in (
        ("app/b.log", "../../private/secret", 1234),
        ("app/c.log", "../../private/own", 1234),
        ("app/d.log", tmp_path / "private/operator", 0),
        ("folder", "../private", 1234),
        ("app/e.log", "other.log", 1234),
    ):
        (tmp_path / "logs" / link).symlink_to(target)
        os.lchown(tmp_path / "logs" / link, owner, -1)
    with follow(tmp_path / "logs/*/*.log") as source:
        assert sorted(rest(source)) == ["operator", "other", "own"]
    assert caplog.text.count("user 1234 owns a symbolic link") == 2


def link_to_pod(tmp_path: Path) -> Path:
    for name in ("containers", "pods"):
        (tmp_path / name).mkdir()
    (tmp_path / "containers/web.log").symlink_to("../pods/0.log")
    return tmp_path / "pods/0.log"


@pytest.mark.parametrize("is_running", [False, True])
def test_two_rotations_next_to_a_links_target(tmp_path: Path, is_running: bool) -> None:
    (log := link_to_pod(tmp_path)).write_text("1\n")
    with follow(tmp_path / "containers/*.log", on_data_loss="fail") as source:
        assert rest(source) == ["1"]
        if not is_running:
            source.__exit__()
        for number in (2, 3):
            log.rename(f"{log}.20261229-12000{number}")
            log.write_text(f"{number}\n")
        for name in ("1.log", "other.log", "other.log.1", "0.log.key", "0.log.20261229-120002.tmp"):
            log.with_name(name).write_text("unrelated\n")
        if not is_running:
            source.__enter__()
        assert rest(source) == ["2", "3"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a link to another user")
def test_a_file_next_to_a_target_must_belong_to_the_links_owner(tmp_path: Path) -> None:
    log = link_to_pod(tmp_path)
    os.lchown(tmp_path / "containers/web.log", 1234, -1)
    with follow(tmp_path / "containers/*.log") as source:
        for name, owner in (("0.log.1", 0), ("0.log.2", 1234), ("secret", 1234)):
            log.with_name(name).write_text(f"{name}\n")
            os.chown(log.with_name(name), owner, -1)
        log.with_name("0.log.3").symlink_to("secret")
        assert rest(source) == ["0.log.2"]
        log.write_text("own\n")
        os.chown(log, 1234, -1)
        assert rest(source) == ["own"]


@pytest.mark.parametrize("other", ["worker.1.log", "worker.log.1", "second.log"])
def test_two_live_files_stay_distinct_and_no_line_is_cut(tmp_path: Path, other: str) -> None:
    with (
        (tmp_path / "worker.log").open("ab", 0) as first,
        (tmp_path / other).open("ab", 0) as second,
        follow(tmp_path / "*.log*") as source,
    ):
        assert rest(source) == []
        for data, complete in ((b"1\n2", ["1"]), (b"2\n3", ["22"]), (b"3", []), (b"\n", ["33"])):
            first.write(data)
            second.write(data)
            assert rest(source) == complete * 2


def test_a_busy_log_does_not_starve_one_with_a_similar_name(tmp_path: Path) -> None:
    (tmp_path / "worker.log").write_text("1\n")
    with (tmp_path / "worker.1.log").open("ab", 0) as busy, follow(tmp_path / "*.log") as source:
        found = set[str]()
        for _ in range(3):
            busy.write(b"%b\n" % (b"x" * 999) * 600)
            found |= {record.value["message"] for record in source.poll()}
    assert "1" in found


@pytest.mark.parametrize("name", ["unrelated.txt", "unrelated.gz"])
@pytest.mark.parametrize("is_running", [False, True])
def test_a_copy_in_another_listed_folder_is_the_same_file(tmp_path: Path, name: str, is_running: bool) -> None:
    (tmp_path / "old").mkdir()
    (log := tmp_path / "a.log").write_text("1\n")
    with follow(Path(f"{log},{tmp_path}/old/*"), on_data_loss="fail") as source:
        assert rest(source) == ["1"]
        if not is_running:
            source.__exit__()
        (tmp_path / "old" / name).write_bytes(gzip.compress(b"1\n2\n") if name.endswith(".gz") else b"1\n2\n")
        log.write_text("3\n")
        if not is_running:
            source.__enter__()
        assert sorted(rest(source)) == ["2", "3"]


def test_a_deleted_file_does_not_claim_the_header_of_a_later_one(tmp_path: Path) -> None:
    def write(*files: tuple[str, str, int]) -> None:
        for name, text, modified_s in files:
            (tmp_path / name).write_text(text)
            os.utime(tmp_path / name, (modified_s, modified_s))

    write(("a.log", "#\n", 1))
    with follow(tmp_path / "a.log") as source:
        assert rest(source) == ["#"]
        (tmp_path / "a.log").rename(tmp_path / "a.log.1")
        write(("a.log", "#\n1\n", 2))
        assert rest(source) == ["#", "1"]
    (tmp_path / "a.log").rename(tmp_path / "a.log.2")
    write(("a.log.1", "#\n2\n", 3), ("a.log", "#\n3\n", 4))
    with source:
        assert rest(source) == ["#", "2", "#", "3"]


@pytest.mark.parametrize(("size", "is_same"), [(100, False), (20_000, True)])
def test_a_file_that_is_replaced_by_a_longer_one(tmp_path: Path, size: int, is_same: bool) -> None:
    (log := tmp_path / "a.log").write_text(f"{'#' * size}\n")
    with follow(log) as source:
        (first,) = rest(source)
        (tmp_path / "new").write_text(f"{first}\n1\n")
        (tmp_path / "new").rename(log)
        assert rest(source) == [first, "1"][is_same:]


def test_thousands_of_files_cost_few_descriptors_and_few_scans(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    count, scans, list_files = rotation.CROWDED_ENTRIES + 1, list[float](), rotation.list_files
    for number in range(count):
        (tmp_path / f"{number}.log").write_text(f"{number}\n")
    monkeypatch.setattr(time, "monotonic", lambda: 0)
    monkeypatch.setattr(rotation, "list_files", lambda patterns: scans.append(0) or list_files(patterns))  # type: ignore[func-returns-value]
    before = psutil.Process().num_fds()
    with follow(tmp_path / "*.log") as source:
        assert sorted(rest(source)) == sorted(map(str, range(count)))
        assert psutil.Process().num_fds() - before < log_file.OPEN_FILES_MAX + 50 < count
        assert len(scans) == 1
        (tmp_path / "0.log").write_text("0\nmore\n")
        monkeypatch.setattr(time, "monotonic", lambda: 1)
        assert rest(source) == ["more"]
    with source:
        assert rest(source) == []


def test_a_large_compressed_file_is_not_decompressed_at_each_scan(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (log := tmp_path / "a.log").write_text("".join(f"{os.urandom(500).hex()}\n" for _ in range(400)))
    data, passes = gzip.compress(log.read_bytes()), list[int]()
    monkeypatch.setitem(DECOMPRESSORS, "gz", lambda file: passes.append(0) or gzip.open(file))  # type: ignore[func-returns-value]  # noqa: SIM115
    with follow(log, on_data_loss="fail") as source, (tmp_path / "a.log.1.gz").open("wb", 0) as compressed:
        assert len(rest(source)) == 400
        log.rename(tmp_path / "a.log.1")
        for start in range(0, len(data), 10_000):
            compressed.write(data[start : start + 10_000])
            assert source.poll() == []
        (tmp_path / "a.log.1").unlink()
        assert rest(source) == []
    assert len(passes) <= 4


def test_a_copy_that_matches_is_not_read_until_it_changes(tmp_path: Path) -> None:
    (log := tmp_path / "a.log").write_text("1\n")
    with follow(tmp_path / "*.log") as source:
        assert rest(source) == ["1"]
        shutil.copy(log, tmp_path / "a.1.log")
        assert rest(source) == []
    with source:
        assert rest(source) == []
        for path in (log, tmp_path / "a.1.log"):
            with path.open("a") as file:
                file.write("2\n")
        assert sorted(rest(source)) == ["1", "2", "2"]


def test_a_log_of_many_files_has_a_small_offset(tmp_path: Path) -> None:
    for number in range(300):
        (tmp_path / f"a.log.{number}").write_text(f"old {number}\n")
    (log := tmp_path / "a.log").write_text("1\n")
    with follow(log) as source:
        assert rest(source) == ["1"]
    assert len(str(source.context.offsets())) < 300 * 55
    log.rename(tmp_path / "a.log.300").write_text("1\n2\n")
    with source:
        assert rest(source) == ["2"]


def test_a_deleted_file_does_not_claim_a_file_that_is_being_compressed(tmp_path: Path) -> None:
    (log := tmp_path / "a.log").write_text("#\n")
    with follow(log) as source:
        assert rest(source) == ["#"]
        log.rename(tmp_path / "a.log.1")
        log.write_text("#\n1\n")
        assert rest(source) == ["#", "1"]
        log.rename(tmp_path / "a.log.1")
        (tmp_path / "a.log.1.gz").write_bytes(gzip.compress(b"#\n1\n"))
        assert rest(source) == []


def test_a_copy_that_is_renamed_after_an_interrupted_scan(tmp_path: Path) -> None:
    (tmp_path / "a.log").write_text("a\n")
    (tmp_path / "b.log").write_text("b\n")
    with follow(tmp_path / "*.log", on_data_loss="warn") as source:
        assert rest(source) == ["a", "b"]
        shutil.copy(tmp_path / "a.log", tmp_path / "a.log.1")
        (tmp_path / "b.log").write_text("")  # the scan that finds a truncation is repeated
        assert source.poll() == []
        (tmp_path / "a.log.1").rename(tmp_path / "a.log.2")
        assert rest(source) == []


@pytest.mark.parametrize("name", ["a.log.2", "a.log.2.gz"])
def test_a_copy_that_is_first_seen_empty_and_then_rotated(tmp_path: Path, name: str) -> None:
    (log := tmp_path / "a.log").write_text("1\n")
    with follow(log, on_data_loss="fail") as source:
        (copy := tmp_path / "a.log.1").touch()
        assert rest(source) == ["1"]
        copy.write_text("1\n2\n")
        log.write_text("")
        if name.endswith(".gz"):
            (tmp_path / name).write_bytes(gzip.compress(copy.read_bytes()))
            copy.unlink()
        else:
            copy.rename(tmp_path / name)
        assert rest(source) == ["2"]


def test_a_name_that_is_not_utf_8_has_an_offset(tmp_path: Path) -> None:
    (log := tmp_path / os.fsdecode(b"caf\xe9%41.log")).write_text("1\n")
    with follow(tmp_path / "*.log") as source:
        (record,) = source.poll()
        assert json.dumps(record.source_partition, ensure_ascii=False).encode()
    log.write_text("1\n2\n")
    with source:
        assert rest(source) == ["2"]


@pytest.mark.parametrize("age_s", [0, 3600])
def test_a_file_that_expands_hugely_does_not_hold_up_other_logs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, age_s: int
) -> None:
    expanded = [0]

    class Counting(bz2.BZ2File):
        def read1(self, size: int = -1) -> bytes:
            expanded[0] += len(data := super().read1(size))
            assert expanded[0] < 100 << 20
            return data

    monkeypatch.setitem(DECOMPRESSORS, "bz2", Counting)
    (tmp_path / "a.log").write_bytes(head := b"a" * 70_000 + b"\n")
    (other := tmp_path / "b.log").touch()
    with follow(tmp_path / "*.log") as source:
        assert len(rest(source)) == 1
        (rotated := tmp_path / "a.log.1.bz2").write_bytes(bz2.compress(head) + bz2.compress(bytes(1 << 20)) * 200)
        os.utime(rotated, (time.time() - age_s,) * 2)
        other.write_text("b\n")
        assert "b" in [record.value["message"] for _ in range(2) for record in source.poll()]


def test_a_file_that_became_a_fifo_after_the_listing_is_not_awaited(tmp_path: Path) -> None:
    os.mkfifo(path := tmp_path / "a.log")
    with pytest.raises(Moved):
        log_file.LogFile((path.stat().st_dev, path.stat().st_ino), Listed(str(path), 0, 0, True, ""), 0, {})
