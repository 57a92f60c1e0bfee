"""Quix Streams: a stateful application with exactly-once processing, through confluent-kafka."""

from __future__ import annotations

from pathlib import Path

from quixstreams import Application, State

from ottla.client.sync import Producer
from ottla.testing.broker import EmbeddedBroker


def add(cents: int, state: State) -> int:
    state.set("total", total := state.get("total", 0) + cents)
    return total


def test_totals_by_key(ottla_broker: EmbeddedBroker, ottla_topic: str, tmp_path: Path) -> None:
    totals = ottla_broker.create_topic()
    with Producer(ottla_broker.bootstrap_servers) as producer:
        producer.send_many([(b"ann", b"250"), (b"ben", b"100"), (b"ann", b"50")], topic=ottla_topic)
    app = Application(
        ottla_broker.bootstrap_servers,
        consumer_group=ottla_topic,
        auto_offset_reset="earliest",
        processing_guarantee="exactly-once",
        state_dir=tmp_path,
    )
    app.dataframe(app.topic(ottla_topic)).apply(add, stateful=True).to_topic(app.topic(totals))
    app.run(count=3, timeout=60)
    ottla_broker.assert_records(totals, [("ann", 250), ("ben", 100), ("ann", 300)])
