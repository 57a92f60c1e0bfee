"""Recreated topics, patterns, graceful shutdown, and clients without a block."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
import uuid
from collections.abc import Iterator
from typing import Any

import anyio
import pytest

from ottla.client import ClosedClient, Consumer, ConsumerRecord, NewTopic, Producer, Retry, TopicPartition, sync
from ottla.errors import KafkaError
from ottla.testing.broker import EmbeddedBroker
from tests.kit.waiting import wait_until


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker() as running:
        yield running


def create(broker: EmbeddedBroker, records: int, name: str = "") -> str:
    name = name or f"t-{uuid.uuid4()}"
    broker.admin.topics.create([NewTopic(name=name, partitions=1)])
    with sync.Producer(broker.bootstrap_servers) as producer:
        producer.send_many([b"%d" % number for number in range(records)], topic=name)
    return name


def read(consumer: sync.Consumer[Any, Any], count: int) -> list[ConsumerRecord]:
    records: list[ConsumerRecord] = []
    wait_until(lambda: records.extend(consumer.poll(100)) or len(records) >= count, lambda: records, pause_s=0)
    return records


def committed(broker: EmbeddedBroker, topic: str) -> list[int]:
    return [found.offset for found in broker.admin.offsets.committed(topic, None).values()]


@pytest.mark.parametrize("protocol", ["classic", "consumer", "assign"])
def test_a_paused_consumer_reads_a_recreated_topic_from_its_start(
    broker: EmbeddedBroker, protocol: Any, caplog: pytest.LogCaptureFixture
) -> None:
    topic = create(broker, 10)
    group: dict[str, Any] = {} if protocol == "assign" else {"group_id": topic, "group_protocol": protocol}
    with sync.Consumer(broker.bootstrap_servers, auto_offset_reset="earliest", **group) as consumer:
        consumer.subscribe(topic) if group else consumer.assign([TopicPartition(topic, 0)])
        read(consumer, 10)
        consumer.pause()
        broker.admin.topics.delete([topic])
        create(broker, 25, topic)
        consumer.resume()
        assert [record.offset for record in read(consumer, 25)] == list(range(25))
    assert f"{topic}-0 was deleted and recreated" in caplog.text


def test_a_position_in_a_deleted_topic_is_not_committed_to_the_new_one(broker: EmbeddedBroker) -> None:
    topic = create(broker, 10)
    options: dict[str, Any] = {"group_id": topic, "auto_offset_reset": "earliest", "group_protocol": "classic"}
    with sync.Consumer(broker.bootstrap_servers, **options) as consumer:
        consumer.subscribe(topic)
        read(consumer, 10)
        consumer.pause()
        broker.admin.topics.delete([topic])
        create(broker, 25, topic)
    assert committed(broker, topic) in ([], [0])


def test_without_a_reset_policy_a_recreated_topic_raises_until_a_seek(broker: EmbeddedBroker) -> None:
    at = TopicPartition(create(broker, 10), 0)
    with sync.Consumer(broker.bootstrap_servers, auto_offset_reset="none") as consumer:
        consumer.assign([at])
        consumer.seek(at, 0)
        read(consumer, 10)
        consumer.pause()
        broker.admin.topics.delete([at.topic])
        create(broker, 25, at.topic)
        consumer.resume()
        with pytest.raises(KafkaError, match="was deleted and recreated"):
            read(consumer, 1)
        consumer.seek(at, 20)
        assert read(consumer, 5)[0].offset == 20


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_pattern_follows_new_and_deleted_topics(broker: EmbeddedBroker, protocol: Any) -> None:
    name = f"p{uuid.uuid4().hex}"
    options: dict[str, Any] = {"group_protocol": protocol, "metadata_max_age_ms": 100, "auto_offset_reset": "earliest"}
    with sync.Consumer(broker.bootstrap_servers, group_id=name, **options) as consumer:
        consumer.subscribe(pattern=rf"{name}-\d|__.*")
        assert consumer.poll(100) == []
        create(broker, 1, f"{name}-1x")
        for topic in (f"{name}-1", f"{name}-2"):
            create(broker, 1, topic)
            assert [record.topic for record in read(consumer, 1)] == [topic]
        broker.admin.topics.delete([f"{name}-1"])
        wait_until(lambda: consumer.poll(100) or consumer.assignment() == [TopicPartition(f"{name}-2", 0)])
        for wrong in ({}, {"pattern": "("}, {"topics": "a", "pattern": "a"}):
            with pytest.raises(ValueError, match="pattern"):
                consumer.subscribe(**wrong)
    assert f"{name}-1" not in [topic.name for topic in broker.admin.topics.list_topics()]


WORKER = """
import os, signal, sys, time, anyio
from ottla.client import Consumer, sync
servers, topic, kind = sys.argv[1:]
options = {"group_id": topic, "auto_offset_reset": "earliest"}

def begin(record):
    if record.offset == 2:
        os.kill(os.getpid(), signal.SIGTERM)

def handle(record):
    begin(record)
    while record.offset == 2 and signal.getsignal(signal.SIGTERM) != signal.SIG_DFL:
        time.sleep(0.01)
    time.sleep(0.05)
    print(record.offset, flush=True)

async def handle_async(record):
    begin(record)
    await anyio.sleep(0.05)
    print(record.offset, flush=True)

async def main():
    async with Consumer(servers, **options) as consumer:
        await consumer.subscribe(topic)
        await consumer.run(handle_async)

if kind == "sync":
    with sync.Consumer(servers, **options) as consumer:
        consumer.subscribe(topic)
        consumer.run(handle)
else:
    anyio.run(main, backend=kind)
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["asyncio", "trio", "sync"])
def test_sigterm_finishes_handlers_commits_and_leaves(broker: EmbeddedBroker, kind: str) -> None:
    topic = create(broker, 500)
    command = [sys.executable, "-c", WORKER, broker.bootstrap_servers, topic, kind]
    handled = subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=120).stdout.split()
    assert 3 <= len(handled) < 500
    assert committed(broker, topic) == [len(handled)]
    assert not broker.admin.groups.describe(topic).members


@pytest.mark.anyio
async def test_a_stop_commits_every_handled_record_of_concurrent_keys(broker: EmbeddedBroker) -> None:
    topic, handled = create(broker, 0), []
    async with Producer(broker.bootstrap_servers) as producer:
        await producer.send_many([(key, b"") for key in (b"a", b"a", b"a", b"b", b"a")], topic=topic)
    async with Consumer(broker.bootstrap_servers, group_id=topic, auto_offset_reset="earliest") as consumer:
        has_b = anyio.Event()

        async def handle(record: ConsumerRecord) -> None:
            if record.key == b"b":
                consumer.request_stop()
                await anyio.sleep(0.01)
                has_b.set()
            await has_b.wait()
            handled.append(record.offset)

        await consumer.subscribe(topic)
        before = signal.getsignal(signal.SIGTERM)
        with anyio.fail_after(60):
            await consumer.run(handle, order="key")
        assert signal.getsignal(signal.SIGTERM) == before
    assert sorted(handled)[:4] == [0, 1, 2, 3]
    assert committed(broker, topic) == [len(handled)]


@pytest.mark.parametrize(("retry", "calls"), [(Retry(attempts=3, backoff_ms=1), 3), (Retry(attempts=1), 1), (1, 2)])
def test_run_uses_the_dead_letter_topic_of_the_consumer(broker: EmbeddedBroker, retry: Any, calls: int) -> None:
    topic, dead, offsets = create(broker, 2), create(broker, 0), []
    options: dict[str, Any] = {"group_id": topic, "auto_offset_reset": "earliest", "dead_letter_topic": dead}
    with sync.Consumer(broker.bootstrap_servers, **options) as consumer:

        def handle(record: ConsumerRecord) -> None:
            offsets.append(record.offset)
            if record.offset == 0:
                raise ValueError("rejected")
            consumer.request_stop()

        consumer.subscribe(topic)
        consumer.run(handle, retry=retry)
    assert offsets == [0] * calls + [1]
    broker.assert_records(dead, ["0"], timeout_s=60)


@pytest.mark.parametrize("owner", ["consumer", "run"])
def test_a_pattern_does_not_match_the_dead_letter_topic(broker: EmbeddedBroker, owner: str) -> None:
    topic = create(broker, 2)
    dead = create(broker, 1, f"{topic}.dead")
    options: dict[str, Any] = {"group_id": topic, "auto_offset_reset": "earliest"}
    assigned: list[TopicPartition] = []
    with sync.Consumer(
        broker.bootstrap_servers, dead_letter_topic=dead if owner == "consumer" else None, **options
    ) as consumer:

        def handle(record: ConsumerRecord) -> None:
            if record.offset == 0:
                raise ValueError("rejected")
            assigned.extend(consumer.assignment())
            consumer.request_stop()

        consumer.subscribe(pattern=f"{topic}.*")
        consumer.run(handle, dead_letter_topic=dead if owner == "run" else None)
    assert assigned == [TopicPartition(topic, 0)]
    broker.assert_records(dead, ["0", "0"], timeout_s=60)


def test_a_record_of_the_dead_letter_topic_is_not_written_to_it_again(broker: EmbeddedBroker) -> None:
    dead = create(broker, 1)

    def handle(record: ConsumerRecord) -> None:
        raise ValueError("rejected")

    with sync.Consumer(broker.bootstrap_servers, group_id=dead, auto_offset_reset="earliest") as consumer:
        consumer.subscribe(dead)
        with pytest.raises(ValueError, match="already in the dead-letter topic"):
            consumer.run(handle, dead_letter_topic=dead)
    broker.assert_records(dead, ["0"], timeout_s=60)


@pytest.mark.anyio
async def test_clients_start_and_close_without_a_block(broker: EmbeddedBroker) -> None:
    topic, producer = create(broker, 0), Producer(broker.bootstrap_servers, linger_ms=10_000)
    await producer.close()  # the producer has not been started yet
    await (await producer.start()).send(topic, b"flushed")
    await producer.close()
    await producer.close()
    with pytest.raises(ClosedClient):
        await producer.send(topic, b"late")
    consumer = sync.Consumer(broker.bootstrap_servers, group_id=topic, auto_offset_reset="earliest").start()
    consumer.subscribe(topic)
    assert read(consumer, 1)[0].value == b"flushed"
    consumer.close()
    assert committed(broker, topic) == [1]


def test_patching_threads_after_the_first_client_is_reported(
    broker: EmbeddedBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    create(broker, 1)
    original = threading.get_ident
    with monkeypatch.context() as patch, pytest.raises(RuntimeError, match="gevent"):  # noqa: PT012
        patch.setattr(threading, "get_ident", lambda: original())  # noqa: PLW0108
        sync.Producer(broker.bootstrap_servers).start()
