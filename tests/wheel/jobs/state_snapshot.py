"""Upload a snapshot of a task's state to an object store, and download it for another host."""

import sqlite3
import time
from contextlib import closing
from pathlib import Path

from ottla.streams.runtime.disk import FILE_NAME
from ottla.streams.runtime.layout import TaskId
from ottla.streams.runtime.snapshots import Snapshots

task, first_host, second_host = TaskId(0, 0), Path("first"), Path("second")
first_host.mkdir()
with closing(sqlite3.connect(first_host / FILE_NAME)) as state:
    state.execute("create table counts as select 7")

with closing(Snapshots("memory:///", "application", interval_ms=0)) as snapshots:
    snapshots.on_commit(task, first_host)
    while not snapshots.fetch(task, second_host):  # the upload runs in a thread
        time.sleep(0.05)

with closing(sqlite3.connect(second_host / FILE_NAME)) as state:
    assert state.execute("select * from counts").fetchall() == [(7,)]
