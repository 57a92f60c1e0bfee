"""`ottla.client.sync`: the same names without an event loop. OTTLA_TEST_SERVERS=host:port runs it on another broker."""

from __future__ import annotations

import os
import signal
import threading
import time
import uuid
from collections.abc import Iterator

import pytest

from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.errors import KafkaError
from ottla.testing.broker import EmbeddedBroker


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if given := os.environ.get("OTTLA_TEST_SERVERS"):
        yield given
        return
    with EmbeddedBroker(tmp_path_factory.mktemp("sync") / "d") as broker:
        yield broker.bootstrap_servers


@pytest.fixture
def topic(servers: str) -> str:
    name = f"t-{uuid.uuid4()}"
    with Admin(servers) as admin:
        admin.topics.create([NewTopic(name=name, partitions=1)])
    return name


def reading(servers: str, topic: str) -> Consumer:
    return Consumer(servers, group_id=f"g-{topic}", auto_offset_reset="earliest", enable_auto_commit=False)


def test_records_round_trip_from_any_thread(servers: str, topic: str) -> None:
    with Producer(servers) as producer:

        def send(number: int) -> None:
            for i in range(1_000):
                producer.send(topic, b"%d" % i, key=b"%d" % number)

        threads = [threading.Thread(target=send, args=(number,)) for number in range(3)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert producer.send(topic, b"end").wait().offset == 3_000
        assert producer.send_many([b"1", b"2"], topic=topic).wait() == 2
    seen: dict[bytes | None, list[bytes | None]] = {}
    with reading(servers, topic) as consumer:
        consumer.subscribe(topic)
        for record in consumer:
            if record.value == b"end":
                break
            seen.setdefault(record.key, []).append(record.value)
        consumer.commit()
        partition = TopicPartition(topic, 0)
        assert consumer.committed([partition])[partition].offset == 3_001
        assert [r.value for r in next(iter(consumer.batches()))] == [b"1", b"2"]
    assert seen == {b"%d" % number: [b"%d" % i for i in range(1_000)] for number in range(3)}


def test_transactions_and_errors(servers: str, topic: str) -> None:
    with Producer(servers, transactional_id=topic) as producer:
        with pytest.raises(ZeroDivisionError), producer.transaction():
            producer.send(topic, b"%d" % (1 // 0))
        with producer.transaction():
            producer.send(topic, b"1")
    with pytest.raises(KafkaError, match=topic), Producer(servers) as other:
        other.send(topic, bytes(2_000_000))


def test_an_interrupt_ends_a_call_that_waits(servers: str, topic: str) -> None:
    with reading(servers, topic) as consumer:
        consumer.subscribe(topic)
        consumer.poll(2_000)
        started = time.monotonic()
        threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGINT)).start()
        with pytest.raises(KeyboardInterrupt):
            consumer.poll(20_000)
        assert time.monotonic() - started < 10
        assert consumer.poll(10) == []
