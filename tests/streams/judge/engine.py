"""Runs a case on the tasks of production, with topics and transactions in memory and a drawn schedule."""

from __future__ import annotations

import shutil
from collections import defaultdict
from dataclasses import replace
from pathlib import Path
from random import Random

from ottla.client.lowlevel import partition_for
from ottla.streams import StreamsConfig, StreamsError, serdes
from ottla.streams.core.task import Task
from ottla.streams.records import InputRecord, SourceRecord
from ottla.streams.runtime.disk import TaskDatabase
from ottla.streams.runtime.layout import TaskId, plan_layout
from ottla.streams.stores.cache import CacheBudget
from tests.streams.judge.cases import PARTITIONS, Case, Rows, differences, rows_of

STEPS_MAX = 200_000


class _Worker:
    """One task, with what it has committed."""

    def __init__(self, run: _Run, task_id: TaskId) -> None:
        self.run, self.task_id = run, task_id
        self.committed = {each.topic: 0 for each in run.layout.inputs[task_id]}
        self.speeds = {topic: run.random.choice([1, 1, 1, 0.2, 0.03]) for topic in self.committed}
        """The chance that a fetch of a topic returns records, which delays some partitions more than others."""
        self.times: dict[str, int] = {}
        self.database: TaskDatabase | None = None
        self.start()

    def start(self) -> None:
        run, partition = self.run, self.task_id.partition
        positions = {}
        if run.directory is not None:
            directory = run.directory / str(self.task_id)
            if run.random.random() < 0.3:
                shutil.rmtree(directory, ignore_errors=True)
            self.database = TaskDatabase(directory)
            self.database.execute("COMMIT")
            self.database.execute("PRAGMA synchronous=OFF")
            self.database.execute("BEGIN")
            positions = self.database.positions()
        self.task = task = Task(
            run.case.topology,
            run.config,
            now_ms=0,
            partition=partition,
            subtopologies=[self.task_id.subtopology],
            budget=run.budget,
            engines=self.database,
            partition_count=lambda topic: PARTITIONS,
            opened=False,
        )
        for topic in task.state.changelogs:
            records = run.logs[topic, partition][positions.get(topic, 0) : self.committed.get(topic)]
            if run.random.random() < 0.5:  # compaction
                last = {record.key: record for record in records}
                records = [record for record in records if last[record.key] is record]
            task.state.restore(topic, records)
        task.open()
        task.restore_times(self.times)
        self.fetched = dict(self.committed)

    def stop(self) -> None:
        """Discard the open transaction, as a crash does."""
        self.task.close()
        if self.database is not None:
            self.database.close()

    def work(self) -> None:
        run, random = self.run, self.run.random
        for topic, position in self.fetched.items():
            log = run.logs[topic, self.task_id.partition]
            if position < len(log) and random.random() < self.speeds[topic]:
                self.task.inputs.add(topic, records := log[position : position + random.choice([1, 1, 3, 50])])
                self.fetched[topic] += len(records)
        self.task.process_many(random.choice([1, 2, 5, 100]))
        self.task.advance()

    def commit(self) -> None:
        run, task = self.run, self.task
        task.commit()
        for topic, partition, key, value, timestamp, headers in task.collector.take_rows():
            run.append(topic, partition, InputRecord(0, timestamp, key, value, headers))
        self.committed = {topic: end - len(task.inputs.queues[topic]) for topic, end in self.fetched.items()}
        self.times = task.times()
        if self.database is not None and run.random.random() < 0.3:
            on_disk = [topic for topic, store in task.state.changelogs.items() if store in self.database.stores]
            ends = {topic: len(run.logs[topic, self.task_id.partition]) for topic in on_disk} | self.committed
            self.database.commit({topic: ends[topic] for topic in on_disk})

    def has_work(self) -> bool:
        logs, partition = self.run.logs, self.task_id.partition
        return self.task.needs_commit or any(end < len(logs[topic, partition]) for topic, end in self.committed.items())


class _Run:
    def __init__(self, case: Case, directory: Path, undone: frozenset[str]) -> None:
        self.case, self.random = case, Random(-case.seed)
        cache_bytes = self.random.choice([0, 150, 600, 10 << 20, 10 << 20])
        settings = case.settings | {"statestore.cache.max.bytes": cache_bytes}
        self.config = replace(StreamsConfig.parse(settings), _kafka_exact=undone)
        self.budget = CacheBudget(cache_bytes)
        self.directory = directory / str(case.seed) if self.random.random() < 0.15 else None
        self.layout = plan_layout(case.topology, self.config, dict.fromkeys(case.topics, PARTITIONS))
        self.logs: dict[tuple[str, int], list[SourceRecord]] = defaultdict(list)

    def append(self, topic: str, partition: int | None, record: InputRecord) -> None:
        if partition is None:
            key = record.key
            partition = self.random.randrange(PARTITIONS) if key is None else partition_for(key, PARTITIONS)
        log = self.logs[topic, partition]
        log.append(SourceRecord(topic, partition, record._replace(offset=len(log))))


def run(case: Case, directory: Path, undone: frozenset[str] = frozenset()) -> dict[str, Rows]:
    """Process all input, and return the observed tables. `undone` are differences from Kafka Streams to switch off."""
    world = _Run(case, directory, undone)
    random, inputs = world.random, list(reversed(case.inputs))
    commits, restarts = random.choice([0.05, 0.3, 1]), random.choice([0, 0.01, 0.05])
    arrivals = random.choice([0.1, 0.5, 0.95])
    workers = [_Worker(world, task_id) for task_id in world.layout.inputs]
    try:
        for _ in range(STEPS_MAX):
            busy = [worker for worker in workers if worker.has_work()]
            if inputs and (not busy or random.random() < arrivals):
                topic, key, value, timestamp = inputs.pop()
                content = None if value is None else serdes.JSON.serialize(value)
                world.append(topic, None, InputRecord(0, timestamp, key.encode(), content))
            elif not busy:
                break
            elif random.random() < restarts * commits:
                (worker := random.choice(workers)).stop()
                worker.start()
            else:
                (worker := random.choice(busy)).work()
                if worker.task.context.commit_requested or random.random() < commits:
                    worker.commit()
        else:
            raise AssertionError("the tasks never finish")
        late = [key for worker in workers for key in worker.task.context.dropped if key[1] == "expired window"]
        assert not late, f"no record is late, but these nodes dropped some: {late}"
    finally:
        for worker in workers:
            worker.stop()
        if world.directory is not None:
            shutil.rmtree(world.directory, ignore_errors=True)
    return {
        name: rows_of([(r.key, r.value) for partition in range(PARTITIONS) for r in world.logs[name, partition]])
        for name in case.observed
    }


def verdict(case: Case, directory: Path, undone: frozenset[str] = frozenset()) -> list[str]:
    """What is wrong with the results of a case, if anything."""
    try:
        return differences(case, run(case, directory, undone))
    except (StreamsError, AssertionError) as error:
        return [f"{type(error).__name__}: {error}"]
