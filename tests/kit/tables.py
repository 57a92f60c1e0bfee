"""Readers of Iceberg tables, and the Iceberg sink on a topic in memory and a store with faults."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor, Future
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import polars as pl
from pyiceberg.table import StaticTable

from ottla._objects.directory import DirectoryStore
from ottla._objects.store import StoreError
from ottla.connect.api import Header, Position, RetriableError, Schema, SinkRecord, TopicPartition
from ottla.connect.connectors.iceberg.config import IcebergConfig
from ottla.connect.connectors.iceberg.task import IcebergTask
from ottla.connect.runtime.sink import Context

Rows = list[dict[str, Any]]
Reader = Callable[[Any], Rows]


def table_at(location: Any) -> StaticTable:
    return location if hasattr(location, "scan") else StaticTable.from_metadata(str(location))


def by_pyiceberg(location: Any) -> Rows:
    return table_at(location).scan().to_arrow().to_pylist(maps_as_pydicts="strict")


def by_polars(location: Any) -> Rows:
    return pl.scan_iceberg(table_at(location)).collect().to_dicts()


def values(rows: Rows) -> Rows:
    """Sort rows by partition and offset, and keep only the columns of the values."""
    ordered = sorted(rows, key=lambda row: (row["_kafka_partition"], row["_kafka_offset"]))
    return [{name: value for name, value in row.items() if not name.startswith("_kafka")} for row in ordered]


def read(location: Any) -> Rows:
    """Return the values on which pyiceberg and Polars agree."""
    found = values(by_pyiceberg(location))
    assert values(by_polars(location)) == found
    return found


def unused_files(directory: Path) -> set[str]:
    """Return the data files and manifests that no snapshot refers to."""
    table, used = table_at(directory), set()
    for snapshot in table.snapshots():
        used.add(snapshot.manifest_list)
        for manifest in snapshot.manifests(table.io):
            entries = manifest.fetch_manifest_entry(table.io)
            used |= {manifest.manifest_path, *(entry.data_file.file_path for entry in entries)}
    found = {f"file://{path}" for suffix in ("avro", "parquet") for path in directory.glob(f"*/*.{suffix}")}
    assert used <= found
    return found - used


class Record(NamedTuple):
    partition: int
    offset: int
    key: bytes | None
    value: Any
    schema: Schema | None = None
    headers: tuple[Header, ...] = ()


@dataclass
class Topic:
    partitions: list[list[Record]] = field(default_factory=lambda: [[], []])

    def add(
        self, value: Any, key: Any = None, schema: Schema | None = None, partition: int = 0, *headers: Header
    ) -> None:
        log = self.partitions[partition]
        log.append(Record(partition, len(log), key, value, schema, headers))

    def add_random(self, chance: random.Random, count: int, keys: int = 12) -> None:
        """Add values and tombstones of a few keys. A column appears after 12 records, and `n` turns double after 25."""
        for _ in range(count):
            key, number = chance.randrange(keys), sum(map(len, self.partitions))
            value = {"n": number + 0.5 if number > 25 else number} | ({"s": f"é{number}"} if number > 12 else {})
            self.add(None if number and chance.random() < 0.2 else value, b"%d" % key, partition=key % 2)

    def check(self, directory: Path, readers: Sequence[Reader], *, upsert: bool, is_complete: bool = True) -> None:
        """Assert that the table equals the topic up to the offsets that it holds."""
        ends = json.loads(table_at(directory).properties.get("ottla.offsets", "{}")).get("t", {}).get("offsets", {})
        records = [record for n, log in enumerate(self.partitions) for record in log[: ends.get(str(n), 0)]]
        assert not is_complete or len(records) == sum(map(len, self.partitions))
        if upsert:
            records = [record for record in {record.key: record for record in records}.values() if record.value]
        expected = sorted((r.partition, r.offset, r.key, *map((r.value or {}).get, "ns")) for r in records)
        for reader in readers:
            names = "_kafka_partition", "_kafka_offset", "_kafka_key", "n", "s"
            assert sorted(tuple(map(row.get, names)) for row in reader(directory)) == expected, reader


class Killed(BaseException):
    """The death of a writer's process."""


class FaultyStore(DirectoryStore):
    """Calls `fault(call)` instead of each call. The default makes the call."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.fault: Callable[[Callable[[], Any], bool], Any] = lambda call, _is_write: call()

    def get(self, *arguments: Any) -> Any:
        return self.fault(lambda: DirectoryStore.get(self, *arguments), False)

    def put(self, *arguments: Any) -> Any:
        return self.fault(lambda: DirectoryStore.put(self, *arguments), True)

    def replace(self, *arguments: Any) -> Any:
        return self.fault(lambda: DirectoryStore.replace(self, *arguments), True)

    def delete(self, *arguments: Any) -> Any:
        return self.fault(lambda: DirectoryStore.delete(self, *arguments), True)


class Inline(Executor):
    """Runs background work at once. The task commits a compaction with its next flush, after further changes."""

    def submit(self, function: Callable[..., Any], /, *arguments: Any, **_: Any) -> Future[Any]:
        future: Future[Any] = Future()
        try:
            future.set_result(function(*arguments))
        except Exception as error:
            future.set_exception(error)
        return future


class Writer:
    """An Iceberg task, driven as its runner would."""

    timestamp_ms = 1

    def __init__(self, topic: Topic, store: DirectoryStore, **settings: Any) -> None:
        class Config(IcebergConfig):
            def store(self) -> DirectoryStore:
                return store

        self._topic, self.context = topic, Context("c", 0)
        self.context.known_ids["t"] = "id"
        self._partitions = [TopicPartition("t", number) for number in range(len(topic.partitions))]
        self.context.assignment = frozenset(self._partitions)
        self.task = IcebergTask(Config(topics=("t",), location=store.url, **settings), self.context)
        self.task.background = Inline()
        self._positions: dict[TopicPartition, Position] | None = None

    def __enter__(self) -> Writer:
        self.task.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.task.stop()

    def read(self, count: int = 10**9) -> None:
        """Pass up to `count` records of each partition to the task."""
        if self._positions is None or self.task.must_reopen:
            self._positions = dict.fromkeys(self._partitions, Position(0, -1, "id")) | dict(
                self.task.open(self._partitions)
            )
            self.task.must_reopen = False
            self.task.advance(self._positions)
        read = [
            r for p, at in self._positions.items() for r in self._topic.partitions[p.partition][at.offset :][:count]
        ]
        place = {"topic": "t", "original_topic": "t", "timestamp_ms": self.timestamp_ms}
        self.task.put(
            [
                SinkRecord(
                    key=r.key,
                    value=r.value,
                    value_schema=r.schema,
                    offset=r.offset,
                    original_partition=r.partition,
                    headers=r.headers,
                    consumed=r._replace(headers=()),
                    **place,
                )
                for r in read
            ]
        )
        while self.task.postponed:
            self.flush()
            if self.task.must_reopen:
                return
            self.task.put(self.task.postponed)
        self._positions |= {
            TopicPartition("t", record.partition): Position(record.offset + 1, -1, "id") for record in read
        }
        self.task.advance(self._positions)

    def flush(self) -> None:
        while True:
            with suppress(RetriableError):
                return self.task.flush()

    def sync(self, count: int = 10**9) -> None:
        self.read(count)
        self.flush()

    def finish(self) -> None:
        self.sync()
        self.sync()  # the first commit may have lost to another writer's
        self.task.maintain()


def sync(topic: Topic, directory: Path, **settings: Any) -> list[tuple[int, str]]:
    """Bring the table up to date. Return the offsets and the errors of the rejected records."""
    with Writer(topic, DirectoryStore(directory), **settings) as writer:
        writer.finish()
    return [(record.offset, str(error)) for record, error in writer.context.reported]


TIDY = {"snapshots_max": 2, "delete_delay_ms": 0}


def kill_at_every_step(directory: Path, *, upsert: bool) -> Iterator[tuple[Topic, Path]]:
    """Kill a writer after each write to the store in turn. Yield each table as it is then, and after a restart.

    The run creates the table, adds a column, changes a type, compacts, expires snapshots and deletes files. It needs
    `core.RUN_MIN` to be 3.
    """
    topic, writes = Topic(), 0
    topic.add_random(random.Random(0), 36)
    states: list[Path] = []

    def copy_state(call: Callable[[], Any], is_write: bool) -> Any:
        """A kill leaves exactly the files that exist after some write, so one run gives all of these states."""
        nonlocal writes
        result = call()
        if is_write and (location / "metadata").exists():
            writes += 1
            states.append(directory / str(writes))
            for path in location.glob("*/*"):
                (copy := states[-1] / path.relative_to(location)).parent.mkdir(parents=True, exist_ok=True)
                copy.hardlink_to(path)
        return result

    store = FaultyStore(location := directory / "table")
    store.fault = copy_state
    with Writer(topic, store, upsert=upsert, **TIDY) as writer:
        for _ in range(5):
            writer.sync(4)
        writer.finish()
    assert writes > 50
    for number, state in enumerate(states):
        location.rename(directory / f"done-{number}")
        state.rename(location)
        if (location / "metadata/version-hint.text").exists():
            yield topic, location
        assert sync(topic, location, upsert=upsert, **TIDY) == []
        snapshot = table_at(location).current_snapshot()
        assert json.loads(snapshot.summary["ottla.offsets"])["t"]["offsets"] == {
            str(number): len(log) for number, log in enumerate(topic.partitions)
        }
        yield topic, location


def compete(directory: Path, seed: int, *, upsert: bool, steps: int = 30) -> Iterator[Topic]:
    """Let two writers compete on a store with faults. Yield whenever the table should be checked, and at the end.

    Before any call of one writer, the other may run. A call may fail before or after it takes effect, take effect much
    later, or be the writer's last.
    """
    chance, topic = random.Random(seed), Topic()
    writers: dict[int, Writer] = {}
    running: set[int] = set()
    late: list[Callable[[], Any]] = []

    def fault(call: Callable[[], Any], is_write: bool) -> Any:
        if chance.random() < 0.04 and (idle := {0, 1} - running):
            for _ in range(chance.choice((1, 1, 4))):
                step(min(idle))
        if late and chance.random() < 0.1:
            with suppress(StoreError):
                late.pop(0)()
        if (draw := chance.random()) > (0.04 if is_write else 0.005):
            return call()
        if is_write and draw < 0.01:
            late.append(call)
        elif chance.random() < 0.6:
            call()
        raise Killed if chance.random() < 0.3 else StoreError("timed out")

    def step(number: int) -> None:
        running.add(number)
        topic.add_random(chance, chance.randrange(5))
        try:
            if number not in writers:
                store = FaultyStore(directory)
                writers[number] = Writer(topic, store, upsert=upsert, **TIDY)
                writers[number].__enter__()
                store.fault = fault
            writers[number].sync(chance.randrange(1, 8))
        except (Killed, RetriableError):
            writers.pop(number).task.stop()
        finally:
            running.remove(number)

    for count in range(steps):
        step(int(chance.random() < 0.25))
        if count % 10 == 9:
            yield topic
    for writer in writers.values():
        writer.task.stop()
    topic.add_random(chance, 1)
    sync(topic, directory, upsert=upsert, **TIDY)
    topic.check(directory, [], upsert=upsert)
    assert not unused_files(directory)
    yield topic
