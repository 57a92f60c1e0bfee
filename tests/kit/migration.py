"""Fills a cluster, migrates it with `ottla migrate` and checks the result."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from operator import attrgetter
from pathlib import Path
from typing import Any

from ottla.client import NewTopic, OffsetAndMetadata, TopicPartition
from ottla.client._admin.offsets import LATEST
from ottla.client.sync import Admin, Consumer, Producer
from ottla.testing.inspector import Inspector
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until

ORDERS = TopicPartition("orders", 1)


def write(servers: str, numbers: range) -> None:
    """Transactions, every other one aborted: the offsets have gaps."""
    with Producer(servers, transactional_id="shop") as producer:
        for at in range(0, len(numbers), size := len(numbers) // 3):
            with suppress(InterruptedError), producer.transaction():
                producer.send_and_wait("orders", b"aborted", partition=1)
                raise InterruptedError
            with producer.transaction():
                for n in numbers[at : at + size]:
                    headers = [("h", b"\xff"), ("h", None)]
                    producer.send("orders", b"v" if n % 5 else None, key=b"%d" % n, partition=n % 2, headers=headers)


def fill(servers: str) -> None:
    """A topic whose first records are deleted, and a group in the middle of it."""
    with Admin(servers) as admin:
        admin.topics.create([NewTopic(name="orders", partitions=2, configs={"retention.ms": "-1"})])
        write(servers, range(60))
        admin.topics.delete_records({ORDERS: 5})
        admin.groups.set_offsets("billing", {ORDERS: OffsetAndMetadata(20)})


def unread(servers: str, group: str | None = None, topic: str = "orders") -> list[Any]:
    """The records that a group would read, without their offsets."""
    records: list[Any] = []
    reader = Consumer(
        servers,
        group_id=group,
        enable_auto_commit=False,
        auto_offset_reset="earliest",
        isolation_level="read_committed",
    )
    with Admin(servers) as admin, reader:
        reader.assign(partitions := [TopicPartition(topic, n) for n in range(2)])
        ends = admin.offsets.list_offsets(dict.fromkeys(partitions, LATEST), read_committed=True)

        def is_read() -> bool:
            records.extend(reader.poll(100, max_records=100_000))
            return all((reader.position(partition) or 0) >= end.offset for partition, end in ends.items())

        wait_until(is_read, "the topic is not read")
    return sorted(((r.partition, r.key, r.value, r.headers, r.timestamp_ms) for r in records), key=lambda r: r[0])


def stored(servers: str, topic: str) -> list[Any]:
    """The committed records of a topic, with their offsets."""
    inspector = Inspector(servers)
    with ExitStack() as stack:
        stack.callback(inspector.close_clients)
        records = inspector.records(topic, read_committed=True)
    fields = attrgetter("partition", "offset", "key", "value", "headers", "timestamp_ms")
    return sorted(map(fields, records), key=lambda row: row[:2])


def migrate(old: str, new: str, *options: str) -> Any:
    """Run `ottla migrate`, which must succeed, and return its JSON output."""
    command = [*OTTLA, "migrate", "--from", old, "--to", new, "--json", *options]
    done = subprocess.run(command, capture_output=True, text=True, timeout=180, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@contextmanager
def following(old: str, new: str, log: Path, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run `ottla migrate --follow`, and kill it at the end."""
    command = [*OTTLA, "migrate", "--from", old, "--to", new, "--follow", *options]
    with log.open("ab") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()


def log_end(admin: Admin, at: TopicPartition) -> int:
    """Return a partition's high watermark, or -1 if it does not exist."""
    if not any(view.name == at.topic and at.partition in view.partitions for view in admin.topics.list_topics()):
        return -1
    return admin.offsets.list_offsets({at: LATEST})[at].offset
