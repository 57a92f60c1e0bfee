"""What `ottla.client` promises, on asyncio and Trio. OTTLA_TEST_SERVERS=host:port runs it on another broker."""

from __future__ import annotations

import os
import pickle
import time
import uuid
from collections.abc import Iterator

import anyio
import pytest

from ottla.client import (
    Admin,
    Consumer,
    ConsumerRecord,
    NewTopic,
    OffsetAndMetadata,
    Producer,
    ProducerRecord,
    RecordMetadata,
    TopicPartition,
)
from ottla.client._producer.producer import Compression
from ottla.errors import ErrorCode, FencedError, KafkaError
from ottla.testing.broker import EmbeddedBroker

pytestmark = pytest.mark.anyio

SETTINGS = {"group.consumer.min.heartbeat.interval.ms": "100", "group.consumer.heartbeat.interval.ms": "100"}
"""Short heartbeat intervals, for fast rebalances."""
CONFIGS = {"max.message.bytes": "100000", "retention.ms": "-1"}
"""Some records here have timestamps in 2023."""


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if given := os.environ.get("OTTLA_TEST_SERVERS"):
        yield given
        return
    with EmbeddedBroker(tmp_path_factory.mktemp("client") / "d", settings=SETTINGS) as broker:
        yield broker.bootstrap_servers


@pytest.fixture
async def topic(servers: str) -> str:
    """A dedicated topic with three partitions."""
    name = f"t-{uuid.uuid4()}"
    async with Admin(servers) as admin:
        await admin.topics.create([NewTopic(name=name, partitions=3, configs=CONFIGS)])
    return name


async def read(consumer: Consumer, count: int) -> list[ConsumerRecord]:
    records: list[ConsumerRecord] = []
    with anyio.fail_after(20):
        while len(records) < count:
            records += await consumer.poll(1_000)
    return records


def reading(servers: str, topic: str, **how: object) -> Consumer:
    defaults = {"group_id": f"g-{topic}", "auto_offset_reset": "earliest"}
    return Consumer(servers, **{**defaults, **how})  # type: ignore[arg-type]


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
async def test_records_round_trip(servers: str, topic: str, codec: Compression) -> None:
    async with Producer(servers, compression_type=codec) as producer:
        written = await producer.send_and_wait(
            topic, b"value", key=b"key", headers=[("a", b"1"), ("a", None)], timestamp_ms=1_700_000_000_000
        )
        await producer.send(topic, None, partition=written.partition, headers={"b": b""})
    async with reading(servers, topic) as consumer:
        await consumer.subscribe(topic)
        one, two = await read(consumer, 2)
        assert consumer.position(TopicPartition(topic, written.partition)) == 2
    assert written == RecordMetadata(topic=topic, partition=written.partition, offset=0, timestamp_ms=1_700_000_000_000)
    expected = ConsumerRecord(
        topic=topic,
        partition=written.partition,
        offset=0,
        timestamp_ms=1_700_000_000_000,
        key=b"key",
        value=b"value",
        headers=(("a", b"1"), ("a", None)),
    )
    assert one == expected == pickle.loads(pickle.dumps(one))
    assert hash(one) == hash(expected)
    assert (two.offset, two.key, two.value, two.headers) == (1, None, None, (("b", b""),))


async def test_many_records_keep_their_order_by_key(servers: str, topic: str) -> None:
    pairs = [(b"%d" % (i % 7), b"%d" % i) for i in range(20_000)]
    async with Producer(servers, batch_size=16_384) as producer:
        deliveries = await producer.send_many(pairs, topic=topic)
        assert len(deliveries) == await deliveries.wait() == 20_000
        await producer.send_many([ProducerRecord(b"x", topic=topic, key=b"1", headers={"h": b"v"})])
        assert len(await producer.send_many([None] * 20_000, topic=f"{topic}-null")) == 20_000
    by_key: dict[bytes | None, list[bytes | None]] = {}
    async with reading(servers, topic, group_id=None) as consumer:
        await consumer.assign([TopicPartition(topic, i) for i in range(3)])
        for record in await read(consumer, 20_001):
            by_key.setdefault(record.key, []).append(record.value)
    expected = {b"%d" % key: [b"%d" % i for i in range(key, 20_000, 7)] for key in range(7)}
    expected[b"1"].append(b"x")
    assert by_key == expected


async def test_an_oversized_record_is_reported(servers: str, topic: str) -> None:
    async with Producer(servers, linger_ms=0) as producer:
        await producer.send(topic, bytes(200_000))
        with pytest.raises(KafkaError, match=topic) as caught:
            await producer.flush()
        assert caught.value.code is ErrorCode.MESSAGE_TOO_LARGE
        await producer.flush()
        await producer.send(topic, bytes(200_000))
        await anyio.sleep(0.5)
        with pytest.raises(KafkaError):
            await producer.send(topic, b"small")
        delivery = await producer.send(topic, bytes(200_000))
        with pytest.raises(KafkaError):
            await delivery
        await producer.flush()
    with pytest.raises(KafkaError):
        async with Producer(servers) as producer:
            await producer.send(topic, bytes(200_000))
    with pytest.raises(KafkaError, match="max_request_size=1000"):
        async with Producer(servers, max_request_size=1_000) as producer:
            await producer.send(topic, bytes(2_000))


async def test_a_batch_that_is_too_large_is_split(servers: str, topic: str) -> None:
    async with Producer(servers, linger_ms=1_000) as producer:
        deliveries = [await producer.send(topic, b"%d" % i + bytes(30_000), partition=0) for i in range(8)]
        many = await producer.send_many([bytes(30_000)] * 8, topic=topic)
        await producer.flush()
        assert [(await delivery).offset for delivery in deliveries] == list(range(8))
        assert await many.wait() == 8


async def test_send_waits_for_buffer_space(servers: str, topic: str) -> None:
    async with Producer(servers, linger_ms=60_000, buffer_memory_bytes=50_000) as producer:
        with anyio.fail_after(20):  # a full buffer is sent without waiting for linger_ms
            deliveries = [await producer.send(topic, bytes(100)) for _ in range(2_000)]
            assert sum(not delivery.is_done for delivery in deliveries) <= 50_000 // 100


async def test_committing_does_not_wait_for_a_fetch(servers: str, topic: str) -> None:
    async with Producer(servers) as producer, reading(servers, topic, fetch_max_wait_ms=5_000) as consumer:
        await producer.send_and_wait(topic, b"v")
        await consumer.subscribe([topic])
        await read(consumer, 1)
        await consumer.poll(50)  # a fetch request is now pending at the broker
        started = time.monotonic()
        await consumer.commit()
        assert time.monotonic() - started < 2
        partition = next(p for p in consumer.assignment() if consumer.position(p) == 1)
        assert (await consumer.committed([partition]))[partition].offset == 1


async def test_iteration_commits_the_delivered_records(servers: str, topic: str) -> None:
    async with Producer(servers) as producer:
        await (await producer.send_many([(b"k", b"%d" % i) for i in range(10)], topic=topic)).wait()
    async with reading(servers, topic, enable_auto_commit=False) as consumer:
        await consumer.subscribe([topic])
        with anyio.fail_after(20):
            async for record in consumer:
                if record.value == b"3":
                    break
        await consumer.commit()
        assert [r.value for r in await consumer.poll(max_records=2)] == [b"4", b"5"]
    async with reading(servers, topic) as consumer:
        await consumer.subscribe([topic])
        with anyio.fail_after(20):
            async for records in consumer.batches(max_records=3):
                assert [r.value for r in records] == [b"4", b"5", b"6"]
                break


async def test_seeking_by_time_and_pausing(servers: str, topic: str) -> None:
    partition = TopicPartition(topic, 0)
    async with Producer(servers) as producer:
        for i in range(5):
            await producer.send(topic, b"%d" % i, partition=0, timestamp_ms=1_700_000_000_000 + i * 1_000)
    async with reading(servers, topic, group_id=None) as consumer:
        await consumer.assign([partition])
        await consumer.seek_to_time(1_700_000_002_500)
        assert [r.value for r in await read(consumer, 2)] == [b"3", b"4"]
        consumer.seek(partition, 0)
        consumer.pause()
        assert await consumer.poll(300) == []
        consumer.resume(partition)
        assert len(await read(consumer, 5)) == 5
        await consumer.seek_to_time(1_900_000_000_000)
        assert consumer.position(partition) == 5


@pytest.mark.parametrize("assignor", ["consumer protocol", "range", "roundrobin", "sticky", "cooperative-sticky"])
async def test_group_members_share_partitions_and_take_over(servers: str, topic: str, assignor: str) -> None:
    how = {} if assignor == "consumer protocol" else {"assignors": [assignor], "heartbeat_interval_ms": 100}
    async with Producer(servers) as producer, reading(servers, topic, **how) as one:
        await one.subscribe([topic])
        with anyio.fail_after(30):
            while len(one.assignment()) < 3:
                await one.poll(50)
            async with reading(servers, topic, **how) as two:
                await two.subscribe([topic])
                everything = [TopicPartition(topic, i) for i in range(3)]
                while not two.assignment() or sorted(one.assignment() + two.assignment()) != everything:
                    await one.poll(50)
                    await two.poll(50)
                await producer.send_many([(b"%d" % i, b"v") for i in range(100)], topic=topic)
                await producer.flush()
                count = 0
                while count < 100:
                    count += len(await one.poll(20)) + len(await two.poll(20))
            while len(one.assignment()) < 3:
                await one.poll(50)
            assert await one.poll(100) == [], "what the other one had read was committed"


async def test_transactions_work_without_a_with_block_and_with_group_offsets(servers: str, topic: str) -> None:
    partition = TopicPartition(topic, 0)
    async with Producer(servers, transactional_id=topic) as producer, reading(servers, topic) as consumer:
        await producer.begin_transaction()
        await producer.send(topic, b"lost", partition=0)
        await producer.abort_transaction()
        await producer.begin_transaction()
        await producer.send(topic, b"kept", partition=0)
        await producer.commit_transaction("somebody", {partition: OffsetAndMetadata(7)})
        assert await consumer._reader.offsets.committed("somebody", [partition]) == {partition: OffsetAndMetadata(7)}
        await producer.begin_transaction()
        with pytest.raises(KafkaError) as rejected:
            await producer.commit_transaction("somebody", {partition: OffsetAndMetadata(8)}, (3, "unknown", None))
        assert rejected.value.code in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION)
        await producer.abort_transaction()
    async with Consumer(servers, isolation_level="read_committed", auto_offset_reset="earliest") as consumer:
        await consumer.assign([partition])
        assert [r.value for r in await read(consumer, 1)] == [b"kept"]
        while consumer.lag(partition) != 0:
            assert not await consumer.poll(100)


async def test_a_transaction_is_atomic(servers: str, topic: str) -> None:
    out = f"{topic}-out"
    async with Admin(servers) as admin:
        await admin.topics.create([NewTopic(name=out, partitions=1)])
    async with Producer(servers) as producer:
        await producer.send_many([(b"k", b"%d" % i) for i in range(4)], topic=topic)
    async with (
        reading(servers, topic, enable_auto_commit=False) as consumer,
        Producer(servers, transactional_id=topic) as producer,
    ):
        await consumer.subscribe([topic])
        with pytest.raises(KafkaError, match="only inside"):
            await producer.send(out, b"outside")
        for attempt in range(2):
            with anyio.fail_after(30):
                try:
                    async with producer.transaction(consumer):
                        for record in await read(consumer, 4):
                            await producer.send(out, (record.value or b"") + b"%d" % attempt)
                        await producer.flush()
                        if attempt == 0:
                            raise RuntimeError("the first attempt fails")
                except RuntimeError:
                    continue
        partition = next(p for p in consumer.assignment() if consumer.position(p) == 4)
        assert await consumer.committed([partition]) == {partition: OffsetAndMetadata(4, 0)}
        async with producer.transaction():
            await producer.send(out, b"end")
    async with reading(servers, out, isolation_level="read_committed") as consumer:
        await consumer.subscribe(out)
        assert [r.value for r in await read(consumer, 5)] == [b"01", b"11", b"21", b"31", b"end"]


async def test_a_newer_producer_fences_the_older_one(servers: str, topic: str) -> None:
    async with Producer(servers, transactional_id=topic) as old, Producer(servers, transactional_id=topic) as new:
        async with old.transaction():
            await old.send(topic, b"1")
        async with new.transaction():
            await new.send(topic, b"2")
        with pytest.raises(KafkaError, match="another producer uses") as caught:
            async with old.transaction():
                await old.send(topic, b"3")
        assert caught.value.code is ErrorCode.PRODUCER_FENCED


async def test_cancelling_leaves_clients_usable(servers: str, topic: str) -> None:
    async with Producer(servers) as producer, reading(servers, topic) as consumer:
        await consumer.subscribe([topic])
        for delay_s in (0, 0.001, 0.01, 0.1):
            with anyio.move_on_after(delay_s):
                await consumer.poll(5_000)
            with anyio.move_on_after(delay_s):
                await consumer.commit()
            with anyio.move_on_after(delay_s):
                await producer.send_and_wait(topic, b"perhaps")
            with anyio.move_on_after(delay_s):
                await producer.flush()
        await producer.send_and_wait(topic, b"end")
        with anyio.fail_after(20):
            async for record in consumer:
                if record.value == b"end":
                    break


async def test_invalid_input_is_rejected_immediately(servers: str, topic: str) -> None:
    async with Producer(servers) as producer:
        with pytest.raises(TypeError, match="a value must be bytes or None, not str: encode it"):
            await producer.send(topic, "text")  # type: ignore[arg-type]
        with pytest.raises(TypeError, match="a key must be bytes"):
            await producer.send(topic, b"", key=1)  # type: ignore[arg-type]
        with pytest.raises(TypeError, match="kee"):
            await producer.send_and_wait(topic, b"v", kee=b"k")  # type: ignore[call-arg]
        with pytest.raises(TypeError, match="send_many takes ProducerRecord"):
            await producer.send_many([1], topic=topic)  # type: ignore[list-item]
        with pytest.raises(KafkaError, match="-7 does not exist"):
            await producer.send(topic, b"v", partition=7)
    with pytest.raises(RuntimeError, match="outside"):
        await producer.send(topic, b"late")
    async with reading(servers, topic) as consumer:
        with pytest.raises(TypeError, match="a topic's name is a str"):
            await consumer.subscribe([b"t"])  # type: ignore[list-item]
        with pytest.raises(ValueError, match="range, roundrobin, sticky, cooperative-sticky"):
            reading(servers, topic, assignors=["rangee"])


async def test_assigning_and_pausing_keep_records_that_iteration_has_not_delivered(servers: str) -> None:
    async with Admin(servers) as admin:
        (topic,) = await admin.topics.create([NewTopic(name=f"t-{uuid.uuid4()}", partitions=2)])
    first, second = TopicPartition(topic.name, 0), TopicPartition(topic.name, 1)
    async with Producer(servers) as producer:
        await producer.send_many([ProducerRecord(b"x", partition=0)] * 5, topic=topic.name)
    async with Consumer(servers, group_id=topic.name, auto_offset_reset="earliest", fetch_max_wait_ms=20) as consumer:
        with anyio.fail_after(60):
            await consumer.assign([first])
            assert (await anext(consumer)).offset == 0
            await consumer.assign([first, second])
            assert (await anext(consumer)).offset == 1
            consumer.pause(first)
            assert (await consumer.poll(0), consumer.position(first)) == ([], 2)
            consumer.resume()
            assert [record.offset async for records in consumer.read_to_end() for record in records] == [2, 3, 4]
            await consumer.seek_to_beginning()
            assert [record.offset for record in (await consumer.poll_raw(60_000, max_records=1)).records()] == [0]
            consumer.commit_nowait({first: 1, second: 0})
            await consumer.commit({first: 3})
            assert {at: one.offset for at, one in (await consumer.committed([first, second])).items()} == {
                first: 3,
                second: 0,
            }


async def test_a_fenced_producer_does_not_fence_its_successor(servers: str) -> None:
    name = f"t-{uuid.uuid4()}"
    async with Producer(servers, transactional_id=name) as old, Producer(servers, transactional_id=name) as new:
        await old.init_transactions()
        await new.init_transactions()
        for _ in range(2):
            with pytest.raises(FencedError):
                async with old.transaction():
                    await old.send(name, b"zombie")
        async with new.transaction():
            await new.send(name, b"alive")


async def test_a_producer_continues_after_a_transaction_with_a_rejected_record(servers: str) -> None:
    name = f"t-{uuid.uuid4()}"
    async with Producer(servers, transactional_id=name) as producer:
        with pytest.raises(KafkaError, match=r"max\.message\.bytes"):
            async with producer.transaction():
                await producer.send(name, bytes(2_000_000))
        async with producer.transaction():
            await producer.send_and_wait(name, b"small")


async def test_records_arrive_without_acknowledgements(servers: str) -> None:
    name = f"t-{uuid.uuid4()}"
    async with Producer(servers) as producer:
        await producer.send_and_wait(name, b"first", partition=0)
    async with Producer(servers, acks=0) as producer, Consumer(servers) as consumer:
        assert (await producer.send_and_wait(name, b"unheard", partition=0)).offset == -1
        await consumer.assign([TopicPartition(name, 0)])
        consumer.seek(TopicPartition(name, 0), 1)
        assert [record.value for record in await consumer.poll(60_000)] == [b"unheard"]
