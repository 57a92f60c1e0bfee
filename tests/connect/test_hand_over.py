"""Workers that read their topics late, in virtual time: a task runs once, and its status names its worker."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

import pytest
import trio
import trio.testing

from ottla.connect.runtime import worker as module
from ottla.connect.runtime.standalone_storage import StandaloneStorage
from ottla.connect.runtime.task_run import TaskRun
from ottla.connect.worker.assignment import Members
from ottla.connect.worker.codec import StorageRecord, TaskId
from ottla.connect.worker.configs import connector_records, task_records
from ottla.connect.worker.statuses import State, Status, status_record
from ottla.connect.worker_config import Worker as Settings

CONFIG = {"connector.class": "FileStreamSource"}


class LateStorage(StandaloneStorage):
    """Reads each of the shared logs at its own pace."""

    def __init__(self, logs: dict[str, list[StorageRecord]], chance: random.Random) -> None:
        super().__init__(None)
        self.logs, self.chance, self.read = logs, chance, dict.fromkeys(logs, 0)

    def take(self, name: str) -> None:
        if records := self.logs[name][self.read[name] :]:
            self.read[name] += len(records)
            self._replay(getattr(self, name).replay, records)

    async def follow(self) -> None:
        while True:
            await trio.sleep(self.chance.random())
            self.take(self.chance.choice(list(self.logs)))

    async def catch_up(self, **_: bool) -> None:
        for name in self.logs:
            self.take(name)

    async def write_statuses(self, records: Sequence[StorageRecord]) -> None:
        await trio.sleep(self.chance.random())
        self.logs["statuses"] += records
        self.take("statuses")


@pytest.mark.parametrize("seed", range(20))
def test_tasks_move_while_connectors_are_created(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chance, running = random.Random(seed), set()

    async def run_once(run: TaskRun) -> None:
        assert run.task not in running, "two workers run one task"
        running.add(run.task)
        await run._report(run.task, State.RUNNING, None)
        await run._wake.wait()
        await trio.sleep(chance.random())
        running.remove(run.task)

    async def make_tasks(worker: Any, name: str, _: object) -> None:
        await worker._report(name, State.RUNNING, None)

    monkeypatch.setattr(TaskRun, "_run_once", run_once)
    monkeypatch.setattr(module.Worker, "_make_tasks", make_tasks)
    monkeypatch.setattr(module.Worker, "_version", lambda *_: "1")

    async def main() -> None:
        names, stop, workers = [f"{seed}-{n}" for n in range(3)], trio.Event(), []
        # The first worker was killed while it ran a task, and restarts under the same name.
        logs = {
            "configs": [*connector_records("old", CONFIG), *task_records("old", [CONFIG])],
            "statuses": [status_record(TaskId("old", 0), Status(state=State.RUNNING, worker_id=names[0]))],
        }
        async with trio.open_nursery() as nursery:
            for name in names:
                storage = LateStorage(logs, chance)
                await storage.catch_up()
                workers.append(worker := module.Worker(Settings({"group.id": "g"}), storage))
                worker.worker_id = name
                worker.on_members(Members(names[0], dict.fromkeys(names, "")), 1)
                nursery.start_soon(storage.follow)
                nursery.start_soon(worker.run, stop)
            for number in range(5):
                await trio.sleep(chance.random())
                logs["configs"] += [*connector_records(f"c{number}", CONFIG), *task_records(f"c{number}", [CONFIG])]
            await trio.sleep(60)
            shown = {task: (status.worker_id, status.state) for task, status in storage.statuses.tasks.items()}
            assert shown == {task: (w.worker_id, State.RUNNING) for w in workers for task in w.tasks}
            assert len(running) == len(storage.statuses.connectors) == 6
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
