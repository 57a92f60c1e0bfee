"""The console as a subprocess, and sample data for it."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager

from ottla._protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from ottla._protocol.versions import ApiKey
from ottla.client import NewTopic, OffsetAndMetadata, TopicPartition
from ottla.client.sync import Admin, Producer
from ottla.errors import ErrorCode
from tests.kit.operating import OTTLA
from tests.kit.transactional import TransactionalProducer
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

SETTINGS = {"transaction.partition.verification.enable": "false", "group.min.session.timeout.ms": "100"}
"""Brokers need these for `hang_transaction` and `join_and_fall_silent`."""
SCRIPT = "<script>document.title='owned'</script>"
BINARY = b"\xff\x00<img src=x>"
ORDERS = 120


@contextmanager
def serving(*words: str, port: int = 0) -> Iterator[str]:
    """Run `ottla console` or `ottla registry` on a free port by default; yields its URL."""
    with subprocess.Popen([*OTTLA, *words, "--port", str(port)], stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            yield process.stdout.readline().split()[-1]
            process.terminate()
            assert process.wait(60) == 0
        finally:
            process.kill()


def fill(servers: str) -> None:
    """Topic `orders` has `ORDERS` records of an hour ago, of which group `billing` has read 20. `odd` has bad input."""
    hour_ago_ms = time.time_ns() // 1_000_000 - 3_600_000
    with Admin(servers) as admin:
        admin.topics.create(
            [NewTopic(name="orders", partitions=2), *(NewTopic(name=n, partitions=1) for n in ("odd", "payments"))]
        )
        with Producer(servers) as producer:
            for n in range(ORDERS):
                order = {
                    "total": n,
                    "customer": {"name": ("ann", "bob", "eve")[n % 3]},
                    "items": ["tea"],
                    "paid": n % 4 > 0,
                }
                headers = {"source": b"app" if n % 10 else b"web"}
                producer.send(
                    "orders",
                    json.dumps(order).encode(),
                    key=b"order-%d" % n,
                    partition=n % 2,
                    headers=headers,
                    timestamp_ms=hour_ago_ms + n,
                )
            producer.send(
                "odd", json.dumps({SCRIPT: SCRIPT}).encode(), key=SCRIPT.encode(), headers={SCRIPT: SCRIPT.encode()}
            )
            producer.send("odd", None, key=b"gone")
            producer.send("odd", BINARY, key=b"binary")
        admin.groups.set_offsets(
            "billing", {TopicPartition("orders", index): OffsetAndMetadata(10) for index in (0, 1)}
        )


def hang_transaction(servers: str, topic: str) -> int:
    """Write in a transaction without registering it with the coordinator. Return the producer id."""
    with Admin(servers) as admin:
        admin.transactions.fence("checkout")  # waits until there is a coordinator
    with Wire(int(servers.rpartition(":")[2])) as wire:
        producer = TransactionalProducer(wire, "checkout").init()
        assert producer.produce(topic, b"never committed", version=11) is ErrorCode.NONE
        return producer.producer_id


def join_and_fall_silent(servers: str, group_id: str, client_id: str, *, session_timeout_ms: int = 1000) -> str:
    """Join a classic group and send no heartbeat; returns the member id."""
    request = JoinGroupRequest(
        group_id=group_id,
        session_timeout_ms=session_timeout_ms,
        rebalance_timeout_ms=300_000,
        protocol_type="consumer",
        protocols=(JoinGroupRequestProtocol(name="range", metadata=b""),),
    )
    with Wire(int(servers.rpartition(":")[2])) as wire:
        return wait_until(lambda: wire.request(ApiKey.JOIN_GROUP, 3, request, client_id=client_id).member_id)
