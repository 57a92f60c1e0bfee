"""Transforms and predicates match the results recorded from Apache Kafka 4.3.1."""

from __future__ import annotations

import gzip
import json
from collections import defaultdict
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from ottla.connect.api import STRING, ConnectError, Header, SinkRecord, SourceRecord, optional, struct
from ottla.connect.convert.headers import Simple
from ottla.connect.convert.json import JsonConfig, JsonConverter
from ottla.connect.convert.primitive import StringConfig, StringConverter
from ottla.connect.pipeline import StageError, Transforms, configured
from ottla.connect.runtime.parts import make_parts
from ottla.connect.schema import DECIMAL, INT64, SchemaType
from ottla.connect.settings import NoConfig

CASES = Path(__file__).parents[1] / "golden" / "connect" / "transforms.jsonl.gz"
CLASSES = "org.apache.kafka.connect.transforms."
JSON = JsonConverter(JsonConfig(replace_null_with_default=False))


def written(schema: Any, value: Any) -> Any:
    try:
        data = JSON.to_bytes("topic", schema, value)
    except ConnectError:
        return "unwritable"
    return None if data is None else json.loads(data)


def record_of(case: dict[str, Any]) -> SourceRecord | SinkRecord:
    schema, value = None, None
    if case["value"] != {"schema": None, "payload": None}:
        schema, value = JSON.from_bytes("topic", json.dumps(case["value"]).encode())
    shared: dict[str, Any] = {
        "topic": "topic",
        "partition": 3,
        "key": value,
        "key_schema": schema,
        "value": value,
        "value_schema": schema,
        "timestamp_ms": 1714564800123,
        "headers": (Header("h0", "v0", STRING),),
    }
    if "sink" in case:
        return SinkRecord(offset=42, original_topic="topic", original_partition=3, **shared)
    return SourceRecord(**shared)


def outcome(case: dict[str, Any]) -> dict[str, Any]:
    name, record = CLASSES + case["class"], record_of(case)
    if "predicates" in name:
        return {"test": configured(name, "predicate", case["config"]).test(record)}
    made = configured(name, "transformation", case["config"]).apply(record)
    if made is None:
        return {"dropped": True}
    text = StringConverter(StringConfig()).to_bytes("topic", made.value_schema, made.value)
    headers = []
    for header in made.headers:
        on_wire = Simple(NoConfig()).to_bytes("topic", header.schema, header.value)
        headers.append(
            [header.key, written(header.schema, header.value), None if on_wire is None else on_wire.decode()]
        )
    return {
        "topic": made.topic,
        "key": written(made.key_schema, made.key),
        "value": written(made.value_schema, made.value),
        "text": None if text is None else text.decode(),
        "headers": headers,
    }


def recorded() -> dict[str, list[Any]]:
    found = defaultdict(list)
    for line in gzip.decompress(CASES.read_bytes()).splitlines():
        case, expected = json.loads(line)
        found[case["class"]].append((case, expected))
    return found


@pytest.mark.parametrize("cases", [pytest.param(cases, id=name) for name, cases in recorded().items()])
def test_transforms_match_kafka(cases: list[tuple[dict[str, Any], dict[str, Any]]]) -> None:
    for case, expected in cases:
        if "error" in expected:
            with pytest.raises((ValueError, ConnectError)):
                outcome(case)
        else:
            found = outcome(case)
            assert {key: found.get(key) for key in expected} == expected, case


ORDER = struct({"price": INT64, "amount": INT64, "note": optional(STRING)}, name="order")


def order(price: int, amount: int) -> SourceRecord:
    return SourceRecord(topic="orders", value={"price": price, "amount": amount, "note": None}, value_schema=ORDER)


def test_sql_builds_the_value_from_a_row_and_drops_records_without_one() -> None:
    sql = "SELECT price, price * amount AS total FROM record WHERE amount > 0"
    chain = Transforms({"transforms": "t", "transforms.t.type": "ottla.SqlTransform", "transforms.t.sql": sql})
    made = chain.apply(order(5, 3))
    assert made is not None
    assert made.value == {"price": 5, "total": 15}
    assert made.value_schema is not None
    assert {f.name: (f.schema.type, f.schema.optional) for f in made.value_schema.fields} == {
        "price": (SchemaType.INT64, False),
        "total": (SchemaType.INT64, True),
    }
    assert chain.apply(order(5, 0)) is None


def test_sql_compares_decimals_as_numbers_and_may_change_a_columns_type() -> None:
    sql = "SELECT price, 'n' || id AS id, nullif(n, 0) AS n FROM record WHERE price > 10"
    chain = Transforms({"transforms": "t", "transforms.t.type": "ottla.SqlTransform", "transforms.t.sql": sql})
    schema = struct({"price": DECIMAL(2), "id": INT64, "n": INT64})
    cheap, dear = (
        chain.apply(SourceRecord(topic="t", value={"price": Decimal(price), "id": 1, "n": 0}, value_schema=schema))
        for price in ("5.00", "10.10")
    )
    assert cheap is None
    assert dear is not None
    assert JSON.from_bytes("t", JSON.to_bytes("t", dear.value_schema, dear.value))[1] == {
        "price": Decimal("10.10"),
        "id": "n1",
        "n": None,
    }


def double(record: SourceRecord) -> SourceRecord | None:
    return record.derive(value=record.value * 2) if record.value else None


def test_a_function_in_python_is_a_transform() -> None:
    config = {"transforms": "t", "transforms.t.type": "ottla.PythonTransform"}
    chain = Transforms(config | {"transforms.t.function": f"{__name__}:double"})
    made = chain.apply(SourceRecord(topic="t", value=21))
    assert made is not None
    assert made.value == 42
    assert chain.apply(SourceRecord(topic="t", value=0)) is None
    with pytest.raises(ValueError, match="there is no function"):
        Transforms(config | {"transforms.t.function": "nowhere:double"})


def test_predicates_choose_and_errors_name_the_class() -> None:
    config = {
        "transforms": "a, b",
        "transforms.a.type": CLASSES + "Filter",
        "transforms.a.predicate": "empty",
        "transforms.b.type": CLASSES + "ExtractField$Value",
        "transforms.b.field": "missing",
        "predicates": "empty",
        "predicates.empty.type": CLASSES + "predicates.RecordIsTombstone",
    }
    chain = Transforms(config)
    assert chain.apply(SourceRecord(topic="t", value=None)) is None
    with pytest.raises(StageError) as raised:
        chain.apply(order(1, 1))
    assert (raised.value.stage, raised.value.class_name) == ("TRANSFORMATION", CLASSES + "ExtractField$Value")
    with pytest.raises(ValueError, match=r"transforms\.a\.predicate is 'nope'"):
        Transforms(config | {"transforms.a.predicate": "nope"})


@pytest.mark.parametrize("name", ["a b", "", "x" * 250, "own-configs", "connect-offsets", "__consumer_offsets"])
def test_a_record_cannot_route_itself_to_an_illegal_or_internal_topic(name: str) -> None:
    router = {"type": "RegexRouter", "regex": "to-(.*)", "replacement": "$1"}
    texts = {"name": "c", "connector.class": "FileStreamSource", "topic": "t", "transforms": "r"}
    texts |= {f"transforms.r.{key}": text for key, text in router.items()}
    worker = {"key.converter": "StringConverter", "value.converter": "StringConverter"}
    transforms = make_parts(texts, worker | {"config.storage.topic": "own-configs"}).transforms
    assert transforms.apply(SourceRecord(topic="to-orders", value=1)) is not None
    with pytest.raises(StageError, match=r"cannot be a topic's name|is an internal topic"):
        transforms.apply(SourceRecord(topic=f"to-{name}", value=1))
