"""Under Ottla's names, a connector without further settings loses and changes nothing. Java class names keep theirs."""

from __future__ import annotations

from decimal import Decimal
from types import SimpleNamespace
from typing import Any

import pytest

from ottla import embedded
from ottla.connect.api import INT32, STRING, SourceRecord
from ottla.connect.runtime.parts import Parts, make_parts
from ottla.connect.schema import DECIMAL, struct
from ottla.connect.worker_config import Worker
from tests.kit.packages import import_where_declared

CAPTURE = {"database.hostname": "db", "database.user": "u", "database.dbname": "shop", "topic.prefix": "db"}
DEBEZIUM = "io.debezium.connector.postgresql.PostgresConnector"
OUTBOX = {"transforms": "outbox", "transforms.outbox.type": "EventRouter"}


def parts(name: str, settings: dict[str, Any], worker: dict[str, str] | None = None) -> Parts:
    return make_parts({"name": "c", "connector.class": name, **settings}, Worker(worker or {}).converter_settings())


def test_a_truncation_reaches_the_topic() -> None:
    assert "t" not in parts("Postgres", CAPTURE).config.skipped_operations
    assert parts("Postgres", CAPTURE | OUTBOX).config.skipped_operations == ("t",)
    assert parts(DEBEZIUM, CAPTURE).config.skipped_operations == ("t",)
    import_where_declared("cassandra")
    assert parts("CassandraSource", {"topic.prefix": "db", "cdc.raw.directory": "/cdc"}).kind == "source"


def test_a_missing_log_file_stops_its_source() -> None:
    assert parts("LogFileSource", {"files": "/a.log", "topic": "logs"}).config.on_data_loss == "fail"


ROW = SourceRecord(
    topic="db.public.orders",
    key={"id": 7},
    key_schema=struct({"id": INT32}, name="Key"),
    value={"total": Decimal("12.50")},
    value_schema=struct({"total": DECIMAL(2)}, name="Value"),
)


def test_without_a_registry_a_captured_key_is_json() -> None:
    assert parts("Postgres", CAPTURE).converters.to_kafka(ROW, 0)[2:4] == (b'{"id":7}', b'{"total":"12.50"}')
    assert parts(DEBEZIUM, CAPTURE).converters.to_kafka(ROW, 0)[2] == b"Struct{id=7}"
    named = parts("Postgres", CAPTURE, {"key.converter": "StringConverter"})
    assert named.converters.to_kafka(ROW, 0)[2] == b"Struct{id=7}"
    with_schemas = parts("Postgres", CAPTURE | {"value.converter": "JsonConverter"})
    assert (with_schemas.converters.to_kafka(ROW, 0)[2] or b"").startswith(b'{"schema"')


def test_a_key_that_a_transform_extracts_stays_text() -> None:
    """A sink reads keys as text by default, so JSON's quotation marks would become part of a document's id."""
    kind = "org.apache.kafka.connect.transforms.ExtractField$Key"
    source = parts("Postgres", CAPTURE | {"transforms": "id", "transforms.id.type": kind, "transforms.id.field": "id"})
    extracted = SourceRecord(topic=ROW.topic, key="ann", key_schema=STRING, value=None)
    assert source.converters.to_kafka(extracted, 0)[2] == b"ann"


def test_with_a_registry_a_decimal_reaches_a_sink_as_a_decimal(monkeypatch: pytest.MonkeyPatch) -> None:
    def read(key: bytes | None, value: bytes | None) -> tuple[Any, Any]:
        place = {"topic": ROW.topic, "partition": 0, "offset": 0, "timestamp_ms": 0}
        record = sink.converters.from_kafka(SimpleNamespace(key=key, value=value, headers=(), **place))
        return record.key, record.value

    with embedded(registry=True) as broker:
        monkeypatch.setenv("OTTLA_REGISTRY_URL", broker.registry_url)
        sink = parts("HttpSink", {"topics": ROW.topic, "url": "http://localhost"})
        key, value = read(*parts("Postgres", CAPTURE).converters.to_kafka(ROW, 0)[2:4])
        assert (key, repr(value["total"])) == ({"id": 7}, "Decimal('12.50')")
        assert read(b"ann", b'{"a": 1}') == ("ann", {"a": 1})
