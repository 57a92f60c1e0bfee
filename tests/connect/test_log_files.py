"""LogFileSource's task on real files."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

from ottla.connect.api import ConnectError
from tests.systems.pipes import Source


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


def test_a_log_that_appears_later_is_read_whole(tmp_path: Path) -> None:
    with follow(tmp_path / "a.log", start="end") as source:
        pass
    (tmp_path / "a.log").write_text("new\n")
    with source:
        assert lines(source, 1) == ["new"]


def test_a_log_is_truncated_and_outgrows_the_position(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.connect.connectors.log_files.GRACE_S", 0)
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


def test_a_start_between_the_rename_and_the_new_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.connect.connectors.log_files.GRACE_S", 0)
    (log := tmp_path / "a.log").write_text("1\n")
    with follow(tmp_path / "a.log*") as source:
        assert lines(source, 1) == ["1"]
    log.rename(tmp_path / "a.log.1").write_text("1\n2\n")
    with source:
        assert lines(source, 1) == ["2"]
        log.write_text("3\n")
        assert lines(source, 1) == ["3"]


def test_a_rotation_while_older_files_are_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.connect.connectors.log_files.GRACE_S", 0)
    (log := tmp_path / "a.log").write_text("1\n")
    with follow(tmp_path / "a.log*") as source:
        log.rename(tmp_path / "a.log.1")
        log.write_text("2\n")
    with source:
        (tmp_path / "a.log.1").rename(tmp_path / "a.log.2")
        log.rename(tmp_path / "a.log.1")
        log.write_text("3\n")
        assert lines(source, 3) == ["1", "2", "3"]
