"""With `linger_ms=0`, `send` writes to an idle connection itself. Nothing else about a producer may differ."""

from __future__ import annotations

import random
import signal
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

import ottla
from ottla.client import sync
from ottla.client._network.thread import client_thread
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.waiting import wait_until


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with ottla.embedded(faults=True) as running:
        yield running


@pytest.fixture
def topic(broker: EmbeddedBroker) -> str:
    broker.faults.clear()
    return broker.create_topic(partitions=2, configs={"max.message.bytes": "1000"})


def lent(producer: sync.Producer[Any, Any], topic: str) -> Any:
    """Write a first record, and return the connection once the client thread has lent it to `send`."""
    producer.send_and_wait(topic, b"first", partition=0)
    with client_thread().lock:
        (loan,) = producer._core._sender._loans.values()
        return loan.connection


@pytest.mark.parametrize("settings", [{}, {"acks": 1}, {"compression_type": "zstd"}])
def test_a_record_is_sent_while_the_client_thread_cannot_run(broker: EmbeddedBroker, topic: str, settings: Any) -> None:
    with sync.Producer(broker.bootstrap_servers, linger_ms=0, **settings) as producer:
        lent(producer, topic)
        for offset in (1, 2):
            with client_thread().lock:
                seen = broker.faults.delay("Produce", seconds=0)
                delivery = producer.send(topic, b"next", partition=0)
                wait_until(lambda seen=seen: not seen.left)
            assert delivery.wait().offset == offset
        assert producer.statistics().requests["PRODUCE"].count == 3
    broker.assert_records(topic, ["first", "next", "next"], timeout_s=60)


def test_send_and_wait_lingers_only_if_linger_ms_is_set(
    broker: EmbeddedBroker, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla.client._producer.producer.LINGER_MS", 100_000)
    with sync.Producer(broker.bootstrap_servers) as producer:
        began_s, lingering = time.monotonic(), producer.send(topic, b"other", partition=1)
        for _ in range(3):
            producer.send_and_wait(topic, b"awaited", partition=0)
        assert time.monotonic() - began_s < 50
        assert not lingering.is_done
        assert producer._core._sender._loans
    with sync.Producer(broker.bootstrap_servers, linger_ms=100) as producer:
        began_s = time.monotonic()
        for _ in range(2):
            producer.send_and_wait(topic, b"awaited")
        assert time.monotonic() - began_s > 0.19


def test_errors_and_lost_responses_are_handled_as_usual(broker: EmbeddedBroker, topic: str) -> None:
    with sync.Producer(broker.bootstrap_servers, linger_ms=0, retry_backoff_ms=1) as producer:
        lent(producer, topic)
        broker.faults.fail("Produce", "NOT_ENOUGH_REPLICAS")
        producer.send_and_wait(topic, b"a", partition=0)
        lent(producer, topic)
        broker.faults.drop("Produce", is_carried_out=True)
        producer.send_and_wait(topic, b"b", partition=0)
        lent(producer, topic)
        with pytest.raises(KafkaError, match=r"max\.message\.bytes"):
            producer.send_and_wait(topic, bytes(2_000), partition=0)
        broker.faults.fail("Produce", "INVALID_RECORD")
        producer.send(topic, b"refused", partition=0)
        with pytest.raises(KafkaError) as caught:
            producer.flush()
        assert caught.value.code is ErrorCode.INVALID_RECORD
        producer.send_and_wait(topic, b"c", partition=0)
    broker.assert_records(topic, ["first", "a", "first", "b", "first", "c"], timeout_s=60)


def test_a_request_without_a_response_times_out(broker: EmbeddedBroker, topic: str) -> None:
    with sync.Producer(broker.bootstrap_servers, linger_ms=0, retries=0) as producer:
        connection = lent(producer, topic)
        with client_thread().lock:
            connection._borrower.timeout_ms = 100
        broker.faults.delay("Produce", seconds=600)
        with pytest.raises(KafkaError, match="PRODUCE timed out after 100 ms"):
            producer.send_and_wait(topic, b"late")


def test_closing_abandons_a_request_that_send_wrote(broker: EmbeddedBroker, topic: str) -> None:
    with suppress(KeyboardInterrupt), sync.Producer(broker.bootstrap_servers, linger_ms=0) as producer:
        lent(producer, topic)
        broker.faults.delay("Produce", seconds=600)
        delivery = producer.send(topic, b"late")
        raise KeyboardInterrupt
    assert "closed" in str(delivery.error)


def test_a_full_socket_loses_no_record(broker: EmbeddedBroker, topic: str) -> None:
    with sync.Producer(broker.bootstrap_servers, linger_ms=0, retry_backoff_ms=1) as producer:
        connection = lent(producer, topic)
        with client_thread().lock:
            connection._transport.get_extra_info("socket").shutdown(socket.SHUT_WR)
            delivery = producer.send(topic, b"again", partition=0)
        assert delivery.wait().offset == 1


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited", "ignore::pytest.PytestUnraisableExceptionWarning")
def test_threads_faults_and_interrupts_neither_lose_nor_repeat_nor_reorder(broker: EmbeddedBroker, topic: str) -> None:
    count, is_armed = 300, False

    def interrupt(*_: object) -> None:
        nonlocal is_armed
        if is_armed:
            is_armed = False
            raise KeyboardInterrupt

    def write(name: bytes) -> None:
        chance = random.Random(name)
        for i in range(count):
            if chance.random() < 0.01:
                broker.faults.drop("Produce", is_carried_out=chance.random() < 0.5)
            delivery = producer.send(topic, b"%d" % i, key=name)
            if chance.random() < 0.7:
                delivery.wait()

    before, done = signal.signal(signal.SIGVTALRM, interrupt), []
    with sync.Producer(broker.bootstrap_servers, linger_ms=0, retry_backoff_ms=0) as producer:
        lent(producer, topic)
        threads = [threading.Thread(target=write, args=(name,)) for name in (b"ann", b"ben")]
        for thread in threads:
            thread.start()
        signal.setitimer(signal.ITIMER_VIRTUAL, 0.001, 0.001)
        try:
            for i in range(count):
                with suppress(KeyboardInterrupt):
                    is_armed = True
                    producer.send_and_wait(topic, b"%d" % i, key=b"main")
                    is_armed = False
                    done.append(i)
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
            signal.signal(signal.SIGVTALRM, before)
        for thread in threads:
            thread.join()
    records = broker.records(topic)
    found = {key: [int(r.value or b"") for r in records if r.key == key] for key in (b"ann", b"ben", b"main")}
    assert found[b"ann"] == found[b"ben"] == list(range(count))
    assert found[b"main"] == sorted({*found[b"main"], *done})
