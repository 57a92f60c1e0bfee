"""`state.cleanup.delay.ms`."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from ottla.streams.runtime.layout import TaskId
from ottla.streams.runtime.state_directory import StateDirectory


def test_only_the_state_of_tasks_that_left_long_ago_is_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 0
    monkeypatch.setattr("ottla.streams.runtime.state_directory.time", SimpleNamespace(monotonic=lambda: now_s))
    state = StateDirectory(tmp_path, "app")
    owned, early, late, returned = tasks = [TaskId.parse(f"0_{partition}") for partition in range(4)]
    for task in tasks:
        state.acquire(task, "thread").mkdir()
        state.progress[task] = 1
    state.release(early)
    state.release(returned)
    now_s = 50
    state.release(late)
    state.acquire(returned, "thread")
    now_s = 61
    state.delete_old(60_000)
    assert sorted(path.name for path in state.path.glob("0_*")) == ["0_0", "0_2", "0_3"]
    assert list(state.progress) == [owned, late, returned]
    state.close()
