"""The client when the application blocks or cancels, and when requests are lost."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import anyio
import pytest

import ottla
from ottla.client import Admin, Consumer, Producer, ResourceType, TopicPartition, sync
from ottla.client._producer import producer as producing
from ottla.errors import FencedError, KafkaError
from ottla.testing.cluster import free_ports
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.thresholds import Limits
from tests.kit.waiting import wait_until

pytestmark = pytest.mark.anyio
EARLIEST: dict[str, Any] = {"auto_offset_reset": "earliest", "fetch_max_wait_ms": 50, "heartbeat_interval_ms": 50}
PROTOCOLS = pytest.mark.parametrize("protocol", ["classic", "consumer"])


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with ottla.embedded(faults=True) as running:
        yield running


@pytest.fixture
def topic(broker: EmbeddedBroker) -> str:
    """Has the values 0, 1 and 2 in partition 0, and an empty partition 1."""
    broker.faults.clear()
    name = broker.create_topic(partitions=2)
    with sync.Producer(broker.bootstrap_servers) as producer:
        for value in (b"0", b"1", b"2"):
            producer.send(name, value, partition=0)
    return name


async def values(consumer: Consumer, count: int) -> list[bytes | None]:
    with anyio.fail_after(60):
        return [(await anext(consumer)).value for _ in range(count)]


async def until(condition: Callable[[], object]) -> None:
    await anyio.to_thread.run_sync(lambda: wait_until(condition, pause_s=0.005))


def heartbeats(consumer: Consumer | sync.Consumer) -> int:
    return sum(one.count for api, one in consumer.statistics().requests.items() if api.endswith("HEARTBEAT"))


@PROTOCOLS
async def test_heartbeats_fetches_and_batches_continue_while_the_loop_is_blocked(
    broker: EmbeddedBroker, topic: str, protocol: Any
) -> None:
    servers = broker.bootstrap_servers
    async with (
        Consumer(servers, group_id=topic, group_protocol=protocol, **EARLIEST) as consumer,
        Producer(servers) as producer,
    ):
        await consumer.subscribe(topic)
        await values(consumer, 3)
        before = heartbeats(consumer)
        delivery = await producer.send(topic, b"3", partition=0)
        wait_until(lambda: delivery.is_done)  # these waits block the application's event loop
        wait_until(lambda: consumer.lag(TopicPartition(topic, 0)) == 1)
        wait_until(lambda: heartbeats(consumer) >= before + 3)
        assert [record.value for record in await consumer.poll(0)] == [b"3"]
        assert [thread.name for thread in threading.enumerate()].count("ottla-client") == 1


def test_a_busy_classic_member_keeps_its_session_through_a_rebalance(broker: EmbeddedBroker, topic: str) -> None:
    how = {"group_id": topic, "group_protocol": "classic", **EARLIEST}
    with sync.Consumer(broker.bootstrap_servers, **how) as new, sync.Consumer(broker.bootstrap_servers, **how) as busy:
        busy.subscribe(topic)
        assert busy.poll(60_000)
        new.subscribe(topic)
        new.poll(0)
        broker.assert_group(topic, state="PreparingRebalance", timeout_s=60)
        before = heartbeats(busy)
        wait_until(lambda: heartbeats(busy) >= before + 4)


def test_a_classic_leader_assigns_topics_that_only_others_read(broker: EmbeddedBroker, topic: str) -> None:
    how = {"group_id": topic, "group_protocol": "classic", **EARLIEST}
    with (
        sync.Consumer(broker.bootstrap_servers, **how) as leader,
        sync.Consumer(broker.bootstrap_servers, **how) as other,
    ):
        leader.subscribe(broker.create_topic())
        wait_until(lambda: leader.poll(0) or leader.assignment())
        other.subscribe(topic)
        assert len(wait_until(lambda: leader.poll(0) or other.poll(0))) == 3


@pytest.mark.parametrize(("api", "output", "following"), [("EndTxn", ["out"], b"1"), ("TxnOffsetCommit", [], b"0")])
async def test_a_cancelled_commit_neither_repeats_nor_loses_input(
    broker: EmbeddedBroker, topic: str, api: str, output: list[str], following: bytes
) -> None:
    servers, out = broker.bootstrap_servers, broker.create_topic()
    async with (
        Consumer(servers, group_id=topic, **EARLIEST) as consumer,
        Producer(servers, transactional_id=topic) as producer,
    ):
        await consumer.subscribe(topic)
        await values(consumer, 1)
        fault = broker.faults.drop(api, times=1_000_000, is_carried_out=True)

        async def transact() -> None:
            async with producer.transaction(consumer):
                await producer.send(out, b"out")

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(transact)
            await until(lambda: fault.left < 999_999)
            tasks.cancel_scope.cancel()
            if api == "EndTxn":
                broker.faults.clear()
        assert await values(consumer, 1) == [following]
        async with producer.transaction():
            await producer.send(out, b"next")
    broker.assert_records(out, [*output, "next"], read_committed=True, timeout_s=60)


def test_an_interrupted_abort_does_not_affect_the_next_transaction(
    broker: EmbeddedBroker, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(producing, "ABORT_TIMEOUT_MS", 20)
    with sync.Producer(broker.bootstrap_servers, transactional_id=topic) as producer:
        producer.begin_transaction()
        producer.send_and_wait(topic, b"aborted", partition=0)
        broker.faults.drop("EndTxn", times=1_000_000)
        producer.abort_transaction()
        broker.faults.clear()
        with producer.transaction():
            producer.send(topic, b"3", partition=0)
    broker.assert_records(topic, "0123", read_committed=True, timeout_s=60)


def test_the_sequence_of_an_aborted_batch_is_not_carried_over(broker: EmbeddedBroker, topic: str) -> None:
    with sync.Producer(broker.bootstrap_servers, transactional_id=topic) as producer:
        producer.begin_transaction()
        fault = broker.faults.drop("Produce", times=1_000_000, is_carried_out=True)
        producer.send(topic, b"aborted", partition=0)
        wait_until(lambda: fault.left < 999_999)
        producer.abort_transaction()
        broker.faults.clear()
        with producer.transaction():
            producer.send(topic, b"3", partition=0)
    broker.assert_records(topic, "0123", read_committed=True, timeout_s=60)


@PROTOCOLS
def test_an_evicted_member_commits_nothing_and_resumes_from_the_group_offsets(
    broker: EmbeddedBroker, topic: str, protocol: Any
) -> None:
    servers = broker.bootstrap_servers
    how = {"group_id": topic, "group_protocol": protocol, "enable_auto_commit": False, **EARLIEST}
    with sync.Consumer(servers, **how) as consumer, sync.Producer(servers, transactional_id=topic) as producer:
        consumer.subscribe(topic)
        assert consumer.poll(60_000, max_records=1)
        broker.admin.groups.remove_members(topic)
        wait_until(lambda: consumer.generation_id() == -1)
        broker.admin.groups.set_offsets(topic, {TopicPartition(topic, 0): ottla.client.OffsetAndMetadata(2)})
        with pytest.raises(FencedError, match="evicted this consumer"):
            consumer.commit()
        with pytest.raises(FencedError), producer.transaction(consumer):
            producer.send(topic, b"zombie", partition=1)
        assert next(record.value for record in consumer if record.partition == 0) == b"2"


def test_a_member_that_does_not_poll_leaves_and_reports_it(
    broker: EmbeddedBroker, topic: str, caplog: pytest.LogCaptureFixture
) -> None:
    with sync.Consumer(broker.bootstrap_servers, group_id=topic, max_poll_interval_ms=500, **EARLIEST) as consumer:
        consumer.subscribe(topic)
        assert consumer.poll(60_000)
        broker.assert_group(topic, members=0, timeout_s=60)
    assert "max_poll_interval_ms" in caplog.text


@PROTOCOLS
def test_a_consumer_that_fails_leaves_its_group_without_committing(
    broker: EmbeddedBroker, topic: str, protocol: Any
) -> None:
    consumer = sync.Consumer(broker.bootstrap_servers, group_id=topic, group_protocol=protocol, **EARLIEST).__enter__()
    consumer.subscribe(topic)
    assert consumer.poll(60_000)
    consumer.__exit__(ValueError, ValueError(), None)
    broker.assert_group(topic, members=0, timeout_s=30)
    assert not any(found.offset for found in broker.admin.offsets.committed(topic, None).values())


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("is_blocking", [False, True])
async def test_closing_a_consumer_commits_unless_an_exception_is_being_handled(
    broker: EmbeddedBroker, topic: str, is_blocking: bool, fails: bool
) -> None:
    consumer: Any = (sync.Consumer if is_blocking else Consumer)(broker.bootstrap_servers, group_id=topic, **EARLIEST)

    async def result(returned: Any) -> Any:
        return returned if is_blocking else await returned

    with suppress(ZeroDivisionError):
        await result(consumer.start())
        try:
            await result(consumer.subscribe(topic))
            assert len(await result(consumer.poll(60_000, max_records=1))) == 1
            if fails:
                raise ZeroDivisionError
        finally:
            await result(consumer.close())
    committed = broker.admin.offsets.committed(topic, None)
    assert sum(max(found.offset, 0) for found in committed.values()) == (0 if fails else 1)


def test_a_consumer_that_was_opened_in_an_exception_handler_commits(broker: EmbeddedBroker, topic: str) -> None:
    try:
        raise RuntimeError("no running event loop")
    except RuntimeError:
        consumer = sync.Consumer(broker.bootstrap_servers, group_id=topic, **EARLIEST).start()
        consumer.subscribe(topic)
        assert consumer.poll(60_000, max_records=1)
        consumer.close()
    assert broker.admin.offsets.committed(topic, None)[TopicPartition(topic, 0)].offset == 1


def test_a_consumer_whose_last_commit_is_rejected_still_leaves(broker: EmbeddedBroker, topic: str) -> None:
    with sync.Consumer(broker.bootstrap_servers, group_id=topic, **EARLIEST) as consumer:
        consumer.subscribe(topic)
        assert consumer.poll(60_000)
        broker.faults.fail("OffsetCommit", "STALE_MEMBER_EPOCH", times=100)
    broker.assert_group(topic, members=0, timeout_s=30)


async def test_run_handles_partitions_that_arrive_while_it_is_full(
    broker: EmbeddedBroker, topic: str, limits: Limits
) -> None:
    values = [b"%d" % number for number in range(limits.lower("client._consumer.running.WAITING_MAX", 2) + 1)]
    other, go, seen = broker.create_topic(), anyio.Event(), []
    async with Producer(broker.bootstrap_servers) as producer:
        await producer.send(other, b"late")
        for value in values[3:]:  # the topic has the first three
            await producer.send(topic, value)

    async def handle(record: Any) -> None:
        seen.append(record.value)
        await go.wait()

    async with (
        Consumer(broker.bootstrap_servers, group_id=topic, **EARLIEST) as consumer,
        anyio.create_task_group() as tasks,
    ):
        await consumer.subscribe(topic)
        tasks.start_soon(consumer.run, handle)
        await until(lambda: seen)
        await consumer.subscribe([topic, other])
        await until(lambda: b"late" in seen)
        go.set()
        await until(lambda: len(seen) == len(values) + 1)
        tasks.cancel_scope.cancel()
    assert sorted(seen) == sorted([*values, b"late"])


async def test_a_cancelled_request_keeps_its_connection_usable(broker: EmbeddedBroker, topic: str) -> None:
    async with Admin(broker.bootstrap_servers, client_id=topic) as admin:
        connection = await admin.network.connection(-1)
        fault = broker.faults.delay("DescribeCluster", seconds=0.2, client_id=topic)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(admin.describe_cluster)
            await until(lambda: not fault.left)
            tasks.cancel_scope.cancel()
        assert (await admin.topics.describe(topic))[0].name == topic
        assert await admin.network.connection(-1) is connection


def test_an_idle_partition_does_not_block_a_busy_one(broker: EmbeddedBroker, topic: str) -> None:
    with sync.Producer(broker.bootstrap_servers) as producer:
        producer.send_and_wait(topic, b"3", partition=0)
    slow = EARLIEST | {"fetch_max_wait_ms": 600_000, "max_partition_fetch_bytes": 1}
    with sync.Consumer(broker.bootstrap_servers, **slow) as consumer:
        consumer.assign([TopicPartition(topic, 0), TopicPartition(topic, 1)])
        assert [consumer.poll(30_000, max_records=1)[0].offset for _ in range(4)] == [0, 1, 2, 3]


def test_retries_and_the_wait_for_buffer_space_are_bounded(broker: EmbeddedBroker, topic: str) -> None:
    fault = broker.faults.fail("Produce", "NOT_ENOUGH_REPLICAS", times=1_000_000)
    settings = {"bootstrap.servers": broker.bootstrap_servers, "max.in.flight.requests.per.connection": 5}
    with sync.Producer(settings | {"retries": "2", "retry.backoff.ms": "1"}) as producer:
        with pytest.raises(KafkaError, match="NOT_ENOUGH_REPLICAS"):
            producer.send_and_wait(topic, b"x")
    assert fault.left == 1_000_000 - 3
    with sync.Producer(settings | {"max.block.ms": 0, "buffer.memory": 1}) as producer:
        producer.send(topic, b"x")
        with pytest.raises(KafkaError, match="stayed full"):
            producer.send(topic, b"x")
        broker.faults.clear()


def test_a_share_consumer_reports_lost_acknowledgements(broker: EmbeddedBroker, topic: str) -> None:
    broker.admin.configs.alter(ResourceType.GROUP, topic, {"share.auto.offset.reset": "earliest"})
    with sync.ShareConsumer(broker.bootstrap_servers, group_id=topic, fetch_max_wait_ms=20) as consumer:
        consumer.subscribe(topic)
        assert consumer.poll(60_000)
        broker.faults.drop("ShareAcknowledge", times=1_000_000)
        fault = broker.faults.drop("ShareFetch", times=1_000_000)
        wait_until(lambda: not consumer.poll(0) and fault.left < 999_999)
        with pytest.raises(KafkaError):
            consumer.commit()


def test_a_share_consumer_warns_of_acknowledgements_that_closing_loses(
    broker: EmbeddedBroker, topic: str, caplog: pytest.LogCaptureFixture
) -> None:
    broker.admin.configs.alter(ResourceType.GROUP, topic, {"share.auto.offset.reset": "earliest"})
    with sync.ShareConsumer(broker.bootstrap_servers, group_id=topic) as consumer:
        consumer.subscribe(topic)
        records = consumer.poll(60_000)
        broker.faults.drop("ShareAcknowledge", times=1_000_000)
        consumer.accept(*records)
    assert "has not confirmed the last acknowledgements" in caplog.text


def test_clients_follow_a_broker_to_a_new_address_and_to_an_empty_one(tmp_path: Path) -> None:
    first, second = free_ports(2)
    servers = f"127.0.0.1:{first},127.0.0.1:{second}"
    with sync.Producer(servers) as producer, sync.Consumer(servers, group_id="g", **EARLIEST) as consumer:
        consumer.subscribe("t")
        for value, directory, port in (
            (b"a", tmp_path / "d", first),
            (b"b", tmp_path / "d", second),
            (b"c", None, first),
        ):
            with ottla.embedded(directory, port=port) as broker:
                producer.send_and_wait("t", value)
                assert [record.value for record in consumer.poll(60_000)] == [value]
                broker.assert_records("t", "ab" if value == b"b" else [value])


SLEEPER = """
import sys
from ottla.client.sync import Consumer, Producer
with Producer(sys.argv[1]) as producer, Consumer(sys.argv[1], group_id="g", auto_offset_reset="earliest") as consumer:
    consumer.subscribe("in")
    for record in consumer:
        producer.send_and_wait("out", record.value)
        consumer.commit_nowait()
"""


def test_clients_continue_after_their_process_slept_past_session_and_connection_timeouts() -> None:
    with ottla.embedded(port=free_ports(1)[0]) as broker, sync.Producer(broker.bootstrap_servers) as producer:
        producer.send_and_wait("in", b"before")
        with subprocess.Popen([sys.executable, "-c", SLEEPER, broker.bootstrap_servers]) as sleeper:
            try:
                broker.assert_committed("g", {"in": 1}, timeout_s=60)
                sleeper.send_signal(signal.SIGSTOP)
                wait_until(lambda: broker.clock.advance(minutes=1) or not broker.admin.groups.describe("g").members)
                broker.stop()
                broker.start()
                sleeper.send_signal(signal.SIGCONT)
                broker.assert_group("g", members=1, timeout_s=60)
                producer.send_and_wait("in", b"after")
                broker.assert_records("out", ["before", "after"], timeout_s=60)
            finally:
                sleeper.kill()
