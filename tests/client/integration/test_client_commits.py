"""Commits send only changed positions, and still leave the group with all of them."""

from __future__ import annotations

import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest

import ottla
from ottla.client import NewTopic, TopicPartition
from ottla.client._consumer import member, reader
from ottla.client.sync import Admin, Consumer, Producer
from ottla.errors import KafkaError
from tests.kit.waiting import wait_until

PARTITIONS = 40


@pytest.fixture(scope="module")
def servers() -> Iterator[str]:
    with ottla.embedded(settings={"offsets.topic.num.partitions": "1"}) as broker:
        yield broker.bootstrap_servers


class Wide:
    """A consumer of many partitions."""

    def __init__(self, servers: str, **settings: Any) -> None:
        self.servers, self.topic = servers, f"t-{uuid.uuid4()}"
        self.partitions = [TopicPartition(self.topic, index) for index in range(PARTITIONS)]
        with Admin(servers) as admin:
            admin.topics.create([NewTopic(name=self.topic, partitions=PARTITIONS)])
        settings = {"group_id": self.topic, "auto_offset_reset": "earliest", "enable_auto_commit": False} | settings
        self.consumer: Consumer[Any, Any] = Consumer(servers, **settings)

    def read_one(self, index: int) -> None:
        self.send(index)
        while not self.consumer.poll(100):
            pass

    def committed(self) -> list[int | None]:
        found = self.consumer.committed(self.partitions)
        return [found[at].offset if at in found else None for at in self.partitions]

    def wait_committed(self, *first: int) -> None:
        """Wait until the first partitions have these offsets, and all others 0."""
        wait_until(lambda: self.committed() == [*first] + [0] * (PARTITIONS - len(first)), self.committed)

    def send(self, index: int) -> None:
        with Producer(self.servers) as producer:
            producer.send_and_wait(self.topic, b"v", partition=index)

    @contextmanager
    def running(self, handler: Callable[[Any], object] = lambda _: None) -> Iterator[None]:
        with ThreadPoolExecutor(1) as thread:
            run = thread.submit(self.consumer.run, handler)
            try:
                yield
            finally:
                self.consumer.request_stop()
                run.result()

    def written_by(self, action: Callable[[], object]) -> int:
        """Return the number of records that an action adds to `__consumer_offsets`."""
        log = TopicPartition("__consumer_offsets", 0)
        before = self.consumer.end_offsets([log])[log]
        action()
        return self.consumer.end_offsets([log])[log] - before


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("is_transactional", [False, True])
def test_only_changed_positions_are_written(servers: str, protocol: str, is_transactional: bool) -> None:
    wide = Wide(servers, group_protocol=protocol)
    with wide.consumer as consumer, Producer(servers, transactional_id=wide.topic) as producer:

        def commit() -> None:
            if not is_transactional:
                consumer.commit()
                return
            with producer.transaction(consumer):
                pass
            wide.committed()  # waits for the transaction's marker

        consumer.subscribe(wide.topic)
        wide.read_one(0)
        assert wide.written_by(commit) == PARTITIONS + is_transactional
        wide.read_one(1)
        wide.read_one(2)
        assert wide.written_by(commit) == 2 + is_transactional
        consumer.seek(wide.partitions[1], 0)
        assert wide.written_by(commit) == 1 + is_transactional
        consumer.commit({wide.partitions[3]: 7})
        assert wide.written_by(commit) == 1 + is_transactional
        assert wide.committed() == [1, 0, 1] + [0] * (PARTITIONS - 3)


def test_automatic_commits_leave_quiet_partitions_out(servers: str) -> None:
    wide = Wide(servers, enable_auto_commit=True, auto_commit_interval_ms=50)

    def read_and_wait(index: int) -> None:
        wide.read_one(index)
        while (found := consumer.committed(wide.partitions).get(wide.partitions[index])) is None or not found.offset:
            consumer.poll(50)

    with wide.consumer as consumer:
        consumer.assign(wide.partitions)
        read_and_wait(5)
        assert 1 <= wide.written_by(lambda: read_and_wait(6)) < PARTITIONS


def test_all_positions_are_committed_regularly_so_that_none_expires(servers: str, monkeypatch: Any) -> None:
    wide = Wide(servers)
    with wide.consumer as consumer:
        consumer.assign(wide.partitions)
        wide.read_one(0)
        consumer.commit()
        assert wide.written_by(consumer.commit) == 1
        monkeypatch.setattr(reader, "now_ms", lambda: member.now_ms() + reader.RECOMMIT_INTERVAL_MS)
        assert wide.written_by(consumer.commit) == PARTITIONS


def test_a_commit_without_changes_is_still_checked_by_the_coordinator(servers: str) -> None:
    wide = Wide(servers)
    with wide.consumer as consumer, Consumer(servers, group_id=wide.topic, auto_offset_reset="earliest") as other:
        consumer.assign(wide.partitions)
        wide.read_one(0)
        consumer.commit()
        other.subscribe(wide.topic)
        while not other.assignment():
            other.poll(50)
        with pytest.raises(KafkaError, match="UNKNOWN_MEMBER_ID"):
            consumer.commit()


def test_a_transaction_is_not_overtaken_by_earlier_commits(servers: str) -> None:
    wide = Wide(servers)
    with wide.consumer as consumer, Producer(servers, transactional_id=wide.topic) as producer:
        consumer.assign([tuple(at) for at in wide.partitions])  # type: ignore[misc]
        producer.init_transactions()
        wide.read_one(0)
        for _ in range(100):
            consumer.commit_nowait({wide.partitions[1]: 0})
        consumer.pause()
        consumer.seek((wide.topic, 1), 5)  # type: ignore[arg-type]
        with producer.transaction(consumer):
            pass
        consumer.commit({})
        assert wide.committed()[:2] == [1, 5]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_run_commits_where_it_starts_so_that_a_successor_skips_nothing(servers: str, protocol: str) -> None:
    wide = Wide(servers, group_protocol=protocol, auto_offset_reset="latest", auto_commit_interval_ms=20)
    wide.send(0)
    with wide.consumer as consumer:
        consumer.subscribe(wide.topic)
        with wide.running():
            wide.wait_committed(1)  # while it still runs, so that a crash would leave these offsets
    wide.send(7)
    with Consumer(servers, group_id=wide.topic, group_protocol=protocol, auto_offset_reset="latest") as successor:
        successor.subscribe(wide.topic)
        records = wait_until(lambda: successor.poll(50))
    assert [(record.partition, record.offset) for record in records] == [(7, 0)]


def test_run_commits_quiet_partitions_before_it_loses_them(servers: str) -> None:
    wide = Wide(servers, auto_commit_interval_ms=600_000, group_protocol="classic", heartbeat_interval_ms=50)
    other = Consumer(servers, group_id=wide.topic, group_protocol="classic", enable_auto_commit=False)
    with wide.consumer as consumer, other:
        consumer.subscribe(wide.topic)
        with wide.running():
            wait_until(lambda: len(consumer.positions()) == PARTITIONS)
            other.subscribe(wide.topic)
            while not other.assignment():
                other.poll(50)
            assert wide.committed() == [0] * PARTITIONS


def test_run_commits_markers_and_seeks_but_no_unhandled_record(servers: str, monkeypatch: Any) -> None:
    monkeypatch.setattr(reader, "RECOMMIT_INTERVAL_MS", 100)
    wide, released = Wide(servers, auto_commit_interval_ms=20), threading.Event()
    with Producer(servers, transactional_id=wide.topic) as producer, producer.transaction():
        producer.send(wide.topic, b"v", partition=0)
        producer.send(wide.topic, b"v", partition=1)
    with wide.consumer as consumer, Admin(servers) as admin:
        consumer.assign(wide.partitions)
        with wide.running(lambda record: record.partition == 0 or released.wait(60)):
            wide.wait_committed(2, 0)
            released.set()
            wide.wait_committed(2, 2)
            consumer.pause(wide.partitions[0])
            consumer.seek(wide.partitions[0], 1)
            wide.wait_committed(1, 2)
            admin.groups.delete(wide.topic)  # as an expiry does
            wide.wait_committed(1, 2)


def test_run_commits_the_same_offset_again_for_a_recreated_topic(servers: str) -> None:
    wide = Wide(servers, auto_commit_interval_ms=20, allow_auto_create_topics=False)
    wide.send(0)
    with wide.consumer as consumer, Admin(servers) as admin:
        consumer.assign(wide.partitions)
        with wide.running():
            wide.wait_committed(1)
            admin.topics.delete([wide.topic])
            admin.topics.create([NewTopic(name=wide.topic, partitions=PARTITIONS)])
            wide.send(0)
            wide.wait_committed(1)
