"""`Consumer.run`: concurrent handlers, ordered where it matters. Also runs on OTTLA_TEST_SERVERS=host:port."""

from __future__ import annotations

import asyncio
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator

import anyio
import anyio.lowlevel
import pytest

from ottla.client import (
    Admin,
    Consumer,
    ConsumerRecord,
    NewTopic,
    Producer,
    ProducerRecord,
    Retry,
    TopicPartition,
    sync,
)
from tests.kit.any_broker import any_broker

pytestmark = pytest.mark.anyio
KEYS = [b"ann", b"ben", b"cat", b"dan"]


@pytest.fixture(scope="module")
def servers() -> Iterator[str]:
    with any_broker() as broker:
        yield broker.bootstrap_servers


@pytest.fixture
async def topic(servers: str) -> str:
    """Two partitions, and five records of each key."""
    name = f"r-{uuid.uuid4()}"
    async with Admin(servers) as admin:
        await admin.topics.create([NewTopic(name=name, partitions=2)])
    async with Producer(servers) as producer:
        await producer.send_many([(key, b"%d" % i) for i in range(5) for key in KEYS], topic=name)
    return name


@pytest.fixture
async def consumer(servers: str, topic: str) -> AsyncIterator[Consumer]:
    async with Consumer(servers, group_id=topic, auto_offset_reset="earliest") as consumer:
        await consumer.subscribe(topic)
        yield consumer


async def committed(servers: str, topic: str) -> int:
    async with Admin(servers) as admin:
        return sum(offset.offset for offset in (await admin.offsets.committed(topic, None)).values())


async def test_keys_are_handled_concurrently_and_each_in_order(servers: str, topic: str, consumer: Consumer) -> None:
    seen: dict[bytes | None, list[int]] = defaultdict(list)
    at_work, most = 0, 0
    with anyio.fail_after(60), anyio.CancelScope() as scope:

        async def handle(record: ConsumerRecord) -> None:
            nonlocal at_work, most
            at_work += 1
            most = max(most, at_work)
            await anyio.sleep(0.01)
            at_work -= 1
            seen[record.key].append(int(record.value or b""))
            if sum(map(len, seen.values())) == 20:
                scope.cancel()

        await consumer.run(handle, order="key", concurrency=3)
    assert seen == {key: list(range(5)) for key in KEYS}
    assert most == 3
    assert await committed(servers, topic) == 20


async def test_unfinished_records_are_not_committed(servers: str, topic: str) -> None:
    async with Consumer(servers, group_id=topic, auto_offset_reset="earliest") as consumer:
        await consumer.subscribe(topic)

        async def handle(record: ConsumerRecord) -> None:
            if record.key == b"cat" and record.value == b"2":
                raise ValueError("no cats")

        with anyio.fail_after(60), pytest.raises(ValueError, match="no cats") as caught:
            await consumer.run(handle)
    assert topic in caught.value.__notes__[0]
    done = await committed(servers, topic)
    async with Consumer(servers, group_id=topic) as consumer:
        await consumer.subscribe(topic)
        left: list[ConsumerRecord] = []
        with anyio.fail_after(60):
            while len(left) < 20 - done:
                left += await consumer.poll()
    assert (b"cat", b"2") in [(record.key, record.value) for record in left]


async def test_a_failing_record_is_retried_and_then_dead_lettered(servers: str, topic: str, consumer: Consumer) -> None:
    attempts: list[bytes | None] = []
    found: list[ConsumerRecord] = []
    with anyio.fail_after(60), anyio.CancelScope() as scope:

        async def handle(record: ConsumerRecord) -> None:
            if record.key == b"ben" and record.value == b"3":
                attempts.append(record.key)
                raise ValueError("no bens")

        async def wait_for_letter() -> None:
            async with Consumer(servers, group_id=f"{topic}-dead", auto_offset_reset="earliest") as undertaker:
                await undertaker.subscribe(f"{topic}.dead")
                while not found:
                    found.extend(await undertaker.poll())
                scope.cancel()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait_for_letter)
            await consumer.run(handle, retry=Retry(attempts=3, backoff_ms=1), dead_letter_topic=f"{topic}.dead")
    assert attempts == [b"ben"] * 3
    (letter,) = found
    headers = dict(letter.headers)
    assert (letter.key, letter.value) == (b"ben", b"3")
    assert headers["__connect.errors.topic"] == topic.encode()
    assert headers["__connect.errors.exception.message"] == b"no bens"


@pytest.mark.parametrize("assignors", [None, ["range"], ["cooperative-sticky"]])
async def test_a_lost_partition_waits_for_the_cleanup_of_its_handler(
    servers: str, topic: str, assignors: list[str] | None
) -> None:
    events: list[str] = []
    both_begun = anyio.Event()

    async def stubborn(record: ConsumerRecord) -> None:
        events.append(f"begin {record.partition}")
        if len(events) == 2:
            both_begun.set()
        try:
            await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=True):
                await anyio.sleep(0.2)
                events.append(f"end {record.partition}")

    async def take_over(scope: anyio.CancelScope) -> None:
        async with Consumer(servers, group_id=topic, auto_offset_reset="earliest", assignors=assignors) as other:
            await both_begun.wait()
            await other.subscribe(topic)
            while not (records := await other.poll()):
                pass
            events.append(f"take {records[0].partition}")
            scope.cancel()

    async with Consumer(servers, group_id=topic, auto_offset_reset="earliest", assignors=assignors) as consumer:
        await consumer.subscribe(topic)
        with anyio.fail_after(60), anyio.CancelScope() as scope:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(take_over, scope)
                await consumer.run(stubborn)
    (taken,) = [event for event in events if event.startswith("take")]
    index = taken.removeprefix("take ")
    assert events.index(f"end {index}") < events.index(taken)


async def test_a_partition_scope_ends_with_its_block(servers: str, consumer: Consumer) -> None:
    with consumer.partition_scope(TopicPartition("any", 0)) as scope:
        await anyio.lowlevel.checkpoint()
    assert not scope.cancelled_caught


def test_without_an_event_loop(servers: str) -> None:
    topic = f"r-{uuid.uuid4()}"
    with sync.Producer(servers) as producer:
        producer.send_many([b"%d" % i for i in range(10)], topic=topic).wait()
    seen = []

    def handle(record: ConsumerRecord) -> None:
        seen.append(record.value)
        if len(seen) == 10:
            raise StopAsyncIteration

    with sync.Consumer(servers, group_id=topic, auto_offset_reset="earliest") as consumer:
        consumer.subscribe(topic)
        with pytest.raises(StopAsyncIteration):
            consumer.run(handle)
    assert seen == [b"%d" % i for i in range(10)]


async def test_a_stuck_partition_with_a_backlog_blocks_no_other(servers: str, topic: str, consumer: Consumer) -> None:
    async with Producer(servers) as producer:
        await producer.send_many(ProducerRecord(b"x", topic=topic, partition=i % 2) for i in range(6_000))
        stuck: list[int] = []
        with anyio.fail_after(60), anyio.CancelScope() as scope:

            async def handle(record: ConsumerRecord) -> None:
                if not stuck:
                    stuck.append(record.partition)
                    await anyio.sleep_forever()
                if record.offset == 2_999:  # the next record is produced only now, so it needs a later fetch
                    await producer.send(topic, b"last", partition=record.partition)
                if record.value == b"last":
                    scope.cancel()

            await consumer.run(handle)
    assert await committed(servers, topic) > 3_000


def test_a_handler_that_leaks_a_foreign_cancellation_loses_no_record(servers: str) -> None:
    topic = f"r-{uuid.uuid4()}"

    async def handle(record: ConsumerRecord) -> None:
        if record.offset == 5:
            future = asyncio.get_running_loop().create_future()
            future.cancel()
            await future

    async def main() -> None:
        async with Producer(servers) as producer:
            await producer.send_many(ProducerRecord(b"x", topic=topic, partition=0) for _ in range(3_000))
        async with Consumer(servers, group_id=topic, auto_offset_reset="earliest") as consumer:
            await consumer.subscribe(topic)
            with anyio.fail_after(60), pytest.raises(RuntimeError, match="CancelledError"):
                await consumer.run(handle)
        assert await committed(servers, topic) == 5

    asyncio.run(main())


def test_the_blocking_run_rejects_a_handler_that_it_would_not_await(servers: str) -> None:
    async def handle(record: ConsumerRecord) -> None:
        raise AssertionError(record)

    with sync.Consumer(servers, group_id="g") as consumer:
        assert (consumer.group_id, consumer.current_error) == ("g", None)
        with pytest.raises(TypeError, match="never await"):
            consumer.run(handle)
