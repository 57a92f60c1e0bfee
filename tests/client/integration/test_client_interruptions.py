"""Cancelled waits, Ctrl-C, signal handlers and the end of the interpreter neither hide an error nor hang."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress

import anyio
import pytest

import ottla
from ottla.client import Producer, ProducerRecord, TopicPartition, sync
from ottla.client._network.thread import client_thread, in_daemon_thread, submit
from ottla.errors import KafkaError
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.waiting import wait_until

NEVER_MS = 100_000


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with ottla.embedded(faults=True) as running:
        yield running


@pytest.fixture
def topic(broker: EmbeddedBroker) -> str:
    broker.faults.clear()
    return broker.create_topic(configs={"max.message.bytes": "1000"})


@pytest.mark.parametrize("then", ["flush", "send", "wait"])
@pytest.mark.parametrize("kind", ["one", "many", "unstarted"])
def test_the_error_of_a_cancelled_wait_is_raised_once(broker: EmbeddedBroker, topic: str, kind: str, then: str) -> None:
    async def main() -> None:
        async with Producer(broker.bootstrap_servers, linger_ms=NEVER_MS) as producer:
            large = bytes(2_000)
            sending = producer.send_many([large, b"x"], topic=topic) if kind == "many" else producer.send(topic, large)
            sent = await sending
            task = asyncio.create_task(sent.wait())
            if kind != "unstarted":
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.wait([task])
            await producer._sender.flush()
            await asyncio.sleep(0.002)  # `send` checks for unreported delivery errors only once per millisecond
            with pytest.raises(KafkaError, match=r"max\.message\.bytes"):
                await {"flush": producer.flush, "send": lambda: producer.send(topic, b"x"), "wait": sent.wait}[then]()

    asyncio.run(main())


def test_an_abort_leaves_no_error_of_a_cancelled_wait(broker: EmbeddedBroker, topic: str) -> None:
    async def main() -> None:
        async with Producer(broker.bootstrap_servers, transactional_id=topic, linger_ms=NEVER_MS) as producer:
            with anyio.CancelScope() as scope:
                async with producer.transaction():
                    delivery = await producer.send(topic, b"aborted")
                    scope.cancel()
                    await delivery
            async with producer.transaction():
                await producer.send(topic, b"kept")

    anyio.run(main, backend="trio")
    broker.assert_records(topic, ["kept"], read_committed=True, timeout_s=60)


@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_an_abort_ends_a_commit_that_waits_for_its_records(broker: EmbeddedBroker, topic: str) -> None:
    """An exit may abort while a daemon thread commits. The commit must not succeed without the dropped records."""
    async with Producer(broker.bootstrap_servers, transactional_id=topic) as producer:
        await producer.begin_transaction()
        await producer.send_and_wait(topic, b"x")
        broker.faults.delay("Produce", seconds=0.5, topic=topic)
        await producer.send(topic, b"y")
        await anyio.to_thread.run_sync(wait_until, lambda: not broker.faults.waiting)
        await producer.send(topic, b"z")  # waits for the batch in flight
        broker.faults.fail("EndTxn", "CONCURRENT_TRANSACTIONS")  # a commit would overtake the abort

        async def commit() -> None:
            with pytest.raises(KafkaError, match="no transaction is open"):
                await producer.commit_transaction()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(commit)
            await anyio.wait_all_tasks_blocked()
            await producer.abort_transaction()
    assert broker.records(topic, read_committed=True) == []


def test_a_block_that_fails_logs_its_lost_records(
    broker: EmbeddedBroker, topic: str, caplog: pytest.LogCaptureFixture
) -> None:
    with suppress(KeyboardInterrupt), sync.Producer(broker.bootstrap_servers) as producer:
        producer.send(topic, bytes(2_000))
        raise KeyboardInterrupt
    assert "1 records may not be written" in caplog.text


@pytest.mark.parametrize("is_many", [False, True])
def test_ctrl_c_in_a_send_does_not_leave_the_sender_asleep(broker: EmbeddedBroker, topic: str, is_many: bool) -> None:
    with sync.Producer(broker.bootstrap_servers) as producer:
        producer.send_and_wait(topic, b"a")
        producer.flush()
        sender = producer._core._sender

        def interrupt() -> None:
            if not client_thread().is_current:
                del sender.wake
                raise KeyboardInterrupt

        sender.wake = interrupt
        with pytest.raises(KeyboardInterrupt):
            producer.send_many([b"b"], topic=topic) if is_many else producer.send(topic, b"b")
        delivery = producer.send(topic, b"c")
        wait_until(lambda: delivery.is_done)


def test_closing_with_an_open_transaction_warns(
    broker: EmbeddedBroker, topic: str, caplog: pytest.LogCaptureFixture
) -> None:
    with sync.Producer(broker.bootstrap_servers, transactional_id=topic) as producer:
        producer.begin_transaction()
        producer.send(topic, b"x")
    assert "commit_transaction()" in caplog.text
    assert broker.records(topic, read_committed=True) == []


def test_a_close_that_is_interrupted_still_counts_its_records(
    broker: EmbeddedBroker, topic: str, caplog: pytest.LogCaptureFixture
) -> None:
    broker.faults.drop("Produce", times=10_000, topic=topic)
    before = signal.signal(signal.SIGALRM, signal.default_int_handler)
    try:
        with suppress(KeyboardInterrupt), sync.Producer(broker.bootstrap_servers) as producer:
            producer.send_many([b"a", b"b"], topic=topic)
            signal.setitimer(signal.ITIMER_REAL, 0.3)  # the second Ctrl-C, during the one second that `close` waits
            raise KeyboardInterrupt
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
    wait_until(lambda: "2 records may not be written" in caplog.text, timeout_s=20)


def test_a_signal_handler_that_would_deadlock_raises(broker: EmbeddedBroker, topic: str) -> None:
    with sync.Producer(broker.bootstrap_servers, linger_ms=NEVER_MS) as producer:
        for wait in (producer.send(topic, b"a").wait, producer.flush):
            # Hold the lock, as `poll` would when a signal handler interrupts it.
            with client_thread().lock, pytest.raises(RuntimeError, match="signal handler"):
                wait()
    broker.assert_records(topic, "a", timeout_s=60)


GENERATOR = """
import sys
import time
from ottla.client.sync import Consumer, Producer
def steps(servers, topic):
    with Producer(servers, linger_ms=100_000) as producer, Consumer(servers):
        yield producer.send(topic, b"x")
unfinished = steps(*sys.argv[1:])
next(unfinished)
"""


def test_the_interpreter_ends_while_a_generator_holds_clients(broker: EmbeddedBroker, topic: str) -> None:
    command = [sys.executable, "-c", GENERATOR, broker.bootstrap_servers, topic]
    ended = subprocess.run(command, timeout=90, check=True, capture_output=True, text=True)
    assert ended.stderr == ""
    broker.assert_records(topic, "x", timeout_s=0)


def test_negative_timestamps_are_rejected(broker: EmbeddedBroker, topic: str) -> None:
    with sync.Producer(broker.bootstrap_servers) as producer:
        producer.send(topic, b"a")
        for send in (
            lambda: producer.send(topic, b"x", timestamp_ms=-5),
            lambda: asyncio.run(producer._core.send(topic, b"x", timestamp_ms=-5)),
            lambda: producer.send_many([ProducerRecord(b"x", timestamp_ms=-5)], topic=topic),
        ):
            with pytest.raises(ValueError, match="timestamp_ms=-5"):
                send()
    broker.assert_records(topic, "a", timeout_s=60)


def test_a_commit_with_a_stale_member_epoch_is_sent_again_with_the_new_one(
    broker: EmbeddedBroker, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with sync.Consumer(broker.bootstrap_servers, group_id=topic, enable_auto_commit=False) as consumer:
        consumer.subscribe(topic)
        wait_until(lambda: consumer.poll(0) or consumer.assignment())
        reader = consumer._core._reader
        epoch, *member = consumer.identity()

        async def catch_up(_: int) -> None:
            monkeypatch.undo()

        monkeypatch.setattr(reader, "identity", lambda: (epoch - 1, *member))
        monkeypatch.setattr(reader._member, "catch_up", catch_up)
        fault = broker.faults.fail("OffsetCommit", "STALE_MEMBER_EPOCH")
        consumer.commit({(at := TopicPartition(topic, 0)): 7})
        assert (fault.left, consumer.committed([at])[at].offset) == (0, 7)


def test_an_interrupt_never_leaves_the_client_thread_locked() -> None:
    """A plain RLock stays acquired on Python 3.14.8: https://github.com/python/cpython/issues/148874."""
    lock, before = client_thread().lock, signal.signal(signal.SIGALRM, signal.default_int_handler)
    try:
        for _ in range(100):
            with suppress(KeyboardInterrupt):
                signal.setitimer(signal.ITIMER_REAL, 0.0005)
                while True:
                    with lock:
                        pass
            if lock._is_owned():
                lock.release()
                pytest.fail("the lock is still held")
    finally:
        signal.signal(signal.SIGALRM, before)


def test_a_helper_that_shares_the_event_loop_wakes_the_client_thread() -> None:
    """Under gevent, a helper thread is a greenlet, so asyncio sees the client thread's loop as its running loop."""

    def look_up() -> str:
        asyncio._set_running_loop(client_thread().loop)
        time.sleep(0.05)  # the client thread goes to sleep
        return "address"

    assert submit(in_daemon_thread, look_up).result(5) == "address"
