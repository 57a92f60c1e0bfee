"""A producer that measures the longest gap between the acknowledgements of any partition while a node fails."""

from __future__ import annotations

import contextlib
import itertools
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from confluent_kafka import Producer

from bench.harness import PATIENCE_S, wait
from ottla.client.sync import Admin
from ottla.errors import KafkaError

TOPIC: Final = "load"
PARTITIONS: Final = 6
PAUSE_S: Final = 0.01
PRODUCER: Final = {"enable.idempotence": True, "retry.backoff.ms": 50, "reconnect.backoff.max.ms": 200, "log_level": 0}
SHORT_TIMEOUTS: Final = {"request.timeout.ms": 2000, "socket.timeout.ms": 3000}
"""For a frozen broker: by default the client waits a minute before it tries another one."""


class Load:
    """About 100 records per second. A failed record ends the run.

    A light load is the harder case: a request in flight makes librdkafka refresh metadata more often.
    """

    def __init__(self, settings: dict[str, Any]) -> None:
        self.longest_gap_s = 0.0
        self._settings = settings
        self._acknowledged_s: dict[int, float] = {}
        self._sent_s: dict[int, float] = {}
        """When the last acknowledged record of each partition was sent."""
        self._stopping = threading.Event()

    def _on_delivery(self, error: object, message: Any) -> None:
        if error is not None:
            raise RuntimeError(error)
        self._on_acknowledged(message.partition(), message.latency())

    def _on_acknowledged(self, index: int, latency_s: float) -> None:
        now_s = time.monotonic()
        self.longest_gap_s = max(self.longest_gap_s, now_s - self._acknowledged_s.get(index, now_s))
        self._acknowledged_s[index], self._sent_s[index] = now_s, now_s - latency_s

    def _send(self) -> None:
        producer = Producer({**self._settings, "on_delivery": self._on_delivery})
        for number in itertools.takewhile(lambda _: not self._stopping.wait(PAUSE_S), itertools.count()):
            producer.produce(TOPIC, bytes(100), partition=number % PARTITIONS)
            producer.poll(0)
        producer.flush(PATIENCE_S)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor(1) as threads:
            self._sender = threads.submit(self._send)
            try:
                self.wait_served()
                self.longest_gap_s = 0.0
                yield
            finally:
                self._stopping.set()
                self._sender.result()

    def wait_served(self) -> None:
        """Return when each partition has acknowledged a record that was sent after this call."""
        now_s = time.monotonic()
        wait(
            lambda: self._sender.done() or all(self._sent_s.get(i, 0) > now_s for i in range(PARTITIONS)),
            "an acknowledgement from each partition",
        )


def wait_whole(servers: str) -> None:
    """Return when all replicas are in sync, and each partition has its preferred leader."""
    with Admin(servers) as admin:

        def is_whole() -> bool:
            with contextlib.suppress(KafkaError):  # a restarted node may not know the topic yet
                partitions = admin.topics.describe(TOPIC)[0].partitions.values()
                return all(len(each.isr) == 3 for each in partitions) and not admin.replicas.elect_leaders()
            return False

        wait(is_whole, "three in-sync replicas")
