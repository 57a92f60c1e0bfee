"""`send(delay_ms=...)` against real brokers."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final
from urllib.request import urlopen

import pytest

import ottla
from ottla import client
from ottla._common.queues import DELAY_HEADER, DELAY_MS_MAX, DELAY_PARTITIONS, delay_topic_configs
from ottla._native import murmur2
from ottla.broker.instant import Instant
from ottla.broker.queues.core import levels
from ottla.broker.queues.level import JOBS_MAX
from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Producer
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.embedded_broker import EmbeddedBroker
from tests.kit.queues import HOUR_MS, alter, values
from tests.kit.waiting import wait_until

CODECS: Final = "none", "zstd"


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with ottla.embedded(settings={"ottla.http.listeners": "http://127.0.0.1:0"}) as node:
        yield node


@pytest.fixture
def producer(broker: EmbeddedBroker) -> Iterator[Producer[Any, Any]]:
    with Producer[Any, Any](broker.bootstrap_servers) as opened:
        yield opened


def test_jobs_are_released_in_the_order_of_their_delays(broker: EmbeddedBroker, producer: Producer[Any, Any]) -> None:
    broker.admin.queues.create("order")
    delays_ms = [DELAY_MS_MAX, 7 * 24 * HOUR_MS, 25 * HOUR_MS, HOUR_MS, 600_000]
    for delay_ms in delays_ms:
        producer.send("order", b"%d" % delay_ms, delay_ms=delay_ms)
    producer.flush()
    passed_ms, released = 0, []
    for delay_ms in reversed(delays_ms):
        broker.clock.advance(seconds=(delay_ms - passed_ms) / 1000 - 120)
        assert values(broker, "order") == released
        assert broker.admin.queues.describe("order").delayed == len(delays_ms) - len(released)
        broker.clock.advance(seconds=120)
        passed_ms, released = delay_ms, [*released, b"%d" % delay_ms]
        broker.assert_records("order", released)
    assert broker.admin.queues.describe("order").delayed == 0


def test_advancing_the_clock_returns_when_the_job_is_there(
    broker: EmbeddedBroker, producer: Producer[Any, Any]
) -> None:
    broker.admin.queues.create("settled")
    producer.send_and_wait("settled", b"job", delay_ms=HOUR_MS)
    broker.clock.advance(hours=1)
    assert values(broker, "settled") == [b"job"]


@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_a_short_delay_passes_in_real_time(broker: EmbeddedBroker) -> None:
    broker.admin.queues.create("short")
    async with client.Producer[Any, Any](broker.bootstrap_servers) as producer:
        await producer.send_and_wait("short", b"long", delay_ms=HOUR_MS)
        assert (await producer.send_and_wait("short", b"now", delay_ms=0)).topic == "short"
        sent_ms = time.time() * 1000 + broker.clock.ahead_ms
        await producer.send("short", b"soon", delay_ms=299.5)
    broker.assert_records("short", ["now", "soon"])
    assert broker.records("short")[1].timestamp_ms >= sent_ms + 299


def test_a_job_arrives_unchanged(broker: EmbeddedBroker) -> None:
    broker.admin.queues.create("same", partitions=3)
    headers = (("a", b"1"), ("a", None), (DELAY_HEADER, b"a header of the job itself"))
    with Producer[Any, Any](broker.bootstrap_servers, compression_type="gzip") as producer:
        producer.send("same", b"keyed", key=b"k", headers=headers, delay_ms=HOUR_MS)
        producer.send("same", None, key=b"k", partition=1, headers={"b": b""}, timestamp_ms=5, delay_ms=HOUR_MS)
    broker.clock.advance(minutes=40)
    broker.clock.advance(minutes=21)
    found = {record.value: record for record in broker.records("same")}
    keyed, placed = found[b"keyed"], found[None]
    assert (keyed.key, keyed.headers, keyed.partition) == (b"k", headers, (murmur2(b"k") & 0x7FFFFFFF) % 3)
    assert (placed.key, placed.headers, placed.partition, placed.timestamp_ms) == (b"k", (("b", b""),), 1, 5)
    assert keyed.partition != placed.partition


def test_any_producer_can_write_to_level_0(broker: EmbeddedBroker, producer: Producer[Any, Any]) -> None:
    broker.admin.queues.create("foreign")
    headers = [(DELAY_HEADER, b"%d" % HOUR_MS), ("traceparent", b"added by an interceptor")]
    producer.send("foreign.delayed", b"later", partition=0, headers=headers, timestamp_ms=1)  # its clock is wrong
    producer.send_and_wait("foreign.delayed", b"invalid", partition=0, headers={DELAY_HEADER: b"soon"})
    broker.clock.advance(minutes=58)
    assert values(broker, "foreign") == [b"invalid"]
    broker.clock.advance(minutes=3)
    assert [record.headers for record in broker.records("foreign")] == [((DELAY_HEADER, b"soon"),), (headers[1],)]


def test_only_committed_jobs_are_counted_and_delivered(broker: EmbeddedBroker) -> None:
    broker.admin.queues.create("atomic")
    with Producer[Any, Any](broker.bootstrap_servers, transactional_id="atomic") as producer:
        for value in b"aborted", b"committed", b"aborted", b"committed too":
            producer.begin_transaction()
            producer.send_and_wait("atomic", value, delay_ms=HOUR_MS)
            (producer.abort_transaction if value == b"aborted" else producer.commit_transaction)()
    wait_until(lambda: broker.admin.queues.describe("atomic").delayed == 2)
    broker.clock.advance(hours=2)
    broker.assert_records("atomic", ["committed", "committed too"])


@pytest.mark.parametrize("delay_ms", [-1, DELAY_MS_MAX + 1, float("nan"), "5", True])
def test_an_invalid_delay_is_named(producer: Producer[Any, Any], delay_ms: Any) -> None:
    with pytest.raises((TypeError, ValueError), match="delay_ms"):
        producer.send("any", b"job", delay_ms=delay_ms)


def test_a_delay_needs_a_queue(broker: EmbeddedBroker, producer: Producer[Any, Any], monkeypatch: Any) -> None:
    monkeypatch.setattr("ottla.client._producer.delays.METADATA_LAG_S", (0,))
    broker.create_topic("plain")
    broker.create_topic("plain.delayed", partitions=3)
    broker.admin.queues.create("narrow")
    with pytest.raises(KafkaError, match="ottla queues create plain --convert"):
        producer.send("plain", b"job", delay_ms=1000)
    with pytest.raises(KafkaError, match="ottla queues create absent`"):
        producer.send("absent", b"job", delay_ms=1000)
    with pytest.raises(KafkaError, match="narrow-1 does not exist"):
        producer.send("narrow", b"job", partition=1, delay_ms=1000)
    assert not [view for view in broker.admin.topics.list_topics() if view.name.startswith("absent")]


def test_a_rejected_job_waits_and_blocks_no_other(broker: EmbeddedBroker, producer: Producer[Any, Any]) -> None:
    broker.admin.queues.create("strict")
    alter(broker, "strict", {"max.message.bytes": "200"})
    large = b"".join(murmur2(b"%d" % number).to_bytes(4, signed=True) for number in range(200))
    for value in b"before", large, b"after":
        producer.send("strict", value, delay_ms=HOUR_MS)
    producer.flush()
    broker.clock.advance(hours=2)
    assert values(broker, "strict") == [b"before", b"after"]
    wait_until(lambda: broker.admin.queues.describe("strict").delayed == 1)
    assert broker.ready.http is not None
    with urlopen(f"http://127.0.0.1:{broker.ready.http.port}/metrics") as page:
        samples = re.findall(r'ottla_queue_(\w+)\{queue="strict"\} (\S+)', page.read().decode())
    metrics = {name: float(value) for name, value in samples}
    assert (metrics["delayed_jobs"], metrics["released_jobs_total"], metrics["full_total"]) == (1, 2, 0)
    assert (metrics["rejected_jobs_total"] >= 1, metrics["bytes"] > len(large)) == (True, True)
    alter(broker, "strict", {"max.message.bytes": None})
    broker.clock.advance(seconds=10)
    broker.assert_records("strict", [b"before", b"after", large])


def test_delayed_jobs_are_deleted_with_their_queue(broker: EmbeddedBroker, producer: Producer[Any, Any]) -> None:
    broker.admin.queues.create("again")
    producer.send_and_wait("again", b"old", delay_ms=HOUR_MS)
    broker.admin.topics.delete("again")
    assert "again.delayed" not in {view.name for view in broker.admin.topics.list_topics()}
    broker.admin.queues.create("again")
    producer.send_and_wait("again", b"new", delay_ms=HOUR_MS)
    broker.clock.advance(hours=2)
    assert values(broker, "again") == [b"new"]


def test_a_deleted_delay_topic_is_named_at_once(broker: EmbeddedBroker) -> None:
    broker.admin.queues.create("halved")
    with Producer[Any, Any](broker.bootstrap_servers, retry_backoff_ms=5, delivery_timeout_ms=30_000) as producer:
        producer.send_and_wait("halved", b"deleted", delay_ms=HOUR_MS)
        broker.admin.topics.delete("halved.delayed")
        for _ in range(2):
            with pytest.raises(KafkaError, match="ottla queues create halved"):
                producer.send_and_wait("halved", b"rejected", delay_ms=HOUR_MS)
        assert broker.admin.queues.create("halved")
        producer.send_and_wait("halved", b"kept", delay_ms=HOUR_MS)
    broker.clock.advance(hours=2)
    assert values(broker, "halved") == [b"kept"]


def test_retention_of_the_delay_topic_drops_no_job(broker: EmbeddedBroker, producer: Producer[Any, Any]) -> None:
    broker.admin.queues.create("brief")
    alter(broker, "brief.delayed", {"retention.ms": "1", "retention.bytes": "0", "internal.segment.bytes": "1000"})
    for _ in range(3):
        producer.send_and_wait("brief", bytes(800), delay_ms=5 * HOUR_MS)
    for _ in range(6):
        broker.clock.advance(hours=1)
    assert values(broker, "brief") == [bytes(800)] * 3


def test_advancing_the_clock_times_out_no_creation(broker: EmbeddedBroker, caplog: pytest.LogCaptureFixture) -> None:
    with ThreadPoolExecutor(1) as pool:
        created = pool.submit(broker.admin.queues.create, "hurried")
        while not created.done():
            broker.clock.advance(seconds=40)
    assert created.result()
    assert "disk_stalled" not in caplog.text


def test_purged_jobs_are_not_delivered(broker: EmbeddedBroker, producer: Producer[Any, Any]) -> None:
    broker.admin.queues.create("purged")
    at = producer.send_and_wait("purged", b"purged", delay_ms=HOUR_MS)
    broker.admin.topics.delete_records({TopicPartition(at.topic, at.partition): -1})
    producer.send_and_wait("purged", b"kept", delay_ms=HOUR_MS)
    broker.clock.advance(hours=2)
    assert values(broker, "purged") == [b"kept"]


def test_only_a_queues_own_new_topic_can_be_its_delay_topic(broker: EmbeddedBroker) -> None:
    def create(name: str, target: str, partitions: int = DELAY_PARTITIONS) -> None:
        broker.admin.topics.create([NewTopic(name=name, partitions=partitions, configs=delay_topic_configs(target))])

    broker.create_topic("victim", configs={"ottla.queue.group": "victim"})
    broker.create_topic("events")
    for attempt, reason in (
        (lambda: create("mine", "victim"), "only for the topic victim.delayed"),
        (lambda: create("events.delayed", "events"), "must name an existing queue"),
        (lambda: create("victim.delayed", "victim", 3), "needs 23 partitions"),
        (lambda: alter(broker, broker.create_topic("victim.delayed"), {**delay_topic_configs("victim")}), "is created"),
    ):
        with pytest.raises(KafkaError, match=reason) as raised:
            attempt()
        assert raised.value.code is ErrorCode.INVALID_CONFIG


def test_a_restart_keeps_the_delay(tmp_path: Path) -> None:
    with ottla.embedded(tmp_path) as broker:
        broker.admin.queues.create("kept")
        with Producer[Any, Any](broker.bootstrap_servers) as producer:
            producer.send("kept", b"first", delay_ms=HOUR_MS)
            producer.send("kept", b"second", delay_ms=3 * HOUR_MS)
        broker.clock.advance(minutes=40)
        broker.stop()
        broker.clock.advance(hours=2)
        broker.start()
        broker.assert_records("kept", ["first"])
        broker.clock.advance(minutes=18)
        assert values(broker, "kept") == [b"first"]
        broker.clock.advance(minutes=3)
        assert values(broker, "kept") == [b"first", b"second"]


def test_many_jobs_move_in_several_steps_across_a_restart() -> None:
    jobs = [b"%d" % number * 10 for number in range(JOBS_MAX * 2 + 1)]
    with ottla.embedded() as broker:
        broker.admin.queues.create("many")
        for codec in CODECS:
            with Producer[Any, Any](broker.bootstrap_servers, compression_type=codec, linger_ms=5000) as producer:
                for job in jobs:
                    producer.send("many", job, delay_ms=HOUR_MS)
        broker.clock.advance(minutes=40)
        broker.stop()
        broker.start()
        wait_until(lambda: broker.admin.queues.describe("many").delayed == 2 * len(jobs))
        broker.clock.advance(minutes=21)
        wait_until(lambda: broker.admin.queues.describe("many").delayed == 0)
        assert values(broker, "many") == jobs * 2


def test_a_jump_of_the_wall_clock_releases_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    with ottla.embedded() as broker, Producer[Any, Any](broker.bootstrap_servers) as producer:
        broker.admin.queues.create("steady")
        producer.send_and_wait("steady", b"job", delay_ms=HOUR_MS)
        broker.clock.advance(seconds=0)
        monkeypatch.setattr("ottla.broker.clock.time_ns", lambda: time.time_ns() + 2 * HOUR_MS * 10**6)
        broker.clock.advance(minutes=58)
        assert values(broker, "steady") == []
        broker.clock.advance(minutes=3)
        assert values(broker, "steady") == [b"job"]


def test_a_clock_far_ahead_of_the_queues_leader_strands_no_job(
    broker: EmbeddedBroker, producer: Producer[Any, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    records_for = levels.records_for

    def ahead(to: Any, jobs: Any, now: Instant) -> Any:
        return records_for(to, jobs, Instant(now.now_ms, now.wall_ms + 5 * HOUR_MS))

    monkeypatch.setattr(levels, "records_for", ahead)
    broker.admin.queues.create("ahead")
    producer.send_and_wait("ahead", b"job", delay_ms=HOUR_MS)
    broker.clock.advance(hours=2)
    assert [(record.value, record.timestamp_ms) for record in broker.records("ahead")] == [(b"job", -1)]
    wait_until(lambda: broker.admin.queues.describe("ahead").jobs)


@pytest.mark.slow
def test_a_new_leader_with_another_clock_is_neither_early_nor_late() -> None:
    with ottla.embedded(brokers=3) as cluster:
        cluster.admin.queues.create("moved")
        wait_until(lambda: all(broker._movable_clock.shared_work for broker in cluster.brokers.values()))
        for hours, broker in enumerate(cluster.brokers.values()):
            broker.clock.advance(hours=5 * hours)
        with Producer[Any, Any](cluster.bootstrap_servers) as producer:
            for number in range(3):
                producer.send_and_wait("moved", b"%d" % number, delay_ms=HOUR_MS << number)
        cluster.clock.advance(seconds=0)
        old = next(iter(cluster.brokers.values()))  # its clock is the furthest behind
        old.stop()
        cluster.clock.advance(minutes=58)
        assert values(cluster, "moved") == []
        for count, minutes in enumerate((3, 60, 120), 1):
            cluster.clock.advance(minutes=minutes)
            cluster.assert_records("moved", ["0", "1", "2"][:count])
