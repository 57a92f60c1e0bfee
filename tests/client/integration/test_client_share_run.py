"""`ShareConsumer.run` and `acquire`: jobs are taken for free slots only, renewed, and acknowledged at once."""

from __future__ import annotations

import asyncio
import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from contextvars import ContextVar
from typing import Any

import anyio
import anyio.lowlevel
import pytest

import ottla
from ottla import client
from ottla.client import ConsumerRecord
from ottla.client._consumer import share_reader
from ottla.client._consumer.core.share_session import ShareSession
from ottla.client.sync import Producer, ShareConsumer
from ottla.errors import KafkaError
from ottla.testing.embedded_cluster import EmbeddedCluster
from tests.kit.jobs import SETTINGS, queue_of, worker
from tests.kit.waiting import wait_until

Job = ConsumerRecord[bytes, bytes]


@pytest.fixture(scope="module")
def cluster() -> Iterator[EmbeddedCluster]:
    with ottla.embedded(brokers=3, settings=SETTINGS, faults=True) as running:
        remaining(running, queue_of(running, partitions=3, jobs=1), 3)  # creates the internal topics
        yield running


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader that a busy host delays must not lose its turn, because its records would then be a surplus."""
    monkeypatch.setattr(share_reader, "OVERDUE_S", 60.0)


@contextmanager
def running(consumer: ShareConsumer[Any, Any], handler: Callable[[Job], object], **how: Any) -> Iterator[None]:
    with ThreadPoolExecutor(1) as thread:
        run = thread.submit(consumer.run, handler, **how)
        try:
            yield
        finally:
            consumer.request_stop()
            run.result(30)


def remaining(cluster: EmbeddedCluster, queue: str, count: int) -> dict[int, int]:
    """Take `count` jobs with a new member, and return their delivery counts by number."""
    found: dict[int, int] = {}
    with closing(worker(cluster, queue)) as other:
        while len(found) < count:
            jobs = other.poll(20_000)
            assert jobs
            found |= {int(job.value): other.delivery_count(job) for job in jobs}
    return found


def lag(cluster: EmbeddedCluster, queue: str) -> int:
    groups = cluster.admin.groups
    return sum(one.log_end_offset if one.lag is None else one.lag for one in groups.lag(groups.describe(queue)))


def requests(consumer: ShareConsumer[Any, Any], api: str) -> int:
    return getattr(consumer.statistics().requests.get(api), "count", 0)


@pytest.mark.anyio
@pytest.mark.alone
async def test_each_outcome_of_an_async_handler(cluster: EmbeddedCluster, caplog: pytest.LogCaptureFixture) -> None:
    queue, seen = queue_of(cluster, partitions=1, jobs=5), list[tuple[int, int]]()

    async def handle(job: ConsumerRecord[bytes, int]) -> None:
        seen.append(attempt := (job.value or 0, consumer.delivery_count(job)))
        if len(seen) == 8:
            consumer.request_stop()
        if attempt == (1, 1):
            raise ValueError("the database is down")
        if attempt == (2, 1):
            await anyio.sleep_forever()
        if attempt == (3, 1):
            consumer.reject(job)
        if attempt == (4, 1):
            raise asyncio.CancelledError

    servers = cluster.bootstrap_servers
    async with client.ShareConsumer[bytes, int](servers, value_deserializer=int, fetch_max_wait_ms=100) as consumer:
        await consumer.subscribe(queue)
        with anyio.fail_after(30):
            await consumer.run(handle, concurrency=2, timeout_ms=400)
    assert sorted(seen) == [(0, 1), (1, 1), (1, 2), (2, 1), (2, 2), (3, 1), (4, 1), (4, 2)]
    assert "the database is down" in caplog.text
    assert f"{queue}-0 at offset 2 has timed out (attempt 1)" in caplog.text
    wait_until(lambda: lag(cluster, queue) == 0)


@pytest.mark.anyio
async def test_cancellation_releases_the_running_jobs_and_no_other(cluster: EmbeddedCluster) -> None:
    queue, started = queue_of(cluster, partitions=3, jobs=3), set[int]()

    async def handle(job: Job) -> None:
        started.add(int(job.value))
        if len(started) == 4:
            scope.cancel()
        await anyio.sleep_forever()

    async with client.ShareConsumer[bytes, bytes](cluster.bootstrap_servers) as consumer:
        await consumer.subscribe(queue)
        with anyio.move_on_after(30) as scope:
            await consumer.run(handle, concurrency=4)
    assert remaining(cluster, queue, 9) == {number: 1 + (number in started) for number in range(9)}


def test_sigterm_finishes_the_running_jobs_and_costs_no_other_an_attempt(cluster: EmbeddedCluster) -> None:
    queue, done, both = queue_of(cluster, partitions=3, jobs=3), set[int](), threading.Barrier(2, timeout=30)

    def handle(job: Job) -> None:
        if both.wait() == 0:
            os.kill(os.getpid(), signal.SIGTERM)
        wait_until(lambda: signal.getsignal(signal.SIGTERM) is signal.SIG_DFL and consumer._core._stop.is_requested)
        done.add(int(job.value))

    with closing(worker(cluster, queue)) as consumer:
        consumer.run(handle, concurrency=2)
    assert len(done) == 2
    assert remaining(cluster, queue, 7) == dict.fromkeys(set(range(9)) - done, 1)


def test_a_job_that_arrives_while_stopping_runs_or_keeps_its_attempts(cluster: EmbeddedCluster) -> None:
    queue, done = queue_of(cluster, partitions=3, jobs=0), set[int]()
    with (
        Producer(cluster.bootstrap_servers, linger_ms=0) as producer,
        closing(worker(cluster, queue, fetch_max_wait_ms=400)) as consumer,
        running(consumer, lambda job: done.add(int(job.value)), concurrency=3),
    ):
        wait_until(lambda: requests(consumer, "SHARE_FETCH") >= 3)
        consumer.request_stop()
        for number in range(6):
            producer.send(queue, b"%d" % number, partition=number % 3)
        producer.flush()
    assert remaining(cluster, queue, 6 - len(done)) == dict.fromkeys(set(range(6)) - done, 1)


@pytest.mark.alone
def test_a_job_outlasts_its_lock_while_its_handler_blocks_the_event_loop(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=1, jobs=1, record_lock_duration_ms="1000")

    async def main() -> None:
        async def handle(job: Job) -> None:
            time.sleep(1.4)  # noqa: ASYNC251
            consumer.request_stop()

        async with client.ShareConsumer[bytes, bytes](cluster.bootstrap_servers) as consumer:
            await consumer.subscribe(queue)
            await consumer.run(handle, concurrency=1)
            await consumer.commit()

    anyio.run(main)
    wait_until(lambda: lag(cluster, queue) == 0)


def test_one_request_for_each_job(cluster: EmbeddedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(share_reader, "ACKNOWLEDGE_S", 5.0)
    queue = queue_of(cluster, partitions=1, jobs=30)
    with closing(worker(cluster, queue, fetch_max_wait_ms=20_000)) as consumer:
        consumer.run(lambda job: job.value == b"29" and consumer.request_stop(), concurrency=1)
        assert 30 <= requests(consumer, "SHARE_FETCH") < 45
        assert requests(consumer, "SHARE_ACKNOWLEDGE") == 1


def test_a_waiting_fetch_holds_back_neither_an_acknowledgement_nor_closing(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=1, jobs=2)
    with ThreadPoolExecutor(1) as thread, closing(worker(cluster, queue, fetch_max_wait_ms=600_000)) as consumer:
        jobs = consumer.acquire(2, timeout_ms=20_000)
        waiting = thread.submit(consumer.acquire, timeout_ms=600_000)
        wait_until(lambda: any(leader.requested for leader in consumer._core._reader._leaders.values()))
        consumer.accept(jobs[1])
        wait_until(lambda: lag(cluster, queue) == 1)
    assert isinstance(waiting.exception(), client.ClosedClient)
    assert remaining(cluster, queue, 1) == {0: 2}


def test_at_apache_kafka_a_short_fetch_ends_before_the_next_request(
    cluster: EmbeddedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(share_reader, "OTTLA_APIS", (-1,))
    queue, overlaps, build = queue_of(cluster, partitions=1, jobs=1), list[bool](), ShareSession.acknowledge_request

    def note(session: ShareSession, now_s: float, *, may_close: bool) -> object:
        overlaps.append(session.in_fetch is not None)
        return build(session, now_s, may_close=may_close)

    monkeypatch.setattr(ShareSession, "acknowledge_request", note)
    with ThreadPoolExecutor(1) as thread, closing(worker(cluster, queue, fetch_max_wait_ms=600_000)) as consumer:
        jobs = consumer.acquire(timeout_ms=20_000)
        thread.submit(consumer.acquire, timeout_ms=600_000)
        wait_until(lambda: any(leader.requested for leader in consumer._core._reader._leaders.values()))
        consumer.renew(*jobs)
        assert overlaps == [False]


def test_a_handler_that_hangs_is_reported_and_its_partitions_go_to_others(
    cluster: EmbeddedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    queue, started, end = queue_of(cluster, partitions=2, jobs=2), list[int](), threading.Event()

    def hang(job: Job) -> None:
        started.append(int(job.value))
        end.wait()

    with closing(worker(cluster, queue)) as consumer, running(consumer, hang, concurrency=1, timeout_ms=50):
        wait_until(lambda: "leaving share group" in caplog.text)
        assert remaining(cluster, queue, 4) == {number: 1 + (number in started) for number in range(4)}
    end.set()
    assert len(started) == 1
    assert "still runs after its timeout; 1 of 1 slots" in caplog.text


def test_a_run_ends_if_all_its_handlers_hang_for_good(cluster: EmbeddedCluster) -> None:
    queue, end = queue_of(cluster, partitions=1, jobs=1), threading.Event()
    with closing(worker(cluster, queue, max_poll_interval_ms=100)) as consumer, pytest.raises(TimeoutError):
        consumer.run(lambda _: end.wait(), concurrency=1)
    end.set()


def test_an_iterating_worker_that_hangs_leaves_and_rejoins(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=2, jobs=2)
    with closing(worker(cluster, queue, max_poll_interval_ms=1500)) as hanging:
        held = int(next(iter(hanging)).value)
        wait_until(lambda: not cluster.admin.groups.describe(queue).members)
        assert remaining(cluster, queue, 4) == {number: 1 + (number == held) for number in range(4)}
        assert hanging.poll(20_000)


def test_the_time_in_a_call_is_not_idle_time(cluster: EmbeddedCluster) -> None:
    """The check for a hanging application runs after a call is woken, and before the call's thread does."""
    queue = queue_of(cluster, partitions=1, jobs=0)
    with ThreadPoolExecutor(1) as thread, closing(worker(cluster, queue)) as consumer:
        reader = consumer._core._reader
        thread.submit(consumer.poll, 600_000)
        wait_until(lambda: reader._calls)
        with reader._thread.lock:
            reader._active_s -= 3600  # the previous check was long ago
            reader.wake_all()
            reader._on_upkeep(time.monotonic())
            assert not reader._member.is_stalled


def test_iterating_workers_share_one_batch(cluster: EmbeddedCluster) -> None:
    queue, everyone = queue_of(cluster, partitions=1, jobs=40), threading.Barrier(4, timeout=30)

    def work(consumer: ShareConsumer[bytes, bytes]) -> list[int]:
        """Hold each job until all workers have one."""
        jobs = zip(range(10), consumer, strict=False)
        return [int(job.value) for _, job in jobs if everyone.wait() >= 0]

    with ThreadPoolExecutor(4) as threads, ExitStack() as stack:
        done = threads.map(work, [stack.enter_context(closing(worker(cluster, queue))) for _ in range(4)])
        assert Counter(number for numbers in done for number in numbers) == Counter(range(40))


def test_a_new_subscription_returns_no_job_of_the_old_one(cluster: EmbeddedCluster) -> None:
    old, new = queue_of(cluster, partitions=1, jobs=3), queue_of(cluster, partitions=1, jobs=1)
    with closing(worker(cluster, old, group_id=old, share_acquire_mode="batch_optimized")) as consumer:
        consumer.poll(20_000, max_records=1)
        consumer.subscribe(new)
        assert [job.topic for job in consumer.poll(20_000)] == [new]


@pytest.mark.parametrize("error", [None, "REQUEST_TIMED_OUT"])
def test_a_lost_acknowledgement_is_sent_again_and_other_jobs_keep_their_locks(
    cluster: EmbeddedCluster, error: str | None
) -> None:
    queue = queue_of(cluster, partitions=1, jobs=2)
    with closing(worker(cluster, queue)) as consumer:
        jobs = consumer.acquire(2, timeout_ms=20_000)
        faults = cluster.brokers[1].faults
        fault = faults.fail("ShareAcknowledge", error) if error else faults.drop("ShareAcknowledge")
        for job in reversed(jobs):
            consumer.accept(job)
            consumer.commit()
    assert fault.left == 0
    wait_until(lambda: lag(cluster, queue) == 0)


def test_an_expired_lock_does_not_fail_the_acknowledgement_of_another_job(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=1, jobs=2)
    with closing(worker(cluster, queue)) as consumer:
        jobs = consumer.acquire(2, timeout_ms=20_000)
        first = consumer._core._returned[id(jobs[0])][1]
        consumer.release(jobs[0])
        consumer.commit()
        first.outcome, first.is_ended = None, False  # as if the broker had let the lock expire
        first.session.held[first.place, 0], consumer._core._returned[id(jobs[0])] = first, (jobs[0], first)
        consumer.accept(*jobs)
        with pytest.raises(KafkaError, match=r"offset 0: .* INVALID_RECORD_STATE"):
            consumer.commit()
    assert remaining(cluster, queue, 1) == {0: 2}


def test_a_held_record_is_released_after_its_time(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=1, jobs=1)
    with closing(worker(cluster, queue)) as consumer:
        (first,) = consumer.acquire(timeout_ms=20_000, hold_ms=1)
        (second,) = consumer.acquire(timeout_ms=20_000)
        consumer.release(first)  # must not release the second delivery
        consumer.accept(second)
        consumer.commit()
    wait_until(lambda: lag(cluster, queue) == 0)


def test_a_job_that_cannot_be_decoded_does_not_end_the_run(cluster: EmbeddedCluster) -> None:
    queue, done = queue_of(cluster, partitions=1, jobs=2, delivery_count_limit="2"), list[Any]()
    with (
        closing(worker(cluster, queue, value_deserializer=lambda data: 1 // int(data))) as consumer,
        running(consumer, lambda job: done.append(job.value), concurrency=1),
    ):
        wait_until(lambda: done and lag(cluster, queue) == 0)
    assert done == [1]


def test_a_handler_of_the_wrong_kind_accepts_no_job(cluster: EmbeddedCluster) -> None:
    queue = queue_of(cluster, partitions=1, jobs=1)
    with closing(worker(cluster, queue)) as consumer, pytest.raises(TypeError, match="never await"):
        consumer.run(lambda _: anyio.lowlevel.checkpoint(), concurrency=1)
    assert remaining(cluster, queue, 1) == {0: 2}


def test_a_blocking_handler_has_the_callers_context_and_may_run_an_event_loop(cluster: EmbeddedCluster) -> None:
    queue, seen, tenant = queue_of(cluster, partitions=1, jobs=1), list[str](), ContextVar("tenant", default="")

    def handle(job: Job) -> None:
        consumer.request_stop()
        anyio.run(anyio.sleep, 0, backend="trio")
        seen.append(tenant.get())

    tenant.set("ada")
    with closing(worker(cluster, queue)) as consumer:
        consumer.run(handle, concurrency=1)
    assert seen == ["ada"]


def test_mistakes_are_named(cluster: EmbeddedCluster) -> None:
    settings = {"bootstrap.servers": cluster.bootstrap_servers, "max.poll.interval.ms": "1000"}
    with ShareConsumer({**settings, "share.acquire.mode": "batch_optimized"}) as consumer:
        with pytest.raises(ValueError, match="share_acquire_mode"):
            consumer.run(print)
        with pytest.raises(ValueError, match="group_id"):
            consumer.subscribe(["a", "b"])
    with ShareConsumer(settings) as consumer:
        with pytest.raises(RuntimeError, match="subscribe"):
            consumer.run(print)
        with pytest.raises(ValueError, match="timeout_ms=0"):
            consumer.run(print, timeout_ms=0)


@pytest.mark.soak
def test_a_run_survives_restarts_and_leader_changes(cluster: EmbeddedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    queue, done = "restarts", Counter[int]()
    cluster.admin.topics.create([client.NewTopic(name=queue, partitions=3, replication_factor=3)])
    cluster.admin.configs.alter(client.ResourceType.GROUP, queue, {"share.auto.offset.reset": "earliest"})

    def handle(job: Job) -> None:
        time.sleep(0.05)
        done[int(job.value)] += 1

    with (
        Producer(cluster.bootstrap_servers) as producer,
        closing(worker(cluster, queue)) as consumer,
        running(consumer, handle, concurrency=4),
    ):
        for node_id in (1, 2, 3):
            for number in range(60 * (node_id - 1), 60 * node_id):
                producer.send(queue, b"%d" % number, partition=number % 3)
            wait_until(lambda: len(done) > 60 * node_id - 50)  # noqa: B023
            cluster.brokers[node_id].stop()
            cluster.brokers[node_id].start()
        wait_until(lambda: len(done) == 180)
        wait_until(lambda: lag(cluster, queue) == 0)
    assert done.total() <= 180 + 3 * 12
