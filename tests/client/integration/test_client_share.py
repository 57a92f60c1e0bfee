"""`ottla.client.ShareConsumer`: a queue. OTTLA_TEST_SERVERS=host:port runs it on another broker."""

from __future__ import annotations

import uuid
from collections.abc import Iterator

import anyio
import pytest

from ottla.client import Admin, ConsumerRecord, NewTopic, Producer, ShareConsumer, sync
from ottla.client._admin.configs import ResourceType
from ottla.errors import ErrorCode, KafkaError
from tests.kit.any_broker import any_broker

pytestmark = pytest.mark.anyio


@pytest.fixture(scope="module")
def servers() -> Iterator[str]:
    with any_broker(settings={"group.share.min.record.lock.duration.ms": "1000"}) as broker:
        yield broker.bootstrap_servers


@pytest.fixture
async def queue(servers: str) -> str:
    """Create a topic with the numbers 0 to 9, and a share group of the same name that starts at the first."""
    name = f"q-{uuid.uuid4()}"
    async with Admin(servers) as admin:
        await admin.topics.create([NewTopic(name=name, partitions=1)])
        await admin.configs.alter(ResourceType.GROUP, name, {"share.auto.offset.reset": "earliest"})
    async with Producer(servers) as producer:
        for number in range(10):
            await producer.send_and_wait(name, b"%d" % number)  # one batch each
    return name


def sharing(servers: str, queue: str, **how: object) -> ShareConsumer:
    return ShareConsumer(servers, group_id=queue, **how)  # type: ignore[arg-type]


async def read(consumer: ShareConsumer, count: int) -> list[int]:
    found: list[int] = []
    with anyio.fail_after(30):
        while len(found) < count:
            found += [int(record.value or b"") for record in await consumer.poll()]
    return found


async def test_consumed_records_are_acknowledged(servers: str, queue: str) -> None:
    async with sharing(servers, queue) as consumer:
        await consumer.subscribe(queue)
        assert await read(consumer, 10) == list(range(10))
        await consumer.commit()
    async with sharing(servers, queue) as consumer:
        await consumer.subscribe(queue)
        assert await consumer.poll(500) == []


async def test_records_that_expand_greatly_arrive_in_several_polls(servers: str, queue: str) -> None:
    async with Producer(servers, compression_type="zstd") as producer:
        for number in range(10, 40):
            await producer.send_and_wait(queue, b"%d" % number + b" " * 900_000)
    async with sharing(servers, queue) as consumer:
        await consumer.subscribe(queue)
        found: list[int] = []
        with anyio.fail_after(60):
            while len(found) < 40:
                records = await consumer.poll()
                assert sum(len(record.value or b"") for record in records) < 10 << 20
                found += [int(record.value or b"") for record in records]
    assert found == list(range(40))


async def fail_at_four(servers: str, queue: str, seen: list[int]) -> None:
    async with sharing(servers, queue) as consumer:
        await consumer.subscribe(queue)
        with anyio.fail_after(30):
            async for record in consumer:
                seen.append(1 // (4 - int(record.value or b"")))


async def test_a_failed_record_is_redelivered_to_another_member(servers: str, queue: str) -> None:
    seen: list[int] = []
    with pytest.raises(ZeroDivisionError):
        await fail_at_four(servers, queue, seen)
    assert len(seen) == 4
    async with sharing(servers, queue) as consumer:
        await consumer.subscribe(queue)
        (again,) = await consumer.poll(30_000, max_records=1)
        assert (again.value, consumer.delivery_count(again)) == (b"4", 2)


async def test_released_rejected_and_accepted(servers: str, queue: str) -> None:
    async with sharing(servers, queue, share_acknowledgement_mode="explicit") as consumer:
        await consumer.subscribe(queue)
        records = []
        with anyio.fail_after(30):
            while len(records) < 10:
                new = await consumer.poll()
                for record in new:
                    say = (consumer.accept, consumer.release, consumer.reject)[int(record.value or b"") % 3]
                    if consumer.delivery_count(record) == 1:
                        say(record)
                        records.append(record)
                    else:
                        consumer.release(record)
        await consumer.commit()
        found = set()
        with anyio.fail_after(30):
            while len(found) < 3:
                again = await consumer.poll()
                found |= {int(record.value or b"") for record in again}
                # Calling `reject` with no records must not reject all records.
                consumer.reject(*(record for record in again if record.value == b"junk"))
                consumer.release(*again)
                await consumer.commit()
        assert found == {1, 4, 7}


async def test_a_missing_acknowledgement_in_explicit_mode_is_an_error(servers: str, queue: str) -> None:
    async with sharing(servers, queue, share_acknowledgement_mode="explicit") as consumer:
        await consumer.subscribe(queue)
        assert await consumer.poll(30_000, max_records=1)
        with pytest.raises(RuntimeError, match="1 records are unacknowledged"):
            await consumer.poll()


async def test_a_lock_is_renewed_and_expires(servers: str, queue: str) -> None:
    async with Admin(servers) as admin:
        await admin.configs.alter(ResourceType.GROUP, queue, {"share.record.lock.duration.ms": "1000"})
    async with sharing(servers, queue) as consumer:
        await consumer.subscribe(queue)
        (record,) = await consumer.poll(30_000, max_records=1)
        for _ in range(4):
            await anyio.sleep(0.4)
            await consumer.renew(record)
        await consumer.commit()  # after 1.6 s this member still holds the record's acquisition lock
        (record,) = await consumer.poll(30_000, max_records=1)
        await anyio.sleep(2.5)
        with pytest.raises(KafkaError) as caught:
            await consumer.commit()
        assert caught.value.code is ErrorCode.INVALID_RECORD_STATE


async def test_members_share_one_partition(servers: str, queue: str) -> None:
    async with sharing(servers, queue) as one, sharing(servers, queue) as other:
        await one.subscribe(queue)
        await other.subscribe(queue)
        found: list[int] = []
        with anyio.fail_after(30):
            while len(found) < 10:
                for consumer in (one, other):
                    found += [int(r.value or b"") for r in await consumer.poll(100, max_records=2)]
        assert sorted(found) == list(range(10))


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_run_retries_a_failed_job_while_another_runs(servers: str, queue: str) -> None:
    done: dict[int, int] = {}
    others_are_done = anyio.Event()

    async def handle(job: ConsumerRecord[bytes, bytes]) -> None:
        number = int(job.value or b"")
        if number == 0:
            await others_are_done.wait()
            await consumer.renew(job)
            consumer.request_stop()
        elif number == 5 and consumer.delivery_count(job) == 1:
            raise ValueError
        done[number] = consumer.delivery_count(job)
        if len(done) == 9:
            others_are_done.set()

    async with sharing(servers, queue) as consumer:
        await consumer.subscribe(queue)
        with anyio.fail_after(30):
            await consumer.run(handle, concurrency=4)
        await consumer.commit()
    assert done == {number: 1 + (number == 5) for number in range(10)}


def test_without_an_event_loop(servers: str) -> None:
    name = f"q-{uuid.uuid4()}"
    with sync.Admin(servers) as admin:
        admin.configs.alter(ResourceType.GROUP, name, {"share.auto.offset.reset": "earliest"})
    with sync.Producer(servers) as producer:
        producer.send_many([b"a", b"b"], topic=name)
    with sync.ShareConsumer(servers, group_id=name) as consumer:
        consumer.subscribe(name)
        records = iter(consumer)
        assert [next(records).value, next(records).value] == [b"a", b"b"]
