"""On-disk stores behave like in-memory stores, and keep their committed state."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import ottla.streams.core.state_manager
from ottla.streams.runtime.disk import FILE_NAME, TaskDatabase
from ottla.streams.runtime.layout import TaskId
from ottla.streams.runtime.snapshots import Snapshots
from ottla.streams.runtime.state_directory import StateDirectory
from tests.streams.compare import cases
from tests.streams.neutral import Case, run


@pytest.mark.slow
def test_topologies_have_the_results_of_the_test_driver(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    databases: list[TaskDatabase] = []

    def make() -> TaskDatabase:
        databases.append(TaskDatabase(tmp_path / str(len(databases))))
        return databases[-1]

    def result(case: Case) -> Case:
        found = run(case, undone=())
        return found | {"error": str(found.get("error", {}).get("thrown"))}

    in_memory = [(case, result(case)) for case in cases()]
    monkeypatch.setattr(ottla.streams.core.state_manager, "MemoryEngines", make)
    assert [case["case"] for case, found in in_memory if found["stores"] and result(case) != found] == []
    for database in databases:
        database.close()
    assert databases


def test_only_committed_state_is_kept(tmp_path: Path) -> None:
    database = TaskDatabase(tmp_path)
    database.key_values("s").put(b"a", b"1")
    database.windows("w", 1_000).put(b"k", 5_000, b"1")
    database.commit({"s-changelog": 7})
    database.key_values("s").put(b"a", b"2")
    database.key_values("s").put(b"b", b"2")
    database.close()  # like a killed process: no commit
    database = TaskDatabase(tmp_path)
    assert database.positions() == {"s-changelog": 7}
    assert list(database.key_values("s").range(None, None)) == [(b"a", b"1")]
    windows = database.windows("w", 1_000)
    windows.put(b"k", 4_000, b"too late")
    assert list(windows.fetch(b"k", 0, 9_000)) == [(5_000, b"1")]
    database.close()


def test_a_corrupt_file_is_recreated(tmp_path: Path) -> None:
    database = TaskDatabase(tmp_path)
    database.key_values("s").put(b"a", b"1")
    database.commit({"s-changelog": 7})
    database.close()
    (tmp_path / FILE_NAME).write_bytes(b"no database" * 1_000)
    database = TaskDatabase(tmp_path)
    assert database.positions() == {}
    database.close()


def test_a_long_range_is_complete_and_ordered(tmp_path: Path) -> None:
    database = TaskDatabase(tmp_path)
    store = database.key_values("s")
    keys = [b"%04d" % number for number in range(1_000)]
    for key in keys:
        store.put(key, key)
    assert [key for key, _ in store.range(None, None)] == keys
    assert [key for key, _ in store.range(b"0100", b"0899", reverse=True)] == keys[100:900][::-1]
    assert len(store) == 1_000
    database.close()


def test_more_rows_than_one_statement_takes_are_written_prefetched_and_scanned_after_a_restart(tmp_path: Path) -> None:
    rows = {b"%05d" % n: b"%d" % n * (1000 if n % 100 == 1 else 1) for n in range(2_550)}
    deleted = list(rows)[::2]
    for values in rows, dict.fromkeys(deleted):
        database = TaskDatabase(tmp_path)
        database.key_values("keys").put_all(list(values), list(values.values()))
        windows = database.windows("windows", 1_000, aligned=True)
        windows.put_all(list(values), [0] * len(values), list(values.values()))
        database.commit({})
        database.close()
    database = TaskDatabase(tmp_path)
    store, kept = database.key_values("keys"), sorted(rows.items())[1::2]
    store.prefetch(rows)
    assert [(key, value) for key in rows if (value := store.get(key)) is not None] == kept
    assert list(store.range(None, None, reverse=True)) == kept[::-1]
    assert [row[1:] for row in database.windows("windows", 1_000, aligned=True).fetch_all(0, 0)] == kept
    database.close()


def test_a_snapshot_goes_through_an_object_store(tmp_path: Path) -> None:
    snapshots = Snapshots("memory:///", "app", interval_ms=0)
    assert snapshots._store is not None
    database = TaskDatabase(tmp_path / "one")
    database.key_values("s").put(b"a", b"1")
    database.commit({"s-changelog": 7})
    assert not snapshots.fetch(TaskId(0, 0), tmp_path / "two")
    assert not list((tmp_path / "two").iterdir())
    snapshots.on_commit(TaskId(0, 0), database.directory)
    snapshots._copying[TaskId(0, 0)].result()
    snapshots.close()
    database.close()
    assert snapshots.fetch(TaskId(0, 0), tmp_path / "two")
    database = TaskDatabase(tmp_path / "two")
    assert (database.positions(), database.key_values("s").get(b"a")) == ({"s-changelog": 7}, b"1")
    database.close()


def test_a_snapshot_url_of_an_unknown_kind_is_rejected() -> None:
    with pytest.raises(ValueError, match=r"state\.snapshot\.dir .*gopher://"):
        Snapshots("gopher://host/folder", "app", interval_ms=0)


def test_startup_deletes_the_partial_copy_of_a_killed_process(tmp_path: Path) -> None:
    state = StateDirectory(tmp_path / "state", "app")
    database = TaskDatabase(state.acquire(TaskId(0, 0), "thread"))
    database.commit({"s-changelog": 7})
    database.close()
    state.close()
    dying = "import os; from ottla.streams.runtime import snapshots as s; s.Snapshots._put = lambda *_: os._exit(9)"
    copying = f"s.Snapshots('unused', 'app', interval_ms=0)._copy('0_0', s.Path({str(database.directory)!r}))"
    assert subprocess.run([sys.executable, "-c", f"{dying}; {copying}"], check=False).returncode == 9
    StateDirectory(tmp_path / "state", "app").close()
    assert [path.name for path in database.directory.iterdir()] == [FILE_NAME]
