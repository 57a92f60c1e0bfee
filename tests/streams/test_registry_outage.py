"""After a power cut, the schema registry may return later than the application that needs it."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pydantic
import pytest

from ottla._schemas.registry import client
from ottla.client import serializers
from ottla.client.sync import Producer
from ottla.streams import Materialized, Streams, StreamsBuilder
from ottla.testing.embedded import EmbeddedBroker
from tests.streams.lab import TIMEOUT_S, Lab, contents, until


class Key(pydantic.BaseModel, frozen=True):
    id: int


class Line(pydantic.BaseModel):
    item: str


@dataclass
class Outage:
    """Responds with `status` instead of the registry, once to each distinct request or to all of them."""

    status: int = 503
    is_lasting: bool = False
    has_begun: threading.Event = field(default_factory=threading.Event)
    failed_urls: set[str] = field(default_factory=set)

    def begin(self, monkeypatch: pytest.MonkeyPatch) -> None:
        send = client._send

        def fail(request: Any, credentials: Any) -> Any:
            _, url, _, _ = request
            if url in self.failed_urls and not self.is_lasting:
                return send(request, credentials)
            self.failed_urls.add(url)
            self.has_begun.set()
            return self.status, b"{}"

        monkeypatch.setattr(client, "_send", fail)


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker(tmp_path_factory.mktemp("outage") / "d", registry=True) as started:
        yield started


def application(broker: EmbeddedBroker, directory: Path, kind: str = "table") -> Streams:
    """Write one row, and return an application that has not cached its schemas."""
    lab = Lab(broker.bootstrap_servers, directory)
    topic = lab.topic("lines", 3)
    keys, values = (serializers.avro(broker.registry_url, each) for each in (Key, Line))
    with Producer(lab.servers, key_serializer=keys.serialize, value_serializer=values.serialize) as producer:
        producer.send(topic, Line(item="tea"), key=Key(id=1))
    keys, values = (serializers.avro(broker.registry_url, each) for each in (Key, Line))
    builder = StreamsBuilder()
    getattr(builder, kind)(topic, Materialized(name="lines"), key_serde=keys, value_serde=values)
    return Streams(builder.build(), lab.config())


@pytest.mark.parametrize("kind", ["table", "global_table"])
def test_each_lookup_waits_for_the_registry(
    broker: EmbeddedBroker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    streams = application(broker, tmp_path, kind)
    Outage().begin(monkeypatch)
    with streams:
        until(lambda: streams.error or contents(streams, "lines"))
        assert streams.error is None
        assert contents(streams, "lines") == {Key(id=1): Line(item="tea")}
    assert "waits, because the schema registry at" in caplog.text


def test_a_stop_ends_the_wait(broker: EmbeddedBroker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    streams = application(broker, tmp_path)
    (outage := Outage(is_lasting=True)).begin(monkeypatch)
    streams.start()
    assert outage.has_begun.wait(TIMEOUT_S)
    streams.close()
    assert "is unavailable" in str(streams.error)


def test_a_rejected_login_is_no_outage(broker: EmbeddedBroker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    streams = application(broker, tmp_path)
    Outage(status=401).begin(monkeypatch)
    streams.start()
    try:
        until(lambda: streams.error)
    finally:
        streams.close()
    assert "with 401" in str(streams.error)
