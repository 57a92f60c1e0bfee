"""Readers that store positions outside the cluster, after its log has gone back and grown past them again."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from ottla import embedded
from ottla._common.position import Position
from ottla.client import TopicPartition
from ottla.client.sync import Consumer, Producer
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.buckets import produce
from tests.kit.commands import Ottla, ottla  # noqa: F401
from tests.kit.connect_worker import alone
from tests.kit.tables import read
from tests.kit.waiting import wait_until

SHARED, LOST, NEW = range(10), range(100, 105), range(200, 210)
REASON = "orders-0 was read up to offset 15, and then its log was truncated or restored at offset 10"


def write(broker: EmbeddedBroker, numbers: range) -> None:
    produce(broker.bootstrap_servers, "orders", [json.dumps({"n": n}).encode() for n in numbers])


@contextmanager
def forked(directory: Path, read_shared: Callable[[Any], Any], read_lost: Callable[[Any], Any]) -> Iterator[Any]:
    """Call a reader before and after `LOST` is written. Yield a broker that has `SHARED` and `NEW`."""
    with embedded(directory / "original") as broker:
        broker.create_topic("orders", partitions=1)
        write(broker, SHARED)
        read_shared(broker)
        shutil.copytree(directory / "original", directory / "backup", ignore=shutil.ignore_patterns("*.tmp", "*.part"))
        write(broker, LOST)
        read_lost(broker)
    with embedded(directory / "backup") as broker:
        write(broker, NEW)
        yield broker


def test_a_table_stops_unless_it_is_within_the_shared_past(ottla: Ottla, tmp_path: Path) -> None:  # noqa: F811
    def sync(broker: EmbeddedBroker, name: str, *options: str) -> Any:
        words = "tables", "sync", "orders", "--until-end", "--location", tmp_path / name, *options
        return ottla(*words, "-b", broker.bootstrap_servers)

    with forked(tmp_path, lambda broker: sync(broker, "early"), lambda broker: sync(broker, "late")) as broker:
        assert sync(broker, "early").status == 0
        assert [row["n"] for row in read(tmp_path / "early")] == [*SHARED, *NEW]
        stopped = sync(broker, "late")
        assert (stopped.status, REASON in stopped.err, "on.data.loss=continue" in stopped.err) == (1, True, True)
        assert sync(broker, "late", "--set", "on.data.loss=continue").status == 0
        assert sync(broker, "late").status == 0
        assert sorted(row["n"] for row in read(tmp_path / "late")) == [*SHARED, *LOST, *NEW]


def test_a_migration_stops(ottla: Ottla, tmp_path: Path) -> None:  # noqa: F811
    with embedded() as target:

        def migrate(source: EmbeddedBroker) -> Any:
            return ottla("migrate", "--from", source.bootstrap_servers, "--to", target.bootstrap_servers)

        with forked(tmp_path, migrate, migrate) as broker:
            stopped = migrate(broker)
        assert stopped.status == 1
        assert "orders-0: needs a new copy, because it was copied up to offset 15" in stopped.err
        assert len(target.records("orders")) == len(SHARED) + len(LOST)


def test_a_table_continues_after_a_migration_unless_it_is_ahead_of_the_copy(ottla: Ottla, tmp_path: Path) -> None:  # noqa: F811
    def sync(broker: EmbeddedBroker, name: str) -> Any:
        words = "tables", "sync", "orders", "--until-end", "--location", tmp_path / name
        return ottla(*words, "-b", broker.bootstrap_servers)

    with embedded() as old, embedded() as new:
        old.create_topic("orders", partitions=1)
        write(old, SHARED)
        assert sync(old, "early").status == 0
        assert ottla("migrate", "--from", old.bootstrap_servers, "--to", new.bootstrap_servers).status == 0
        write(old, LOST)
        assert sync(old, "late").status == 0
        assert ottla("migrate", "--to", new.bootstrap_servers, "--promote", "--force").status == 0
        write(new, NEW)
        assert sync(new, "early").status == 0
        assert [row["n"] for row in read(tmp_path / "early")] == [*SHARED, *NEW]
        stopped = sync(new, "late")
        assert (stopped.status, REASON in stopped.err) == (1, True)


@pytest.mark.slow
def test_a_file_sink_stops(tmp_path: Path) -> None:
    config = {"name": "files", "connector.class": "FilesSink", "topics": "orders", "directory": str(tmp_path / "out")}
    config |= {"flush.size": "5", "value.converter": "AutoConverter"}
    (file := tmp_path / "files.json").write_text(json.dumps(config))

    def copy(broker: EmbeddedBroker) -> None:
        with alone(broker.bootstrap_servers, tmp_path, file):
            wait_until(lambda: len(list(tmp_path.glob("out/orders+*"))) == 3, timeout_s=90)

    with forked(tmp_path, id, copy) as broker, alone(broker.bootstrap_servers, tmp_path, file) as worker:
        wait_until(
            lambda: REASON in json.dumps(worker.rest.request("GET", "/connectors/files/status")[2]), timeout_s=90
        )
    assert len(list(tmp_path.glob("out/orders+*"))) == 3


def test_a_marker_that_a_later_leader_wrote_is_no_truncation(tmp_path: Path) -> None:
    partition = TopicPartition("orders", 0)
    with embedded(tmp_path) as broker:
        write(broker, SHARED)
    with embedded(tmp_path) as broker:
        with Producer(broker.bootstrap_servers, transactional_id="aborts") as producer:
            producer.init_transactions()
            producer.begin_transaction()
            producer.send("orders", b"aborted")
            producer.flush()
            producer.abort_transaction()
        with Consumer(broker.bootstrap_servers, isolation_level="read_committed", auto_offset_reset="none") as consumer:
            consumer.assign([partition])
            consumer.seek(partition, 0)
            wait_until(lambda: not consumer.poll(50) and consumer.position(partition) == 12)
            at = consumer.positions()[partition]
            consumer.seek(partition, at.offset, leader_epoch=at.leader_epoch)
            write(broker, NEW)
            assert wait_until(lambda: consumer.poll(50))[0].offset == 12


@pytest.mark.parametrize(
    ("first", "second", "contradicts"),
    [
        ((5, 0), (9, 1), False),
        ((5, 1), (9, 0), True),
        ((5, 0), (5, 1), True),
        ((5, 1), (9, -1), False),
        ((5, -1), (5, 1), False),
    ],
)
def test_epochs_never_decrease_in_one_log(first: Any, second: Any, contradicts: bool) -> None:
    assert (
        Position(*first).contradicts(Position(*second))
        == Position(*second).contradicts(Position(*first))
        == contradicts
    )
