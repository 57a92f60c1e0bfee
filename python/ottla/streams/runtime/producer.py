"""The producer of a stream thread and its transactions. Source: Kafka's StreamsProducer."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager, suppress
from typing import Any

from ottla.client import Deliveries, OffsetAndMetadata, Producer, TopicPartition
from ottla.client.lowlevel import (
    DEAD_LETTER_PRODUCER,
    LARGE_LETTER_BYTES,
    admit_dead_letter,
    block,
    letter_bytes,
    now_ms,
)
from ottla.errors import KafkaError
from ottla.streams.core.collector import OutputRow
from ottla.streams.runtime.bridge import Bridge
from ottla.streams.runtime.client import ThreadClient
from ottla.streams.runtime.denials import naming_acls
from ottla.streams.runtime.settings import RuntimeSettings


class StreamsProducer:
    """Sends records and commits them with input offsets, under either guarantee. The methods raise KafkaError."""

    def __init__(
        self, settings: RuntimeSettings, bridge: Bridge, name: str, transactional_id: str, dead_letter_topic: str | None
    ) -> None:
        config: dict[str, object] = {
            "bootstrap.servers": settings.bootstrap_servers,
            "client.id": f"{name}-producer",
            "request.timeout.ms": settings.request_timeout_ms,
            "linger.ms": 100 if settings.exactly_once else 20,
        }
        if settings.exactly_once:
            config |= {"transactional.id": transactional_id, "transaction.timeout.ms": settings.transaction_timeout_ms}
        config |= settings.producer
        self._dead_letter_topic, self._letter_bytes_max = dead_letter_topic, LARGE_LETTER_BYTES
        if self._dead_letter_topic is not None:  # the tasks check the size of all other records
            config["max.request.size"] = DEAD_LETTER_PRODUCER["max.request.size"]
        self._producer: Producer[Any, Any] = Producer(config, client_config=settings.client_config)
        self._settings, self._bridge = settings, bridge
        self._is_initialized = self._in_transaction = False
        self._began_ms = 0

    @property
    def transaction_age_ms(self) -> int:
        """How long the current transaction has been open, or 0 if there is none."""
        return now_ms() - self._began_ms if self._in_transaction else 0

    def open(self) -> AbstractContextManager[object]:
        return self._bridge.enter(self._producer)

    def initialize(self) -> None:
        """End a transaction that an earlier process, or this one before an error, may have left open."""
        if self._settings.exactly_once and not self._is_initialized:
            self._bridge.call(self._producer.init_transactions)
            self._is_initialized = True

    def _begin(self) -> None:
        if self._settings.exactly_once and not self._in_transaction:
            self._bridge.call(self._producer.begin_transaction)
            self._in_transaction, self._began_ms = True, now_ms()

    def _admit_dead_letters(self, topic: str, rows: list[OutputRow]) -> None:
        """Raise the size limit for large dead letters in advance: a rejected one would fail the transaction."""
        size_bytes = max((letter_bytes(row[2], row[3], row[5]) for row in rows if row[0] == topic), default=0)
        if size_bytes > self._letter_bytes_max:
            self._bridge.call(admit_dead_letter, self._producer.network, topic, size_bytes)
            self._letter_bytes_max = size_bytes

    def send(self, rows: list[OutputRow]) -> Deliveries:
        if self._dead_letter_topic is not None:
            self._admit_dead_letters(self._dead_letter_topic, rows)
        self._begin()
        with naming_acls(self._settings.application_id):
            return block(self._producer.send_many(rows))  # encodes the batches here, not on the client thread

    def commit(
        self,
        client: ThreadClient,
        offsets: Mapping[TopicPartition, OffsetAndMetadata],
        identity: tuple[int, str, str | None],
    ) -> None:
        with naming_acls(application_id := self._settings.application_id):
            if self._settings.exactly_once:
                self._begin()
                self._bridge.call(self._producer.commit_transaction, application_id, offsets, identity)
                self._in_transaction = False
                return
            self._bridge.call(self._producer.flush)
        self._bridge.call(client.commit, offsets, identity)

    def abort(self) -> None:
        """Abort the transaction, if there is one. Never raises KafkaError."""
        if self._in_transaction:
            self._bridge.call(self._producer.abort_transaction)
        elif not self._settings.exactly_once:
            with suppress(KafkaError):  # the next restore must see every record that reaches the changelogs
                self._bridge.call(self._producer.flush)
        self._is_initialized = self._in_transaction = False
