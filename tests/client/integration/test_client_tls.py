"""The client's own TLS layer, and lent connections over it."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

import ottla
from ottla.client import TopicPartition, sync
from ottla.client._network.thread import client_thread
from ottla.client._network.tls import TlsLayer
from ottla.errors import KafkaError
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.certificates import Authority
from tests.kit.waiting import wait_until


class Secured(NamedTuple):
    broker: EmbeddedBroker
    address: str
    settings: dict[str, Any]


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    authority = Authority(tmp_path_factory.mktemp("tls"))
    settings = {"listeners": "PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0", "ssl.client.auth": "required"}
    with ottla.embedded(settings=settings | authority.node_settings()) as broker:
        yield Secured(broker, f"127.0.0.1:{broker.ready.listeners['SSL'].port}", authority.client_settings("ann"))


def test_records_around_the_sizes_of_tls_records_and_buffers_are_intact(secured: Secured) -> None:
    topic = secured.broker.create_topic(configs={"max.message.bytes": str(8 << 20)})
    values = [os.urandom(size) for size in (1, *range(16_200, 16_400, 7), 256 << 10, 6 << 20, 1)]
    with (
        sync.Producer(secured.address, **secured.settings) as producer,
        sync.Consumer(secured.address, auto_offset_reset="earliest", **secured.settings) as consumer,
    ):
        consumer.assign([TopicPartition(topic, 0)])
        for value in values:
            producer.send_and_wait(topic, value)
            assert [record.value for record in consumer.poll(60_000)] == [value]


def test_a_record_is_sent_while_the_client_thread_cannot_run(secured: Secured) -> None:
    topic = secured.broker.create_topic()
    with sync.Producer(secured.address, linger_ms=0, **secured.settings) as producer:
        producer.send_and_wait(topic, b"first")
        (log,) = secured.broker.data_dir.glob(f"{topic}-0/*.log")
        with client_thread().lock:
            delivery = producer.send(topic, b"second")
            wait_until(lambda: b"second" in log.read_bytes())
        assert delivery.wait().offset == 1


@pytest.mark.parametrize("is_written", [False, True])
def test_an_interrupted_write_neither_loses_nor_repeats_its_record(
    secured: Secured, monkeypatch: pytest.MonkeyPatch, is_written: bool
) -> None:
    topic, write = secured.broker.create_topic(), TlsLayer.write

    def interrupted(layer: TlsLayer, data: bytes) -> None:
        monkeypatch.undo()
        if is_written:
            write(layer, data)
        raise KeyboardInterrupt

    with sync.Producer(secured.address, retry_backoff_ms=1, **secured.settings) as producer:
        producer.send_and_wait(topic, b"a")
        monkeypatch.setattr(TlsLayer, "write", interrupted)
        with pytest.raises(KeyboardInterrupt):
            producer.send_and_wait(topic, b"b")
        producer.send_and_wait(topic, b"c")
    secured.broker.assert_records(topic, ["a", "b", "c"], timeout_s=60)


def test_records_without_acknowledgement_are_flushed_on_close(secured: Secured) -> None:
    topic = secured.broker.create_topic()
    with sync.Producer(secured.address, acks=0, **secured.settings) as producer:
        producer.send_many([bytes(100_000)] * 50, topic=topic)
    wait_until(lambda: len(secured.broker.records(topic)) == 50)


@pytest.mark.parametrize(
    ("missing", "message"),
    [("ssl_ca_location", "certificate that is not trusted"), ("ssl_certificate_location", "client's certificate")],
)
def test_a_failed_verification_is_reported(secured: Secured, missing: str, message: str) -> None:
    with sync.Admin(secured.address, **secured.settings | {missing: None}) as admin:
        with pytest.raises(KafkaError, match=message):
            admin.describe_cluster()
