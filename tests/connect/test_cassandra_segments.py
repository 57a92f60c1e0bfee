"""The Cassandra source deletes the segments that its committed offset covers, and no others."""

from __future__ import annotations

from pathlib import Path

import pytest

from ottla.connect.runtime.source import Context
from tests.kit.packages import import_where_declared
from tests.systems.pipes import connector

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")


@pytest.mark.parametrize("deletes", [True, False])
def test_committed_segments_are_deleted(tmp_path: Path, deletes: bool) -> None:
    """A crash has interrupted the deletion of segment 1."""
    import_where_declared("cassandra")
    done = {"CommitLog-7-1.log", "CommitLog-7-2.log", "CommitLog-7-2_cdc.idx"}
    unread = {f"CommitLog-7-{number}{end}" for number in (3, 4) for end in (".log", "_cdc.idx")}
    for name in done | unread:
        (tmp_path / name).touch()
    settings = {"connector.class": "CassandraSource", "topic.prefix": "db", "cdc.raw.directory": tmp_path}
    made = connector(settings, commit_log_delete=deletes)
    task = made.task_type(made.config, Context("test", 0))
    task.on_committed([({}, {"deleted": 0, "CommitLog-7-1": -1, "CommitLog-7-2": -1, "CommitLog-7-3": 99})])
    assert {file.name for file in tmp_path.iterdir()} == (unread if deletes else done | unread)
