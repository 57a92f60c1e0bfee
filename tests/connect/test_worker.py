"""How a worker applies the records of its internal topics, and when it restarts tasks."""

from __future__ import annotations

from ottla.connect.worker.codec import StorageRecord, TaskId
from ottla.connect.worker.configs import (
    Configs,
    TargetState,
    connector_records,
    deletion_records,
    restart_record,
    target_record,
    task_records,
)
from ottla.connect.worker.offsets import SourceOffsets, offset_record
from ottla.connect.worker.progress import Progress
from ottla.connect.worker.restarts import HEALTHY_AFTER_MS, Restarts
from ottla.connect.worker.statuses import State, Status, Statuses, status_record, topic_record


def replayed(*records: StorageRecord) -> Configs:
    configs = Configs()
    for record in records:
        configs.replay(*record)
    return configs


def test_task_configs_apply_once_committed() -> None:
    made, two = connector_records("a-1", {"k": "v"}), task_records("a-1", [{"n": "0"}, {"n": "1"}])
    assert replayed(*made, *two[:-1]).tasks == {}
    assert replayed(*made, *two).tasks == {"a-1": [{"n": "0"}, {"n": "1"}]}
    fewer = replayed(*made, *two, *task_records("a-1", [{"n": "2"}]))
    assert fewer.tasks == {"a-1": [{"n": "2"}]}
    compacted = replayed(*made, two[1], two[2])
    assert compacted.tasks == {}  # one task config was compacted away, so all task configs must be regenerated


def test_records_are_written_as_kafka_connect_writes_them() -> None:
    assert connector_records("n", {"a": "b"}, TargetState.PAUSED) == [
        (b"target-state-n", b'{"state":"PAUSED","state.v2":"PAUSED"}'),
        (b"connector-n", b'{"properties":{"a":"b"}}'),
    ]
    assert target_record("n", TargetState.STOPPED).value == b'{"state":"PAUSED","state.v2":"STOPPED"}'
    assert task_records("n", [])[0] == (b"commit-n", b'{"tasks":0}')
    restart = restart_record("n", include_tasks=True, only_failed=False)
    assert restart == (b"restart-connector-n", b'{"include-tasks":true,"only-failed":false}')
    assert offset_record("n", {"filename": "/p"}, {"position": 12}) == (b'["n",{"filename":"/p"}]', b'{"position":12}')
    assert topic_record("t", "n", 0, 7).key == b"status-topic-t:connector-n"


def test_states_and_deletions() -> None:
    made = connector_records("n", {})
    assert replayed(*made).target("n") is TargetState.STARTED
    assert replayed(*made, target_record("n", TargetState.STOPPED)).target("n") is TargetState.STOPPED
    old_worker = StorageRecord(b"target-state-n", b'{"state":"PAUSED"}')
    assert replayed(*made, old_worker).target("n") is TargetState.PAUSED
    gone = replayed(*made, target_record("n", TargetState.PAUSED), *deletion_records("n"))
    assert (gone.connectors, gone.target("n")) == ({}, TargetState.STARTED)


def test_unreadable_records_are_skipped() -> None:
    configs = replayed(
        StorageRecord(b"\xff", b"{}"), StorageRecord(b"connector-n", b"{"), StorageRecord(b"task-n-x", b"{}")
    )
    assert configs.connectors == {}
    offsets = SourceOffsets()
    for key in (b"{}", b"[]", b'["n"]', b'["n",1]', b"\xff"):
        offsets.replay(key, b"{}")
    assert offsets.connectors() == []


def test_statuses_and_topics() -> None:
    statuses, task = Statuses(), TaskId("a-1", 0)
    status = Status(state=State.FAILED, worker_id="w:1", trace="why")
    for record in (status_record(task, status), status_record("a-1", status), topic_record("t", "a-1", 0, 5)):
        statuses.replay(*record)
    assert (statuses.tasks, statuses.topics) == ({task: status}, {"a-1": {"t": 5}})
    statuses.replay(*status_record(task, None))
    assert statuses.tasks_of("a-1") == []


def test_restart_delays_grow_to_a_limit_and_reset_after_a_healthy_period() -> None:
    restarts = Restarts(restarts_max=3, delay_ms=1_000, delay_ms_max=3_000)
    assert [restarts.on_failure(0) for _ in range(4)] == [1_000, 2_000, 3_000, None]
    restarts.on_healthy(0)
    assert restarts.on_failure(HEALTHY_AFTER_MS - 1) is None
    restarts.on_healthy(0)
    assert restarts.on_failure(HEALTHY_AFTER_MS) == 1_000


def test_a_task_whose_target_is_down_at_startup_is_restarted_without_limit() -> None:
    restarts = Restarts(restarts_max=2, delay_ms=1_000)
    assert [restarts.on_failure(0, is_retriable=True) for _ in range(4)] == [1_000, 2_000, 2_000, 2_000]
    assert restarts.on_failure(0) is None
    assert Restarts(restarts_max=0).on_failure(0, is_retriable=True) is None


def test_a_snapshot_knows_its_rate_and_the_time_left() -> None:
    progress = Progress()
    progress.on_report(100, 1_000, "rows", now_ms=0)
    assert progress.seconds_left is None
    progress.on_report(300, 1_000, "rows", now_ms=2_000)
    assert (progress.per_second, progress.seconds_left) == (100.0, 7.0)
