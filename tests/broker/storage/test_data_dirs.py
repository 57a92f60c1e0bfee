"""The identity of data directories, and those that cannot be used."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from ottla._common.topics import METADATA_PARTITION
from ottla._config.properties import format_properties, parse_properties
from ottla._native import DataPlane
from ottla.broker.storage.data_dirs import (
    META_PROPERTIES,
    InvalidDataDirectory,
    lock_directory,
    open_data_dirs,
    same_directory,
)
from tests.kit.broken_disk import break_disk, repair_disk
from tests.kit.native_lab import now_ms, wall_ms


@pytest.fixture
def paths(tmp_path: Path) -> list[str]:
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
    return [str(tmp_path / name / "data") for name in ("a", "b")]


def test_a_directory_that_cannot_be_used_is_offline_and_the_others_keep_their_ids(
    tmp_path: Path, paths: list[str]
) -> None:
    whole = open_data_dirs(paths, node_id=1)
    assert (list(whole.directory_ids), whole.offline) == (paths, {})
    break_disk(tmp_path / "a")
    found = open_data_dirs(paths, node_id=1, metadata_dir=paths[1])
    assert (found.cluster_id, found.node_id) == (whole.cluster_id, 1)
    assert found.directory_ids == {paths[1]: whole.directory_ids[paths[1]]}
    assert list(found.offline) == [paths[0]]
    assert "levels of symbolic links" in found.offline[paths[0]]
    repair_disk(tmp_path / "a")
    assert open_data_dirs(paths, node_id=1) == whole


def test_a_new_volume_counts_as_empty(tmp_path: Path) -> None:
    for name in ("lost+found", ".snapshot"):
        (tmp_path / name).mkdir()
    (tmp_path / ".gitkeep").touch()
    assert open_data_dirs([str(tmp_path)], node_id=1) == open_data_dirs([str(tmp_path)], node_id=1)


def test_a_directory_with_other_entries_is_not_formatted(tmp_path: Path) -> None:
    (tmp_path / ".topic-0").mkdir()
    with pytest.raises(InvalidDataDirectory, match=r"it contains \.topic-0"):
        open_data_dirs([str(tmp_path)], node_id=1)


def test_the_metadata_directory_must_be_usable(tmp_path: Path, paths: list[str]) -> None:
    open_data_dirs(paths, node_id=1)
    break_disk(tmp_path / "a")
    with pytest.raises(OSError, match="levels of symbolic links"):
        open_data_dirs(paths, node_id=1, metadata_dir=paths[0])


def test_an_empty_directory_does_not_replace_the_metadata_directory(paths: list[str]) -> None:
    """Otherwise all partitions in the other directories would be strays."""
    open_data_dirs(paths[1:], node_id=1)
    with pytest.raises(InvalidDataDirectory, match="should hold the metadata but is empty"):
        open_data_dirs(paths, node_id=1, metadata_dir=paths[0])
    assert not (Path(paths[0]) / META_PROPERTIES).exists()


def test_no_empty_directory_is_formatted_while_all_formatted_ones_are_offline(tmp_path: Path, paths: list[str]) -> None:
    """The new directory would permanently belong to a separate cluster."""
    open_data_dirs(paths[:1], node_id=1)
    break_disk(tmp_path / "a")
    with pytest.raises(OSError, match="levels of symbolic links"):
        open_data_dirs(paths, node_id=1, metadata_dir=paths[1])
    assert not (Path(paths[1]) / META_PROPERTIES).exists()


def test_the_metadata_stays_in_its_directory(tmp_path: Path, paths: list[str]) -> None:
    """Without the metadata, all partitions would be strays."""
    outside = str(tmp_path / "m")
    open_data_dirs(paths, node_id=1, metadata_dir=paths[0])
    (Path(paths[0]) / METADATA_PARTITION).mkdir()
    for other in (paths[1], outside):
        with pytest.raises(InvalidDataDirectory, match=rf"a/data holds metadata .*, which should be in {other}"):
            open_data_dirs(paths, node_id=1, metadata_dir=other)
    (Path(paths[0]) / METADATA_PARTITION).rmdir()
    with pytest.raises(InvalidDataDirectory, match="m should hold the metadata but is empty"):
        open_data_dirs(paths, node_id=1, metadata_dir=outside)


def test_a_dedicated_metadata_directory_belongs_to_the_broker_too(tmp_path: Path, paths: list[str]) -> None:
    outside = str(tmp_path / "m")
    found = open_data_dirs(paths, node_id=1, metadata_dir=outside)
    assert list(found.directory_ids) == paths
    assert open_data_dirs(paths, node_id=1, metadata_dir=outside) == found
    with pytest.raises(InvalidDataDirectory, match="the data belongs to node 1"):
        open_data_dirs([str(tmp_path / "c")], node_id=2, metadata_dir=outside)
    with lock_directory(outside), pytest.raises(InvalidDataDirectory, match="m is locked by another process"):
        lock_directory(outside)
    lock_directory(outside).close()


def test_a_directory_may_be_given_by_an_equivalent_path(paths: list[str]) -> None:
    assert same_directory(f"{paths[1]}/../data/", paths) == paths[1]
    assert same_directory("elsewhere", paths) == "elsewhere"


class Died(Exception):
    """Simulates a crash at this point."""


@pytest.mark.parametrize("how", [Died, OSError], ids=["crash", "no space"])
@pytest.mark.parametrize("at", range(4))
def test_interrupted_formatting_is_repeated(
    paths: list[str], monkeypatch: pytest.MonkeyPatch, at: int, how: type[Exception]
) -> None:
    """Crash at each sync, two per directory."""
    left = at

    def sync(_descriptor: int) -> None:
        nonlocal left
        left -= 1
        if left < 0:
            raise how

    with monkeypatch.context() as failing:
        failing.setattr("os.fsync", sync)
        with contextlib.suppress(how):
            open_data_dirs(paths, node_id=1, metadata_dir=paths[1])
    assert left < 0
    found = open_data_dirs(paths, node_id=1, metadata_dir=paths[1])
    assert list(found.directory_ids) == paths
    assert open_data_dirs(paths, node_id=1, metadata_dir=paths[1]) == found


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"directory.id": "AAAAAAAAAAAAAAAAAAAAAQ"}, "is reserved"),
        ({"directory.id": "no id"}, "is not a valid id"),
        ({"version": "2"}, "its version is '2', not 0 or 1"),
        ({"version": None}, "its version is None"),
    ],
)
def test_an_invalid_file_is_not_replaced(paths: list[str], change: dict[str, str | None], said: str) -> None:
    open_data_dirs(paths, node_id=1)
    path = Path(paths[1]) / META_PROPERTIES
    changed = {**parse_properties(path.read_text()), **change}
    text = format_properties({key: value for key, value in changed.items() if value is not None})
    path.write_text(text)
    with pytest.raises(InvalidDataDirectory, match=said):
        open_data_dirs(paths, node_id=1)
    assert path.read_text() == text


def test_a_copied_directory_is_not_a_distinct_directory(paths: list[str]) -> None:
    open_data_dirs(paths, node_id=1)
    first, second = (Path(path) / META_PROPERTIES for path in paths)
    second.write_text(first.read_text())
    with pytest.raises(InvalidDataDirectory, match=r"another data directory has the same directory\.id"):
        open_data_dirs(paths, node_id=1)


def test_a_directory_counts_once(paths: list[str]) -> None:
    with pytest.raises(InvalidDataDirectory, match="named twice"):
        open_data_dirs([*paths, paths[0]], node_id=1)


def open_plane(paths: list[str]) -> DataPlane:
    return DataPlane(broker_id=1, log_dirs=paths, options={})


def test_the_data_plane_starts_without_a_directory_that_it_cannot_open(paths: list[str]) -> None:
    open_data_dirs(paths, node_id=1)
    in_the_way = Path(paths[0]) / ".lock"
    in_the_way.mkdir()
    plane = open_plane(paths)
    assert [str(info["path"]) for info in plane.log_dirs()] == [paths[1]]
    ((path, reason),) = plane.offline_log_dirs()
    assert path == paths[0]
    assert "locking the log directory" in reason
    plane.close(now_ms(), wall_ms())
    with pytest.raises(IsADirectoryError):
        open_plane(paths[:1])
    in_the_way.rmdir()
    plane = open_plane(paths)
    assert plane.offline_log_dirs() == []
    plane.close(now_ms(), wall_ms())
