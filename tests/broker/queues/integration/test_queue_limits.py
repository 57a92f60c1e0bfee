"""Retention and the size limit of job queues."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import ottla
from ottla.client import TopicPartition
from ottla.client.sync import Producer, ShareConsumer
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.embedded_broker import EmbeddedBroker
from ottla.testing.inspector import Inspector
from tests.kit.buckets import DISKLESS, TIERED, bucket_settings
from tests.kit.packages import import_where_declared
from tests.kit.queues import HOUR_MS, alter, finish, log_start, values
from tests.kit.waiting import wait_until

JOB = b"j" * 1000
ONE_PER_SEGMENT = {"internal.segment.bytes": "1500"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmbeddedBroker]:
    with ottla.embedded(settings=bucket_settings(tmp_path_factory.mktemp("bucket"))) as node:
        yield node


def send(servers: Inspector, queue: str, count: int) -> None:
    with Producer[Any, Any](servers.bootstrap_servers, linger_ms=0) as producer:
        for _ in range(count):
            producer.send_and_wait(queue, JOB)


def fill(producer: Producer[Any, Any], queue: str, delays_ms: tuple[int, ...] = (0,)) -> int:
    """Send jobs until the queue is full, and return how many it has accepted."""
    for count in range(1000):
        try:
            producer.send_and_wait(queue, JOB, delay_ms=delays_ms[count % len(delays_ms)])
        except KafkaError as error:
            rejection = error
            break
    assert rejection.code is ErrorCode.POLICY_VIOLATION
    assert f"The queue {queue} is full" in str(rejection)
    assert "ottla.queue.max.bytes" in str(rejection)
    return count


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"retention.ms": "1000"},
        {"retention.bytes": "0"},
        {"retention.ms": "1000", "ottla.backup.enable": "true"},
        {"retention.ms": "1000", **TIERED, **ONE_PER_SEGMENT},
        {"retention.bytes": "0", **DISKLESS},
    ],
    ids=["time", "size", "backed-up", "tiered", "diskless"],
)
def test_retention_deletes_only_finished_jobs(broker: EmbeddedBroker, settings: dict[str, str]) -> None:
    queue = broker.create_topic(configs={**ONE_PER_SEGMENT, **dict.fromkeys(DISKLESS.keys() & settings, "true")})
    broker.admin.queues.create(queue, convert=True)
    alter(broker, queue, {**settings})
    send(broker, queue, 5)
    for _ in range(3):  # for an upload, the local retention, and that of the bucket
        broker.clock.advance(hours=1)
    assert values(broker, queue) == [JOB] * 5, "no worker has ever connected"
    broker.admin.groups.set_share_offsets(queue, {TopicPartition(queue, 0): 3})

    def start_after_check() -> int:
        broker.clock.advance(hours=1)
        return log_start(broker, queue)

    wait_until(lambda: start_after_check() >= 3)
    assert (start_after_check(), values(broker, queue)) == (3, [JOB] * 2)
    assert 2000 < (broker.admin.queues.describe(queue).used_bytes or 0) < 2500
    finish(broker, queue, 2)
    wait_until(lambda: start_after_check() == 5)


def test_a_restart_and_a_reset_of_the_group_protect_jobs_again(tmp_path: Path) -> None:
    with ottla.embedded(tmp_path) as broker:
        broker.admin.queues.create("reset")
        send(broker, "reset", 2)
        broker.admin.groups.set_share_offsets("reset", {TopicPartition("reset", 0): 2})
        broker.clock.advance(hours=1)
        broker.admin.groups.set_share_offsets("reset", {TopicPartition("reset", 0): 0})
        broker.clock.advance(days=8)
        broker.stop()
        broker.start()
        broker.clock.advance(days=8)
        assert values(broker, "reset") == [JOB] * 2


def test_jobs_after_a_held_one_stay_completed_across_a_restart(tmp_path: Path) -> None:
    with ottla.embedded(tmp_path) as broker, ShareConsumer(broker.bootstrap_servers) as holder:
        broker.admin.queues.create("held", backoff_ms=0)
        with Producer[Any, Any](broker.bootstrap_servers) as producer:
            producer.send_many([b"first", *[b"other"] * 2500], topic="held")
        holder.subscribe("held")
        (job,) = wait_until(holder.acquire)
        finish(broker, "held", 2500)
        holder.release(job)
    with ottla.embedded(tmp_path) as broker, ShareConsumer(broker.bootstrap_servers) as worker:
        worker.subscribe("held")
        assert [job.value for job in wait_until(lambda: worker.poll(200))] == [b"first"]
        jobs = broker.admin.queues.describe("held").jobs
        assert jobs is not None
        assert (jobs.waiting, jobs.running, jobs.retrying) == (0, 1, 0)


def test_a_full_queue_rejects_until_workers_catch_up(broker: EmbeddedBroker) -> None:
    broker.admin.queues.create("full", max_bytes=20_000)
    with Producer[Any, Any](broker.bootstrap_servers, linger_ms=0) as producer:
        assert fill(producer, "full") == 19
        assert fill(producer, "full", (HOUR_MS,)) == 0
        producer.send_and_wait(broker.create_topic(), b"another topic is not affected")
        finish(broker, "full", 19)
        assert fill(producer, "full") == 19
        alter(broker, "full", {"ottla.queue.max.bytes": "30000"})
        assert fill(producer, "full") == 10


def test_delayed_jobs_count_and_are_released_into_a_full_queue(broker: EmbeddedBroker) -> None:
    broker.admin.queues.create("mixed", max_bytes=20_000)
    with Producer[Any, Any](broker.bootstrap_servers, linger_ms=0) as producer:
        assert fill(producer, "mixed", (0, HOUR_MS, 9 * HOUR_MS)) == 19
        alter(broker, "mixed", {"ottla.queue.max.bytes": "5000"})
        broker.clock.advance(hours=10)
        assert (len(values(broker, "mixed")), fill(producer, "mixed")) == (19, 0)


def test_librdkafka_is_rejected_at_once(broker: EmbeddedBroker) -> None:
    confluent_kafka = import_where_declared("confluent_kafka")
    broker.admin.queues.create("theirs", max_bytes=1500)
    producer = confluent_kafka.Producer({"bootstrap.servers": broker.bootstrap_servers, "enable.idempotence": True})
    codes: list[int] = []
    for _ in range(4):
        producer.produce("theirs", JOB, on_delivery=lambda error, _: codes.append(error.code() if error else 0))
        assert producer.flush(30) == 0
        if len(codes) == 3:
            alter(broker, "theirs", {"ottla.queue.max.bytes": "-1"})
    assert codes == [0, 0, ErrorCode.POLICY_VIOLATION, 0]


def test_a_burst_cannot_overrun_the_limit(broker: EmbeddedBroker) -> None:
    broker.admin.queues.create("burst", max_bytes=200_000, partitions=3)
    with pytest.raises(KafkaError, match="is full"), Producer[Any, Any](broker.bootstrap_servers, batch_size=8000) as p:
        p.send_many([JOB] * 400, topic="burst")
    assert 190 <= len(values(broker, "burst")) <= 250


@pytest.mark.parametrize(
    ("suffix", "settings", "reason"),
    [
        ("", {"cleanup.policy": "compact,delete"}, "Compaction would delete unfinished jobs"),
        (".delayed", {"cleanup.policy": "compact"}, "Compaction would delete unfinished jobs"),
        ("", {"unclean.leader.election.enable": "true"}, "would lose jobs"),
        ("", {"ottla.queue.group": None, "ottla.queue.max.bytes": None}, "cannot be removed while"),
        (".delayed", {"ottla.delay.target": None}, "cannot be changed"),
        (".delayed", {"message.timestamp.type": None}, "needs message.timestamp.type=LogAppendTime"),
        (".delayed", {"ottla.queue.max.bytes": "1"}, "applies only to a queue"),
    ],
)
def test_settings_that_lose_jobs_are_rejected(
    broker: EmbeddedBroker, suffix: str, settings: dict[str, str | None], reason: str
) -> None:
    broker.admin.queues.create("guarded", if_not_exists=True)
    with pytest.raises(KafkaError, match=reason):
        alter(broker, f"guarded{suffix}", settings)


@pytest.mark.soak
def test_the_limit_and_retention_hold_across_brokers() -> None:
    with ottla.embedded(brokers=3) as cluster, Producer[Any, Any](cluster.bootstrap_servers, linger_ms=0) as producer:
        cluster.admin.queues.create("spread", max_bytes=60_000, partitions=3)
        accepted = fill(producer, "spread", (0, HOUR_MS, 2 * HOUR_MS, 4 * HOUR_MS))
        assert 55 <= accepted <= 70
        cluster.clock.advance(days=8)
        cluster.clock.advance(days=8)
        wait_until(lambda: len(values(cluster, "spread")) >= accepted)
        cluster.leader("spread").stop()
        wait_until(lambda: len(values(cluster, "spread")) >= accepted)
        assert fill(producer, "spread") <= 3
