"""Client workloads. Each prints `history` lines; writers exit when their standard input closes.

`python -m tests.kit.faults.clients SERVERS LOAD`
"""

from __future__ import annotations

import itertools
import os
import random
import select
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import trio
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

from ottla.client import ShareConsumer
from tests.kit.faults.history import Place

TOPICS: Final = ("plain", "transactional", "copied")
PARTITIONS: Final = 6
say = partial(print, flush=True)


def settings(servers: str, **more: Any) -> dict[str, Any]:
    more = {"bootstrap_servers": servers, "socket_timeout_ms": 3000, "reconnect_backoff_max_ms": 200, **more}
    return {key.replace("_", "."): value for key, value in more.items()} | {"log_level": 2}


def new_producer(servers: str, **more: Any) -> Producer:
    return Producer(settings(servers, enable_idempotence=True, request_timeout_ms=2000, retry_backoff_ms=50, **more))


def rounds(pause_s: float) -> Iterator[int]:
    return itertools.takewhile(lambda _: not select.select([sys.stdin], [], [], pause_s)[0], itertools.count())


def idempotent(servers: str) -> None:
    """Run a producer that must survive every fault without loss. It logs the gaps between acknowledgements."""
    producer = new_producer(servers)
    acknowledged_s: dict[int, float] = {}

    def delivered(number: int, error: KafkaError | None, record: Any) -> None:
        assert error is None, error
        now_s = time.monotonic()
        if (gap_s := now_s - acknowledged_s.get(record.partition(), now_s)) > 0.5:
            print(time.strftime("%X"), f"partition {record.partition()}: a gap of {gap_s:.2f} s", file=sys.stderr)
        acknowledged_s[record.partition()] = now_s
        say(f"committed idempotent/{number}")

    for number in rounds(0.02):
        say(f"begin idempotent/{number} 1")
        done = partial(delivered, number)
        producer.produce("plain", f"idempotent/{number}/0", partition=number % PARTITIONS, on_delivery=done)
        producer.poll(0)
    producer.flush()


def transactional(servers: str) -> None:
    """Commits, aborts and abandons transactions over three partitions. After an error a new producer takes the id."""
    producer = None
    for number in rounds(0.1):
        group = f"librdkafka/{number}"
        try:
            if producer is None:
                producer = new_producer(servers, transactional_id="writer", transaction_timeout_ms=15_000)
                producer.init_transactions(15)
            say(f"begin {group} 3")
            producer.begin_transaction()
            for index, partition in enumerate(random.sample(range(PARTITIONS), 3)):
                producer.produce("transactional", f"{group}/{index}", partition=partition)
            if number % 4:
                producer.commit_transaction(15)
                say(f"committed {group}")
                continue
            say(f"aborted {group}")
            producer.flush(15)
            if number % 40:
                producer.abort_transaction(15)
            else:
                producer = None
        except KafkaException as error:
            print(group, error, file=sys.stderr)
            producer = None
    new_producer(servers, transactional_id="writer").init_transactions(60)


def copier(servers: str) -> None:
    """Consume, transform, produce. After an error, restart from the committed offsets."""
    while True:
        producer = new_producer(servers, transactional_id="copier", transaction_timeout_ms=15_000)
        group = {"group_id": "copier", "session_timeout_ms": 6000, "heartbeat_interval_ms": 1000}
        consumer = Consumer(settings(servers, auto_offset_reset="earliest", enable_auto_commit=False, **group))
        try:
            producer.init_transactions(15)
            consumer.subscribe(["plain"])
            while True:
                with watchdog():
                    copy_some(consumer, producer)
        except KafkaException as error:
            print(error, file=sys.stderr)
            consumer.close()


@contextmanager
def watchdog() -> Iterator[None]:
    """Restart this process after 40 s: librdkafka has been seen to hang beyond the timeout of a call."""
    timer = threading.Timer(40, os.execv, (sys.executable, sys.orig_argv))
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def copy_some(consumer: Consumer, producer: Producer) -> None:
    records = [record for record in consumer.consume(500, 0.3) if not record.error()]
    if not records:
        return
    producer.begin_transaction()
    for record in records:
        producer.produce("copied", record.value(), partition=record.partition())
    ends = {record.partition(): record.offset() + 1 for record in records}
    offsets = [TopicPartition("plain", *end) for end in ends.items()]
    producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 15)
    producer.commit_transaction(15)


def records_of(servers: str, *, to_end: bool) -> Iterator[tuple[Place, str]]:
    """The committed records of all topics."""
    options = {"group_id": "unused", "enable_auto_commit": False, "auto_offset_reset": "error"}
    consumer = Consumer(settings(servers, enable_partition_eof=to_end, **options))
    left = set(itertools.product(TOPICS, range(PARTITIONS)))
    consumer.assign([TopicPartition(*at, OFFSET_BEGINNING) for at in left])
    while left:
        record = consumer.poll()
        if not record.error():
            yield (record.topic(), record.partition(), record.offset()), record.value().decode()
        elif record.error().code() == KafkaError._PARTITION_EOF:
            left.discard((record.topic(), record.partition()))
        else:
            print(record.error(), file=sys.stderr)
    consumer.close()


def reader(servers: str) -> None:
    for (topic, partition, offset), value in records_of(servers, to_end=False):
        say(f"read {topic} {partition} {offset} {value}")


def sharer(servers: str) -> None:
    async def take() -> None:
        async with ShareConsumer(servers, group_id="sharer") as consumer:
            await consumer.subscribe(["plain"])
            while True:
                for record in await consumer.poll(1000):
                    say(f"taken {record.value.decode()}")
                await trio.sleep(0.2)

    trio.run(take)


if __name__ == "__main__":
    globals()[sys.argv[2]](sys.argv[1])
