"""LogFileSource's task on real files."""

from __future__ import annotations

import gzip
import json
import os
import shutil
import string
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from ottla.connect.api import ConnectError
from ottla.connect.connectors.log_files.names import age_rank, log_of
from tests.kit.thresholds import Limits
from tests.systems.pipes import Source


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("GRACE_S", "PAUSE_S", "MULTILINE_TIMEOUT_S"):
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


def test_the_files_of_a_log_are_ordered_by_their_names() -> None:
    for names in (
        ["a2.log.10.bz2", "a2.log.2.gz", "a2.log.1", "a2.log"],
        ["a.log-20261225.gz", "a.log-20261226", "a.log"],
        ["a.2026-12-25.log", "a.2026-12-26-1.log.gz", "a.2026-12-26-2.log", "a.log"],
    ):
        assert all(age_rank(older) < age_rank(newer) for older, newer in pairwise(names))
        assert {log_of(name) for name in names} == {names[-1]}


@pytest.mark.parametrize("text", ["x" * 1_500_000, "é\x01€" * 400_000, "y" * 900_000], ids=["long", "escaped", "fits"])
def test_a_long_line_is_split_to_fit_the_topic(tmp_path: Path, text: str) -> None:
    (log := tmp_path / "a.log").write_text(f"before\n{text}\nafter\n")
    with follow(log, format="access") as source:
        records = [record for _ in range(20) for record in source.poll()]
    joined = "".join(record.value["message"] + ("" if record.headers else "\n") for record in records)
    assert joined == log.read_text()
    assert max(len(json.dumps(record.value, ensure_ascii=False).encode()) for record in records) < 1_040_000
    assert (len(records) == 3) == text.startswith("y")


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
def test_a_file_that_leaves_the_pattern_is_read_to_its_end(tmp_path: Path, target: str | None) -> None:
    with (log := tmp_path / "a.log").open("ab", 0) as writer, follow(log, on_data_loss="fail") as source:
        writer.write(b"1\n")
        assert rest(source) == ["1"]
        writer.write(b"2\n")
        log.rename(tmp_path / target) if target else log.unlink()
        log.write_text("3\n")
        assert rest(source) == ["2", "3"]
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
    with follow(log) as source:
        assert rest(source) == ["1"]
        before = log.stat()
        log.write_text("33\n")
        os.utime(log, ns=(before.st_atime_ns, before.st_mtime_ns))
        assert rest(source) == ["33"]


def test_a_counter_after_a_hyphen_ascends() -> None:
    names = ["a.log-10", "a.log-30", "a.log-1010", "a.log"]
    assert all(age_rank(older) < age_rank(newer) for older, newer in pairwise(names))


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
