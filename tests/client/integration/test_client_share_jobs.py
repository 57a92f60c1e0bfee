"""A share consumer loses no job to a slow worker, or to one that stops."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import islice
from typing import Any

import pytest

import ottla
from ottla.client import ConsumerRecord
from ottla.client.sync import Producer, ShareConsumer
from ottla.errors import KafkaError
from ottla.testing.embedded_cluster import EmbeddedCluster
from tests.kit.jobs import SETTINGS, queue_of, worker
from tests.kit.thresholds import Limits
from tests.kit.waiting import wait_until

LOCK_S = 1.0
"""The shortest lock. Tests with it run alone, because a stall of that length would let it expire."""
BATCHES: Any = {"share_acquire_mode": "batch_optimized"}


@pytest.fixture(scope="module")
def cluster() -> Iterator[EmbeddedCluster]:
    with ottla.embedded(brokers=3, settings=SETTINGS) as running:
        yield running


def next_job(consumer: ShareConsumer[bytes, bytes]) -> ConsumerRecord[bytes, bytes]:
    (job,) = consumer.poll(20_000, max_records=1)
    return job


def work(consumer: ShareConsumer[bytes, bytes], seconds: float) -> None:
    until_s = time.monotonic() + seconds
    while time.monotonic() < until_s:
        time.sleep(LOCK_S / 10)
        consumer.renew()


def deliveries(consumer: ShareConsumer[bytes, bytes], count: int) -> dict[int, int]:
    """Accept `count` jobs, and return their delivery counts by number."""
    jobs = (next_job(consumer) for _ in range(count))
    found = {int(job.value): consumer.delivery_count(job) for job in jobs}
    consumer.commit()
    return found


@pytest.mark.parametrize("renews", [True, False])
@pytest.mark.alone
def test_buffered_jobs_keep_their_locks(cluster: EmbeddedCluster, renews: bool) -> None:
    """Either one job outlasts the lock, or only their sum does."""
    queue = queue_of(cluster, partitions=3, jobs=3, record_lock_duration_ms="1000", delivery_count_limit="2")
    seen = {}
    with closing(worker(cluster, queue, **BATCHES)) as consumer:
        for number in range(9):
            job = next_job(consumer)
            seen[int(job.value)] = consumer.delivery_count(job)
            if renews:
                work(consumer, 2.5 * LOCK_S * (number == 1))
            else:
                time.sleep(0.3 * LOCK_S)
        consumer.commit()
        assert consumer.poll(300) == []
    assert seen == dict.fromkeys(range(9), 1)


@pytest.mark.alone
def test_jobs_that_are_not_decompressed_yet_keep_their_locks(cluster: EmbeddedCluster, limits: Limits) -> None:
    padding = b" " * (limits.lower("client._consumer.share_buffer.BUFFERED_BYTES_MAX", 0) * 2 // 3)
    queue = queue_of(cluster, partitions=1, jobs=0, record_lock_duration_ms="1000")
    with Producer(
        cluster.bootstrap_servers, linger_ms=60_000, compression_type="zstd", max_request_size=1 << 25
    ) as out:
        for number in range(4):
            out.send(queue, b"%d%s" % (number, padding))
    with closing(worker(cluster, queue, max_poll_records=4, **BATCHES)) as consumer:
        next_job(consumer)
        work(consumer, 1.5 * LOCK_S)
        assert deliveries(consumer, 3) == {1: 1, 2: 1, 3: 1}


def test_renewing_several_expired_locks_fails_at_once(
    cluster: EmbeddedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    queue = queue_of(cluster, partitions=1, jobs=2, record_lock_duration_ms="1000")
    with closing(worker(cluster, queue)) as slow:
        assert len(slow.poll(20_000, max_records=2)) == 2
        time.sleep(LOCK_S)
        with closing(worker(cluster, queue)) as other:
            assert other.delivery_count(next_job(other)) >= 2
        with pytest.raises(KafkaError, match="INVALID_RECORD_STATE"):
            slow.renew()
    assert all(f"{queue}-0 at offset {offset} was not renewed" in caplog.text for offset in (0, 1))


def test_the_buffered_jobs_of_a_worker_that_hangs_go_to_another(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=1, jobs=3)
    with closing(worker(cluster, queue, max_poll_interval_ms=500, **BATCHES)) as hanging:
        next_job(hanging)
        with closing(worker(cluster, queue)) as other:
            assert deliveries(other, 3) == {0: 2, 1: 2, 2: 2}


def test_every_partition_gets_its_turn_although_each_job_is_committed(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=6, jobs=20)
    with closing(worker(cluster, queue)) as consumer:
        numbers = [number for _ in range(36) for number in deliveries(consumer, 1)]
    assert {number // 20 for number in numbers} == set(range(6))


def test_acknowledgements_count_where_renewal_is_disabled(
    cluster: EmbeddedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    queue = queue_of(cluster, partitions=1, jobs=3, record_lock_duration_ms="5000", renew_acknowledge_enable="false")
    with closing(worker(cluster, queue, **BATCHES)) as consumer:
        next_job(consumer)
        next_job(consumer)
        with pytest.raises(KafkaError, match="INVALID_RECORD_STATE"):
            consumer.renew()
        wait_until(lambda: "at offset 2 was not renewed" in caplog.text)
        assert deliveries(consumer, 1) == {2: 1}
    with closing(worker(cluster, queue)) as other:
        assert other.poll(500) == []


@pytest.mark.alone
def test_an_accepted_job_is_acknowledged_without_another_call(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=1, jobs=1, record_lock_duration_ms="1000")
    with closing(worker(cluster, queue)) as consumer:
        consumer.accept(next_job(consumer))
        time.sleep(1.5 * LOCK_S)
        consumer.commit()
        assert consumer.poll(300) == []


def test_a_slow_worker_leaves_the_jobs_that_it_cannot_start(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=3, jobs=3)
    with closing(worker(cluster, queue)) as slow:
        done = set()
        for _ in range(4):
            done.add(int(next_job(slow).value))
            time.sleep(0.02)
        slow.commit()
    with closing(worker(cluster, queue)) as other:
        assert deliveries(other, 5) == dict.fromkeys(set(range(9)) - done, 1)


def test_workers_that_stop_after_one_job_spend_no_attempt_of_the_others(cluster: EmbeddedCluster) -> None:
    queue, seen = queue_of(cluster, partitions=3, jobs=2, delivery_count_limit="2"), dict[int, int]()
    for _ in range(6):
        with closing(worker(cluster, queue)) as consumer:
            seen |= deliveries(consumer, 1)
    assert seen == dict.fromkeys(range(6), 1)


def test_a_new_worker_acquires_no_surplus_when_jobs_arrive_at_all_brokers(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=3, jobs=0)
    with closing(worker(cluster, queue)) as first, Producer(cluster.bootstrap_servers) as producer:
        wait_until(lambda: first.poll(0) or getattr(first.statistics().requests.get("SHARE_FETCH"), "count", 0) > 6)
        assert first.poll(0) == []
        for index in range(3):
            producer.send(queue, b"%d" % index, partition=index)
        producer.flush()
        seen = deliveries(first, 1)
    with closing(worker(cluster, queue)) as other:
        assert seen | deliveries(other, 2) == {0: 1, 1: 1, 2: 1}


def test_a_short_poll_that_an_earlier_fetch_satisfies_acquires_no_surplus(
    cluster: EmbeddedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla.client._consumer.share_reader.SHORT_POLL_S", 30.0)  # every poll is short
    queue = queue_of(cluster, partitions=1, jobs=0)
    with (
        closing(worker(cluster, queue, fetch_max_wait_ms=20_000)) as first,
        Producer(cluster.bootstrap_servers, linger_ms=60_000) as producer,
    ):
        wait_until(first.assignment)
        assert first.poll(200, max_records=1) == []  # its fetch stays in flight
        for number in range(2):
            producer.send(queue, b"%d" % number)
        (flushing := threading.Timer(0.1, producer.flush)).start()
        seen = deliveries(first, 1)
        flushing.join()
    with closing(worker(cluster, queue)) as other:
        assert seen | deliveries(other, 1) == {0: 1, 1: 1}


def test_batch_mode_fetches_in_bulk(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=3, jobs=2000)
    with closing(worker(cluster, queue, **BATCHES)) as consumer:
        assert sorted(int(job.value) for job in islice(consumer, 6000)) == list(range(6000))
        assert consumer.statistics().requests["SHARE_FETCH"].count < 100


@pytest.mark.parametrize("way_out", ["break", "raise", "with", "iteration"])
def test_closing_releases_the_last_poll(cluster: EmbeddedCluster, way_out: str) -> None:
    queue = queue_of(cluster, partitions=1, jobs=10)
    consumer = worker(cluster, queue)
    with suppress(ZeroDivisionError):
        try:
            for job in consumer if way_out == "iteration" else consumer.poll(20_000):
                if job.value == b"3":
                    if way_out == "raise":
                        raise ZeroDivisionError
                    break
            if way_out == "with":
                consumer.__exit__(None, None, None)
        finally:
            consumer.close()
    expected = range(3 if way_out == "iteration" else 0, 10)
    with closing(worker(cluster, queue)) as other:
        assert sorted(deliveries(other, len(expected))) == list(expected)
        assert other.poll(200) == []


def test_closing_sends_what_was_acknowledged(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=1, jobs=4)
    with closing(worker(cluster, queue)) as consumer:
        jobs = consumer.poll(20_000)
        consumer.accept(jobs[0])
        consumer.reject(jobs[2])
    with closing(worker(cluster, queue)) as other:
        assert deliveries(other, 2) == {1: 2, 3: 2}
        assert other.poll(200) == []
