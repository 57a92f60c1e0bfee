"""Workers share connectors and tasks evenly, and few move when one comes or goes."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from ottla.connect.worker.assignment import Members, assignment_of, decode_members, share
from ottla.connect.worker.codec import TaskId

TASKS = [TaskId(f"c{number}", task) for number in range(10) for task in range(3)]


@given(workers=st.sets(st.text(min_size=1), min_size=1, max_size=8), count=st.integers(0, 30))
def test_each_task_has_one_worker_and_none_has_two_more_than_another(workers: set[str], count: int) -> None:
    found = share(TASKS[:count], workers)
    loads = Counter(dict.fromkeys(workers, 0)) + Counter(found.values())
    assert found.keys() == set(TASKS[:count])
    assert max(loads.values(), default=0) - min((loads[worker] for worker in workers), default=0) <= 1


def test_workers_compute_the_same_complete_assignment() -> None:
    workers = ["a:1", "b:1", "c:1"]
    parts = [assignment_of(worker, workers, ["x", "y"], TASKS) for worker in workers]
    assert sorted(task for part in parts for task in part.tasks) == sorted(TASKS)
    assert sorted(name for part in parts for name in part.connectors) == ["x", "y"]


def test_most_tasks_stay_on_their_worker() -> None:
    before, after = share(TASKS, ["a", "b", "c"]), share(TASKS, ["a", "b"])
    stayed = sum(after[task] == worker for task, worker in before.items() if worker != "c")
    assert stayed >= 14  # out of the 20 tasks that were on workers a and b


def test_members_round_trip() -> None:
    members = Members("a:1", {"a:1": "http://a:1"})
    assert decode_members(members.encode()) == members
