"""Commits send only changed positions, and still leave the group with all of them."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import ottla
from ottla.client import NewTopic, TopicPartition
from ottla.client._consumer import reader
from ottla.client.sync import Admin, Consumer, Producer
from ottla.errors import KafkaError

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
        with Producer(self.servers) as producer:
            producer.send_and_wait(self.topic, b"v", partition=index)
        while not self.consumer.poll(100):
            pass

    def committed(self) -> list[int]:
        found = self.consumer.committed(self.partitions)
        return [found[at].offset for at in self.partitions]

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
    monkeypatch.setattr(reader, "RECOMMIT_INTERVAL_MS", 50)
    wide = Wide(servers)
    with wide.consumer as consumer:
        consumer.assign(wide.partitions)
        wide.read_one(0)
        consumer.commit()
        time.sleep(0.06)
        assert wide.written_by(consumer.commit) == PARTITIONS


def test_a_commit_without_changes_is_still_checked_by_the_coordinator(servers: str) -> None:
    wide = Wide(servers)
    with wide.consumer as consumer, Consumer(servers, group_id=wide.topic, auto_offset_reset="earliest") as member:
        consumer.assign(wide.partitions)
        wide.read_one(0)
        consumer.commit()
        member.subscribe(wide.topic)
        while not member.assignment():
            member.poll(50)
        with pytest.raises(KafkaError, match="UNKNOWN_MEMBER_ID"):
            consumer.commit()
