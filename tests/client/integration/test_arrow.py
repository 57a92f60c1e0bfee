"""Topics as columns, for Polars, DuckDB, pandas and pyarrow."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import ottla
from ottla.client import RecordSlice, TopicPartition
from ottla.client.sync import Consumer, Producer
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.embedded import EmbeddedBroker

START_MS = 1_700_000_000_000
PRICES = pa.schema([("item", pa.string()), ("price", pa.float64())])


@pytest.fixture(scope="module")
def data_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("arrow") / "data"


@pytest.fixture(scope="module")
def broker(data_dir: Path) -> Iterator[EmbeddedBroker]:
    """`sales` has ten records in each of two partitions, a minute apart, in segments of a few records."""
    with ottla.embedded(data_dir) as broker:
        configs = {"retention.ms": "-1", "segment.bytes": "1048576", "segment.ms": "60000"}
        broker.create_topic("sales", partitions=2, configs=configs)
        with Producer(broker.bootstrap_servers) as producer:
            for i in range(10):
                for partition in range(2):
                    value = json.dumps({"item": f"i{i}", "price": i / 2, "more": [i]}).encode()
                    at = START_MS + i * 60_000
                    headers = {"n": b"%d" % i}
                    producer.send("sales", value, key=b"k", partition=partition, timestamp_ms=at, headers=headers)
                producer.flush()
        yield broker


def test_a_consumer_returns_columns(broker: EmbeddedBroker) -> None:
    with Consumer(broker.bootstrap_servers, auto_offset_reset="earliest") as consumer:
        consumer.assign([TopicPartition("sales", 1)])
        batch = next(consumer.arrow())
        rows = batch.to_pylist()
        assert batch.schema.names == ["key", "value", "offset", "timestamp", "partition", "headers"]
        assert batch.schema.metadata == {b"topic": b"sales"}
        assert rows[0]["headers"] == [{"key": "n", "value": b"0"}]
        assert rows[0]["timestamp"] == datetime.fromtimestamp(START_MS / 1000, UTC)
        assert consumer.position(TopicPartition("sales", 1)) == len(rows)


def test_values_in_json_become_columns(broker: EmbeddedBroker) -> None:
    table = ottla.scan("sales", servers=broker.bootstrap_servers, schema=PRICES, partitions=[0]).to_arrow()
    assert table.schema == PRICES
    assert table.column("price").to_pylist() == [i / 2 for i in range(10)]


def test_polars_duckdb_and_pandas_read_a_topic(broker: EmbeddedBroker) -> None:
    scan = ottla.scan("sales", servers=broker.bootstrap_servers, schema=PRICES)
    assert pl.DataFrame(scan)["price"].sum() == 45
    assert duckdb.sql("select count(*), max(item) from scan").fetchall() == [(20, "i9")]
    assert pd.DataFrame.from_arrow(scan)["price"].sum() == 45


MINUTE_3 = datetime.fromtimestamp(START_MS / 1000 + 180, UTC)
RANGES = [
    ({"from_": 3, "to": 5}, [3, 3, 4, 4]),
    ({"from_": MINUTE_3, "to": 4}, [3, 3]),
    ({"from_": {0: 9}, "to": {1: 1}}, [0, 9]),
    ({"from_": 8, "partitions": [1]}, [8, 9]),
    ({"to": MINUTE_3, "partitions": [0]}, [0, 1, 2]),
    ({"from_": datetime.now(UTC)}, []),
]


@pytest.mark.parametrize(("how", "offsets"), RANGES)
def test_ranges_mean_the_same_with_a_server_and_without(
    broker: EmbeddedBroker, data_dir: Path, how: dict[str, object], offsets: list[int]
) -> None:
    live = ottla.scan("sales", servers=broker.bootstrap_servers, **how)  # type: ignore[arg-type]
    offline = ottla.scan(data_dir / "sales", **how)  # type: ignore[arg-type]
    assert sorted(live.to_arrow().column("offset").to_pylist()) == offsets
    assert sorted(offline.to_arrow().column("offset").to_pylist()) == offsets


def test_aborted_records_are_left_out_of_files_too(broker: EmbeddedBroker, data_dir: Path) -> None:
    topic = broker.create_topic()
    with Producer(broker.bootstrap_servers, transactional_id="t") as producer:
        producer.begin_transaction()
        producer.send_and_wait(topic, b"aborted")
        producer.abort_transaction()
        with producer.transaction():
            producer.send_and_wait(topic, b"committed")
    for source in (topic, data_dir / topic, data_dir / f"{topic}-0"):
        table = ottla.scan(source, servers=broker.bootstrap_servers).to_arrow()
        assert table.column("value").to_pylist() == [b"committed"], source


def test_tables_become_records(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic()
    with Producer(broker.bootstrap_servers) as producer:
        frame = pl.DataFrame({"key": ["ann", None], "value": [b"1", b"2"], "timestamp": [START_MS, START_MS + 1]})
        assert producer.send_arrow(frame, topic=topic).wait() == 2
        producer.send_arrow(pa.table({"item": ["x"], "price": [1.5]}), topic=topic).wait()
    records = broker.assert_records(topic, [("ann", "1"), (None, "2"), (None, '{"item": "x", "price": 1.5}')])
    assert [record.timestamp_ms for record in records[:2]] == [START_MS, START_MS + 1]


def test_unscannable_input_is_reported(broker: EmbeddedBroker, data_dir: Path) -> None:
    with pytest.raises(KafkaError) as caught:
        ottla.scan("seles", servers=broker.bootstrap_servers).to_arrow()
    assert caught.value.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    topic = broker.create_topic()
    with Producer(broker.bootstrap_servers) as producer:
        producer.send_and_wait(topic, b"no JSON")
    with pytest.raises(ValueError, match=f"{topic}, from offset 0 to 0: a value is no JSON object"):
        list(ottla.scan(topic, servers=broker.bootstrap_servers, schema=PRICES).batches())
    with pytest.raises(ValueError, match=r"scan one of .*sales.* as .*/TOPIC"):
        ottla.scan(data_dir).to_arrow()


def test_polars_takes_batches_without_pyarrow(broker: EmbeddedBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.client._consumer.arrow._HAS_PYARROW", False)
    with Consumer(broker.bootstrap_servers, auto_offset_reset="earliest") as consumer:
        consumer.assign([TopicPartition("sales", 1)])
        batch = next(consumer.arrow())
    assert isinstance(batch, RecordSlice)
    assert pl.DataFrame(batch).select("key", "offset", "partition").row(0) == (b"k", 0, 1)


def test_files_show_neither_open_transactions_nor_deleted_records(tmp_path: Path) -> None:
    with ottla.embedded(tmp_path / "d") as broker, Producer(broker.bootstrap_servers, transactional_id="t") as producer:
        with producer.transaction():
            producer.send_many([b"deleted", b"kept"], topic="t")
        producer.begin_transaction()
        producer.send_and_wait("t", b"open")
        assert ottla.scan(tmp_path / "d/t").to_arrow()["value"].to_pylist() == [b"deleted", b"kept"]
        broker.admin.topics.delete_records({TopicPartition("t", 0): 1})
        broker.stop()
        assert ottla.scan(tmp_path / "d/t").to_arrow()["value"].to_pylist() == [b"kept"]
        broker.start()


def test_a_scan_names_a_wrong_bound_and_a_missing_directory(data_dir: Path) -> None:
    with pytest.raises(TypeError, match="from_="):
        ottla.scan(data_dir / "sales", from_=datetime.now(UTC).date())  # a date must not be silently ignored
    with pytest.raises(FileNotFoundError, match="sails"):
        next(ottla.scan(data_dir / "sails").batches())


def test_binary_columns_become_base64_in_json(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic()
    with Producer(broker.bootstrap_servers) as producer:
        producer.send_arrow(pa.table({"picture": [b"\xff"]}), topic=topic)
    broker.assert_records(topic, ['{"picture": "/w=="}'])
