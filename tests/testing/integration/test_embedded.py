"""A broker inside a program: `ottla.embedded`."""

from __future__ import annotations

import gc
import multiprocessing
import os
import signal
import socket
import threading
import time
from pathlib import Path
from typing import Any

import anyio
import anyio.lowlevel
import pytest
import trio

import ottla
from ottla.broker.transactions.runtime import TransactionCoordinator
from ottla.client.sync import Consumer, Producer
from ottla.errors import ErrorCode, KafkaError
from ottla.testing import memory
from ottla.testing.embedded import BrokerFailed, EmbeddedBroker
from ottla.testing.fork import ForkedBroker


def produce(broker: EmbeddedBroker, topic: str, *values: bytes) -> None:
    with Producer(broker.bootstrap_servers) as producer:
        assert producer.send_many(values, topic=topic).wait() == len(values)


def test_the_data_is_gone_with_the_broker() -> None:
    with ottla.embedded() as broker:
        produce(broker, "letters", b"a")
        broker.assert_records("letters", ["a"])
        assert broker.data_dir.exists()
    assert not broker.data_dir.exists()


def test_a_directory_keeps_its_data(tmp_path: Path) -> None:
    with ottla.embedded(tmp_path / "data") as broker:
        produce(broker, "letters", b"a")
    with ottla.embedded(str(tmp_path / "data")) as broker:
        broker.assert_records("letters", ["a"])


def test_concurrent_brokers_are_independent() -> None:
    with ottla.embedded() as one, ottla.embedded() as other:
        produce(one, "letters", b"a")
        assert [topic.name for topic in one.admin.topics.list_topics()] == ["letters"]
        assert other.admin.topics.list_topics() == []


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_async_with(backend: str) -> None:
    async def main() -> str:
        async with ottla.embedded() as broker:
            return broker.create_topic("letters")

    assert anyio.run(main, backend=backend) == "letters"


def test_cancellation_during_startup_leaks_nothing() -> None:
    started = []

    async def main() -> None:
        with anyio.CancelScope() as scope:
            scope.cancel()
            async with ottla.embedded() as broker:
                started.append(broker)
                await anyio.lowlevel.checkpoint()
                pytest.fail("it was cancelled")

    anyio.run(main)
    assert not any(broker.data_dir.exists() for broker in started)


def test_an_automatically_chosen_port_is_released() -> None:
    with ottla.embedded() as broker:
        port = broker.port
    with ottla.embedded(port=port) as broker:
        assert broker.port == port


# Forked children


def in_child(broker: EmbeddedBroker, topic: str, results: multiprocessing.SimpleQueue[object]) -> None:
    is_collected = any(each is broker for each in gc.get_objects())  # frozen objects are not listed
    assert not is_collected, "the child must not collect its parent's objects"
    gc.collect()
    try:
        broker.clock.advance(seconds=1)
    except ForkedBroker as error:
        results.put(str(error))
    with broker:  # exiting this block in a forked child does not stop the broker
        produce(broker, topic, b"from the child")
    results.put(broker.data_dir.exists())


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_a_forked_child_may_connect_but_not_control_the_broker() -> None:
    fork = multiprocessing.get_context("fork")
    results = fork.SimpleQueue()
    with ottla.embedded() as broker:
        child = fork.Process(target=in_child, args=(broker, "letters", results), daemon=True)
        child.start()
        child.join(60)
        assert child.exitcode == 0
        assert "runs in the parent process" in results.get()
        assert results.get() is True
        broker.assert_records("letters", ["from the child"])


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_a_forked_child_keeps_neither_port_nor_directory(tmp_path: Path) -> None:
    with ottla.embedded(tmp_path / "data") as broker:
        with socket.create_connection(("127.0.0.1", broker.port)) as client:
            deadline_s = time.monotonic() + 30
            while not broker.server.connections and time.monotonic() < deadline_s:
                time.sleep(0.001)
            child = os.fork()
            if not child:
                os.kill(os.getpid(), signal.SIGSTOP)
                os._exit(0)
            try:
                os.waitpid(child, os.WUNTRACED)  # the child has run its fork handlers
                broker.stop()
                client.settimeout(30)
                assert client.recv(1) == b"", "the broker has closed the connection"
                broker.start()
            finally:
                os.kill(child, signal.SIGKILL)
                os.waitpid(child, 0)


# Shutdown


def test_a_killed_broker_restarts_with_its_data() -> None:
    with ottla.embedded() as broker, Producer(broker.bootstrap_servers) as producer:
        port = broker.port
        producer.send_and_wait("letters", b"a")
        broker.kill()
        broker.start()
        assert broker.port == port
        producer.send_and_wait("letters", b"b")
        broker.assert_records("letters", ["a", "b"])


def test_a_frozen_broker_keeps_its_clients_waiting() -> None:
    with ottla.embedded() as broker, Producer(broker.bootstrap_servers) as producer:
        producer.send_and_wait("letters", b"a")
        broker.freeze()
        delivery = producer.send("letters", b"b")
        time.sleep(0.2)
        assert delivery.place() is None
        broker.thaw()
        assert delivery.wait().offset == 1


# Data in memory


def test_shared_memory_left_by_a_killed_process_is_removed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "SHARED_MEMORY", tmp_path)
    with ottla.embedded() as broker:
        assert broker.data_dir.parent == tmp_path
        orphan = tmp_path / f"{memory.PREFIX}1"
        orphan.mkdir()
        (orphan / "00000000000000000000.log").write_bytes(b"records")
        for path in (orphan, broker.data_dir):
            os.utime(path, (0, 0))
        assert memory.new_directory().parent == tmp_path
        assert not orphan.exists()
        assert broker.data_dir.exists(), "one that is in use stays"


def test_a_small_shared_memory_is_not_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "FREE_BYTES_MIN", 1 << 62)
    monkeypatch.setattr(memory.tempfile, "tempdir", str(tmp_path))
    assert memory.new_directory().parent == tmp_path


# Time


def test_advancing_time_expires_sessions() -> None:
    with ottla.embedded() as broker, Consumer(broker.bootstrap_servers, group_id="g") as consumer:
        topic = broker.create_topic()
        consumer.subscribe(topic)
        consumer.poll(0)
        broker.assert_group("g", state="Stable", members=1)
        joined = broker.admin.groups.describe("g").epoch
        broker.clock.advance(seconds=46)
        group = broker.admin.groups.describe("g")
        assert joined is not None
        assert group.epoch is not None
        assert group.epoch > joined, "the member was removed; it may be back"
        assert broker.clock.ahead_ms == 46_000


def test_advancing_time_expires_transactions() -> None:
    with ottla.embedded() as broker:
        topic = broker.create_topic()
        with Producer(broker.bootstrap_servers, transactional_id="t", transaction_timeout_ms=60_000) as producer:
            transaction = producer.transaction()
            transaction.__enter__()
            producer.send_and_wait(topic, b"late")
            broker.clock.advance(seconds=61)
            (listed,) = broker.admin.transactions.list_transactions()
            assert listed.state in ("PrepareAbort", "CompleteAbort")
            with pytest.raises(KafkaError) as caught:
                transaction.__exit__(None, None, None)
        assert caught.value.code in (ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.PRODUCER_FENCED)
        broker.assert_records(topic, [], read_committed=True)


def test_records_include_a_commit_whose_markers_are_late(monkeypatch: pytest.MonkeyPatch) -> None:
    begin = TransactionCoordinator._begin_completion

    def begin_late(*arguments: Any) -> None:
        run_soon = trio.lowlevel.current_trio_token().run_sync_soon
        threading.Timer(0.3, run_soon, (begin, *arguments)).start()

    monkeypatch.setattr(TransactionCoordinator, "_begin_completion", begin_late)
    with ottla.embedded() as broker:
        topic = broker.create_topic()
        with Producer(broker.bootstrap_servers, transactional_id="writer") as producer, producer.transaction():
            producer.send(topic, b"committed")
        assert [record.value for record in broker.records(topic, read_committed=True)] == [b"committed"]


def test_advancing_time_triggers_retention() -> None:
    with ottla.embedded() as broker:
        topic = broker.create_topic(configs={"retention.ms": "1000"})
        produce(broker, topic, b"old")
        broker.clock.advance(seconds=2)
        assert broker.records(topic) == []


@pytest.mark.parametrize("brokers", [1, 3])
def test_a_record_gets_the_full_retention_after_the_clock_has_advanced(brokers: int) -> None:
    with ottla.embedded(brokers=brokers) as broker:
        topic = broker.create_topic(configs={"retention.ms": "3600000", "message.timestamp.before.max.ms": "60000"})
        broker.clock.advance(minutes=50)
        produce(broker, topic, b"new")
        broker.clock.advance(minutes=59)
        broker.assert_records(topic, ["new"])
        broker.clock.advance(minutes=2)
        broker.assert_records(topic, [])


def test_a_record_that_waits_in_the_producer_gets_the_time_at_which_it_was_sent() -> None:
    with ottla.embedded() as broker:
        with Producer(broker.bootstrap_servers, linger_ms=60_000) as producer:
            for _ in range(3):
                producer.send("times", b"x", partition=0)
                broker.clock.advance(hours=1)
        now_ms = time.time() * 1000
        assert [round((record.timestamp_ms - now_ms) / 3_600_000) for record in broker.records("times")] == [0, 1, 2]


@pytest.mark.parametrize("brokers", [1, 2])
def test_the_client_file_of_another_cluster_does_not_apply(
    brokers: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "client.properties").write_text("bootstrap.servers=other:9093\nsecurity.protocol=SSL\n")
    monkeypatch.setenv("OTTLA_CLIENT_CONFIG", str(tmp_path / "client.properties"))
    with ottla.embedded(brokers=brokers) as broker:
        produce(broker, "letters", b"a")
        broker.assert_records("letters", ["a"])


@pytest.mark.parametrize("compression", ["none", "zstd"])
def test_only_the_current_host_time_is_shifted(compression: Any) -> None:
    with ottla.embedded() as broker:
        earlier_ms = time.time_ns() // 1_000_000 - 1
        broker.clock.advance(minutes=50)
        broker.kill()
        broker.start()
        explicit = [earlier_ms, 1_700_000_000_000, earlier_ms + 3_000_000]
        with Producer(broker.bootstrap_servers, linger_ms=60_000, compression_type=compression) as producer:
            for timestamp_ms in (None, *explicit):  # one batch
                producer.send("times", bytes(200_000), partition=0, timestamp_ms=timestamp_ms)
        stamped, *others = (record.timestamp_ms for record in broker.records("times"))
        assert earlier_ms < stamped - 3_000_000 <= time.time() * 1000
        assert others == explicit


@pytest.mark.parametrize("options", [{}, {"faults": True}, {"brokers": 2}])
def test_reading_the_address_before_startup_raises_an_error_that_explains_how_to_start(
    options: Any, tmp_path: Path
) -> None:
    with pytest.raises(BrokerFailed, match=r"has not started.*with ottla.embedded\(\)"):
        ottla.embedded(tmp_path, **options).bootstrap_servers  # noqa: B018


def test_time_does_not_go_back() -> None:
    with ottla.embedded() as broker, pytest.raises(ValueError, match="the clock cannot go back"):
        broker.clock.advance(seconds=-1)


# Assertions


def test_differences_are_shown_in_the_requested_format() -> None:
    with ottla.embedded() as broker:
        topic = broker.create_topic()
        with Producer(broker.bootstrap_servers) as producer:
            producer.send(topic, b"one", key=b"ann", headers={"h": b"1"})
            producer.send(topic, None, key=b"ben")
        broker.assert_records(topic, [("ann", "one"), ("ben", None)])
        broker.assert_records(topic, [{"value": "one", "headers": (("h", b"1"),)}, {"key": "ben", "offset": 1}])
        with pytest.raises(AssertionError) as caught:
            broker.assert_records(topic, [("ann", "two")], timeout_s=0)
        assert str(caught.value).splitlines() == [
            f"the records of {topic} differ (- expected, + found):",
            "- b'ann': b'two'",
            "+ b'ann': b'one'",
            "+ b'ben': None",
        ]


def test_json_is_compared_by_value() -> None:
    with ottla.embedded() as broker:
        with Producer(broker.bootstrap_servers) as producer:
            producer.send("json", b'{ "tags": ["\\u00e9"], "id": 1.0 }', key=b'{"user":7}')
            producer.send_many([b"[1, true]", b'{"key": "a", "value": 2}', b"text"], topic="json")
        first = {"id": 1, "tags": ["é"]}
        broker.assert_records("json", [first, [1, True], {"key": "a", "value": 2}, "text"])
        mixed = ["text", {"offset": 2}, {"value": [1, True], "key": None}, ({"user": 7}, first)]
        broker.assert_records("json", mixed, in_any_order=True)
        with pytest.raises(AssertionError) as raised:
            broker.assert_records("json", [{"id": 1}, [1, 1], {"key": "a", "value": 3}, {"id": 4}], timeout_s=0)
        lines = str(raised.value).splitlines()
        assert {'- {"id": 1}', '+ {"id": 1, "tags": ["é"]}', "- [1, 1]", "+ [1, true]", "+ b'text'"} <= set(lines)
        assert "- key=b'a', value=3" in lines
        produce(broker, "binary", (55).to_bytes(4))  # "7" in UTF-32
        with pytest.raises(AssertionError):
            broker.assert_records("binary", [7], timeout_s=0)
        with pytest.raises(TypeError, match="a list of records"):
            broker.assert_records("json", first)


def test_groups_and_offsets_are_compared() -> None:
    with ottla.embedded() as broker:
        broker.create_topic("letters", partitions=2)
        with pytest.raises(AssertionError, match=r"\n- letters-1: 3\n\+ letters-1: None$"):
            broker.assert_committed("nobody", {("letters", 0): None, ("letters", 1): 3}, timeout_s=0)
        with pytest.raises(AssertionError, match=r"\n- state: 'Stable'\n\+ state: 'Dead'\n  members: 0$"):
            broker.assert_group("nobody", state="Stable", members=0, timeout_s=0)
