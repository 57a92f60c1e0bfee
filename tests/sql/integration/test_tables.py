"""`ottla.scan` and SQL over decoded records."""

from __future__ import annotations

import json
import logging
import socket
from collections.abc import Iterable
from dataclasses import replace
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import httpx
import pytest

import ottla
from ottla._columns.column_names import substitute_name
from ottla._schemas.formats.avro_codec import AvroCodec
from ottla._schemas.logical import INFINITE
from ottla._schemas.registry.framing import ID_HEADERS, with_id
from ottla._schemas.registry.lookup import Schemas
from ottla.client import DecodeError, serializers
from ottla.client.sync import Producer
from ottla.connect import schema as connect
from ottla.connect.convert.json import JsonConfig, JsonConverter
from ottla.connect.schema_converters import AvroConverter, JsonSchemaConfig, JsonSchemaConverter, ProtobufConverter
from ottla.sql.decoded import BadRecords
from ottla.sql.session import QueryError, Session
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.thresholds import Limits


def write(broker: EmbeddedBroker, topic: str, values: Iterable[bytes | None]) -> None:
    with Producer(broker.bootstrap_servers) as producer:
        producer.send_many(values, topic=topic)


def scan(broker: EmbeddedBroker, topic: Any, **options: Any) -> list[dict[str, Any]]:
    options = {"servers": broker.bootstrap_servers, "registry": broker.registry_url} | options
    return ottla.scan(topic, **options).to_arrow().to_pylist()


def run(broker: EmbeddedBroker, query: str, **options: Any) -> tuple[list[Any], Session]:
    client, bad = {"servers": broker.bootstrap_servers}, BadRecords("raise", None, {})
    with Session(client, Schemas(broker.registry_url), bad, **options) as session, session.query(query) as result:
        return list(result.rows()), session


@pytest.mark.parametrize("converter", [AvroConverter, JsonSchemaConverter, ProtobufConverter])
def test_what_connect_wrote_is_read_and_written_back(broker: EmbeddedBroker, converter: Any) -> None:
    kinds = {"price": connect.DECIMAL(2), "day": connect.DATE, "at": connect.TIMESTAMP, "photo": connect.BYTES}
    schema = connect.struct({"after": connect.optional(connect.struct(kinds, name="Row"))}, name="Envelope")
    row = {"price": Decimal("1.50"), "day": date(2026, 1, 2), "at": datetime(2026, 1, 2, tzinfo=UTC), "photo": b"\xff"}
    topic, writer = broker.create_topic(), converter(JsonSchemaConfig(schema_registry_url=(broker.registry_url,)))
    data = writer.to_bytes(topic, schema, {"after": row})
    write(broker, topic, [data, None])
    assert [found["after"] for found in scan(broker, topic)] == [row, None]
    assert run(broker, f'select after.day from "{topic}" where after.price > 1')[0] == [(row["day"],)]
    serde = serializers.registered(broker.registry_url, subject=f"{topic}-value")
    assert writer.from_bytes(topic, serde.serialize(serde.deserialize(data)))[1] == {"after": row}


def test_a_query_decodes_only_the_columns_that_it_uses(
    broker: EmbeddedBroker, caplog: pytest.LogCaptureFixture
) -> None:
    topic = broker.create_topic()
    schema = {"type": "record", "name": "R", "fields": [{"name": name, "type": "int"} for name in "abcd"]}
    serde = serializers.avro(broker.registry_url, schema, subject=f"{topic}-value")
    write(broker, topic, [serde.serialize(dict.fromkeys("abcd", n)) for n in (1, 2)])
    with caplog.at_level(logging.DEBUG, "ottla.client.decoders"):
        assert run(broker, f'select sum(b) from "{topic}" where d > 1')[0] == [(2,)]
    reports = [each.getMessage() for each in caplog.records if each.name == "ottla.client.decoders"]
    assert reports == ["native AVRO decoded 2 records into 2 columns, and Python converted 0 values"]


def test_old_records_follow_the_latest_schema(broker: EmbeddedBroker) -> None:
    def serde(*fields: dict[str, Any]) -> Any:
        schema = {"type": "record", "name": "R", "fields": fields}
        return serializers.avro(broker.registry_url, schema, subject=f"{topic}-value")

    topic = broker.create_topic()
    old = serde({"name": "n", "type": "int"}, {"name": "gone", "type": "int"}).serialize({"n": 1, "gone": 0})
    new = serde(
        {"name": "count", "type": "double", "aliases": ["n"]}, {"name": "unit", "type": "string", "default": "g"}
    )
    write(broker, topic, [old, new.serialize({"count": 2.5, "unit": "kg"})])
    assert [(row["count"], row["unit"]) for row in scan(broker, topic)] == [(1.0, "g"), (2.5, "kg")]
    assert scan(broker, topic, schema={"gone": int}) == [{"gone": 0}, {"gone": None}]
    assert scan(broker, broker.data_dir / topic) == scan(broker, topic)


def test_bad_records_are_named_or_become_dead_letters(broker: EmbeddedBroker) -> None:
    topic, dead = broker.create_topic(), broker.create_topic()
    good = serializers.json_schema(broker.registry_url, {"type": "integer"}, subject=f"{topic}-value").serialize(1)
    write(broker, topic, [good, *(bad := [good[:5] + b'"one"', b"\0\0\0\x27\x0f", b"plain"]), good])
    for offset, problem in enumerate(['is not of type "integer"', "id 9999 is unknown", "do not begin with the id"], 1):
        with pytest.raises(DecodeError, match=f"{topic}-0 at offset {offset} cannot be decoded: .*{problem}"):
            run(broker, f'select count(*) from "{topic}" where _offset >= {offset}')
    rows = scan(broker, topic, on_decode_error="dead_letter", dead_letter_topic=dead)
    assert [(row["value"], row["_offset"]) for row in rows] == [(1, 0), (1, 4)]
    broker.assert_records(dead, bad)
    assert run(broker, f'select _value from "{topic}" where _offset = 3')[0] == [(b"plain",)]
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(ConnectionError, match=f"{topic}-0 at offset 0 .* unavailable"):
            scan(broker, topic, registry=f"http://127.0.0.1:{unused.getsockname()[1]}", on_decode_error="skip")


@pytest.fixture(scope="module")
def numbers(broker: EmbeddedBroker) -> None:
    """Three partitions of 100 records. Record `n` has the time `n` s, except that 290 has 5 s."""
    broker.create_topic("numbers", partitions=3, configs={"retention.ms": "-1"})
    with Producer(broker.bootstrap_servers) as producer:
        for n in range(300):
            value = json.dumps({"n": n, "tag": {"odd": n % 2 == 1}}).encode()
            producer.send("numbers", value, partition=n % 3, timestamp_ms=5000 if n == 290 else n * 1000)


@pytest.mark.usefixtures("numbers")
@pytest.mark.parametrize(
    ("where", "expected", "fetched", "decoded"),
    [
        ("_partition = 1 and _offset between 10 and 11", [31, 34], 2, 2),
        ("_partition in (0, 2) and _offset > 98", [297, 299], 2, 2),
        ("_offset < 0", [], 0, 0),
        ("_timestamp >= to_timestamp(298)", [298, 299], 2, 2),
        ("_timestamp > to_timestamp(4) and _timestamp <= '1970-01-01 00:00:05'", [5, 290], 295, 2),
        ("_offset = 0 or n = 7", [0, 1, 2, 7], 300, 300),
        ("tag.odd and n < 4", [1, 3], 300, 300),
    ],
)
def test_filters_limit_what_is_read(
    broker: EmbeddedBroker, where: str, expected: list[int], fetched: int, decoded: int
) -> None:
    rows, session = run(broker, f"with t as (from numbers) select n from t where {where} order by n")
    assert ([n for (n,) in rows], session.fetched, session.decoded) == (expected, fetched, decoded)


@pytest.mark.usefixtures("numbers")
def test_joins_limits_and_descriptions(broker: EmbeddedBroker) -> None:
    join = "select count(*) from numbers a join NUMBERS b using (_offset) where a._partition = 0 and b._partition > 0"
    assert run(broker, join)[0] == [(200,)]
    assert len(run(broker, "from numbers limit 2")[0]) == 2
    columns = [row[0] for row in run(broker, "describe numbers")[0]]
    assert columns == ["n", "tag", "_partition", "_offset", "_timestamp", "_key"]
    assert run(broker, "explain select n from numbers")[0]
    assert ("numbers",) in run(broker, "show tables")[0]
    with pytest.raises(QueryError, match='Did you mean "numbers"'):
        run(broker, "from number")


def test_only_committed_records_are_rows(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic("shop.ledger.json")
    with Producer(broker.bootstrap_servers, transactional_id="ledger") as producer:
        for value, end in [(b"aborted", producer.abort_transaction), (b"kept", producer.commit_transaction)]:
            producer.begin_transaction()
            producer.send_and_wait(topic, value)
            end()
        with producer.transaction():
            producer.send_and_wait(topic, b"open")
            assert run(broker, f'select value from "{topic}"')[0] == [("kept",)]


@pytest.mark.parametrize(
    "query",
    [
        "from read_text('pyproject.toml')",
        "from glob('*')",
        "from 'http://127.0.0.1:1/a.csv'",
        "copy (select 1) to 'out.csv'",
        "explain analyze copy (select 1) to 'out.csv'",
        "install httpfs",
        "attach 'other.db'",
        "select 1; select 2",
        "explain analyze set enable_external_access = true",
    ],
)
def test_an_isolated_query_reaches_only_topics(broker: EmbeddedBroker, query: str) -> None:
    with pytest.raises(QueryError, match=r"only one query|disabled|locked|requires the extension"):
        run(broker, query, isolated_bytes=1 << 28)


def test_json_with_a_schema_has_the_columns_of_its_payload(broker: EmbeddedBroker) -> None:
    topic, converter = broker.create_topic(), JsonConverter(JsonConfig())
    key = converter.to_bytes(topic, connect.struct({"id": connect.INT32}), {"id": 1})
    versions: list[tuple[dict[str, Any], dict[str, Any]]] = [
        ({"price": connect.DECIMAL(1), "photo": connect.BYTES}, {"price": Decimal("1.5"), "photo": b"\xff"}),
        ({"price": connect.DECIMAL(3), "day": connect.DATE}, {"price": Decimal("0.125"), "day": date(2026, 1, 2)}),
    ]
    with Producer(broker.bootstrap_servers) as producer:
        for kinds, row in versions:
            schema = connect.struct({"after": connect.struct(kinds)})
            producer.send(topic, converter.to_bytes(topic, schema, {"after": row}), key=key)
        producer.send(topic, None, key=key)
    rows, nulls = scan(broker, topic), dict.fromkeys(("photo", "day"))
    assert [row["after"] for row in rows] == [*(nulls | row for _, row in versions), None]
    assert {row["_key"] for row in rows} == {'{"id":1}'}
    write(broker, topic, [b'{"after": 1}'])
    with pytest.raises(DecodeError, match='offset 3 cannot be decoded: the value has no "schema"'):
        scan(broker, topic)


@pytest.mark.parametrize("converter", [AvroConverter, JsonSchemaConverter, ProtobufConverter, JsonConverter])
def test_captured_keys_and_values_have_their_types(broker: EmbeddedBroker, converter: Any) -> None:
    def named(schema: Any, name: str) -> Any:
        return replace(schema, name=f"io.debezium.{name}")

    free = named(connect.struct({"scale": connect.INT32, "value": connect.BYTES}), "data.VariableScaleDecimal")
    keyed = {"day": named(connect.INT32, "time.Date"), "price": connect.DECIMAL(2)}
    others = {"seen": named(connect.INT64, "time.MicroTimestamp"), "free": free}
    others |= {"zoned": named(connect.STRING, "time.ZonedTimestamp")}
    key = {"day": 20833, "price": Decimal("12.50")}
    row = key | {"seen": 1, "free": {"scale": 40, "value": b"\x01"}, "zoned": "2026-01-02T00:00:00Z"}
    config = (
        JsonConfig() if converter is JsonConverter else JsonSchemaConfig(schema_registry_url=(broker.registry_url,))
    )
    topic = broker.create_topic()
    with Producer(broker.bootstrap_servers) as producer:
        value = converter(config).to_bytes(topic, connect.struct(keyed | others, name="Row"), row)
        producer.send(
            topic, value, key=converter(config, is_key=True).to_bytes(topic, connect.struct(keyed, name="Key"), key)
        )
    (found,), _ = run(broker, f'select day, price, seen, free, epoch(zoned), _key from "{topic}"')
    assert found[:3] == (date(2027, 1, 15), Decimal("12.50"), datetime(1970, 1, 1, 0, 0, 0, 1))
    assert (Decimal(found[3]), *found[4:]) == (Decimal("1E-40"), 1767312000, '{"day":"2027-01-15","price":12.50}')


def register(broker: EmbeddedBroker, subject: str, text: str) -> bytes:
    """Return the prefix for a Protobuf schema's records."""
    body = {"schemaType": "PROTOBUF", "schema": f'syntax = "proto3"; {text}'}
    return with_id(httpx.post(f"{broker.registry_url}/subjects/{subject}/versions", json=body).json()["id"], b"")


def test_a_renamed_protobuf_field_is_one_column(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic()
    old, new = (register(broker, f"{topic}-value", f"message M {{ int32 {name} = 1; }}") for name in ("n", "total"))
    write(broker, topic, [old + b"\0\x08\x64", new + b"\0\x08\x05"])
    assert run(broker, f'select sum(total) from "{topic}"')[0] == [(105,)]


def test_each_message_of_a_topic_has_its_columns(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic()
    messages = "message Paid { int32 n = 1; } message Sent { string city = 1; } message Unused { bool no = 1; }"
    prefix = register(broker, f"{topic}-value", messages)
    paid = [prefix + b"\0\x08\x01"] * 1100  # more than the sample has
    write(broker, topic, [*paid, prefix + b"\2\2\x0a\4Oslo", *paid])
    query = f'select count(*), * exclude (_partition, _offset, _timestamp, _key) from "{topic}" group by all order by 1'
    assert run(broker, query)[0] == [(1, None, "Oslo", "Sent"), (2200, 1, None, "Paid")]


def test_a_schema_id_may_be_in_a_header(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic()
    data = serializers.avro(broker.registry_url, '"string"', subject=f"{topic}-value").serialize("a")
    with Producer(broker.bootstrap_servers) as producer:
        producer.send(topic, data[5:], key=data[5:], headers=[(name, data[:5]) for name in ID_HEADERS])
        producer.send(topic, data, headers=[("other", b"")])
    assert run(broker, f'select value, _key from "{topic}"')[0] == [("a", "a"), ("a", None)]


def test_json_numbers_are_not_rounded(broker: EmbeddedBroker) -> None:
    topic, numbers = broker.create_topic(), ["9007199254740993", "0.5", "0.12345678901234567890123"]
    write(broker, topic, [f'{{"n": {number}, "price": 12.50}}'.encode() for number in numbers])
    assert run(broker, f'select n, price from "{topic}"')[0] == [(number, 12.5) for number in numbers]


def test_nanoseconds_and_infinity_reach_the_result(broker: EmbeddedBroker) -> None:
    kinds = {"NanoTimestamp": connect.INT64, "MicroTimestamp": connect.INT64, "Date": connect.INT32}
    schema = connect.struct({name: replace(kind, name=f"io.debezium.time.{name}") for name, kind in kinds.items()})
    row = {"NanoTimestamp": 1, "MicroTimestamp": INFINITE["infinity"], "Date": -(2**31)}
    write(broker, topic := broker.create_topic(), [JsonConverter(JsonConfig()).to_bytes(topic, schema, row)])
    assert run(broker, f'select [NanoTimestamp] from "{topic}"')[0] == [(["1970-01-01T00:00:00.000000001"],)]
    query = f"select MicroTimestamp > '9999-01-01', Date < '0001-01-01', MicroTimestamp, Date from \"{topic}\""
    (found,), _ = run(broker, query)
    assert found == (True, True, "infinity", "-infinity")


@pytest.mark.parametrize("limit", ["SCHEMAS_MAX", "SURVEY_BYTES_MAX"])
def test_a_kind_of_record_beyond_the_survey_is_an_error_and_no_row_of_nulls(
    broker: EmbeddedBroker, limits: Limits, limit: str
) -> None:
    def framed(name: str, version: int, text: str = "") -> bytes:
        schema = {"type": "record", "name": name, "doc": str(version), "fields": [{"name": name, "type": "string"}]}
        schema["fields"] += [{"name": f"v{version}", "type": "int", "default": 0}]  # type: ignore[operator]
        url = f"{broker.registry_url}/subjects/{topic}-{name}{version}/versions"
        # Loading the certificates for each request would take most of the test's time.
        schema_id = httpx.post(url, json={"schema": json.dumps(schema)}, verify=False).json()["id"]
        return with_id(schema_id, AvroCodec({"": json.dumps(schema)}).write({name: text, f"v{version}": 1}))

    limits.lower("sql.decoded.SAMPLE_RECORDS", 2)
    topic, size = broker.create_topic(), limits.lower(f"sql.decoded.{limit}", 3)
    if limit == "SCHEMAS_MAX":
        early = [framed("a", version) for version in range(size)]
    else:
        early = [framed("a", 0, "x" * 900_000)] * (size // 900_000 + 60)
    write(broker, topic, [*early, framed("b", 0, "late")])
    with pytest.raises(DecodeError, match=f"offset {len(early)}"):
        scan(broker, topic)


def test_a_json_field_beyond_the_sample_has_a_column_if_the_newest_records_have_it(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic()
    write(broker, topic, [*[b'{"n": 1}'] * 3_000, b'{"n": 1, "new": 2}'])
    assert run(broker, f'SELECT sum(n), sum(new) FROM "{topic}"')[0] == [(3_001, 2)]


def test_an_object_with_more_names_than_become_columns_keeps_its_values(broker: EmbeddedBroker) -> None:
    topic, values = broker.create_topic(), [{f"{n}-{m}": m for m in range(400)} for n in range(3)]
    write(broker, topic, [json.dumps({"by_user": value}).encode() for value in values])
    assert [json.loads(row["by_user"]) for row in scan(broker, topic)] == values


def test_each_field_gets_a_column_whatever_its_name(broker: EmbeddedBroker) -> None:
    value = {"_offset": 1, "value_offset": 2, "x\0y": 3, "x": 4, "": 5}
    write(broker, topic := broker.create_topic(), [json.dumps(value).encode()])
    (row,) = scan(broker, topic)
    assert list(row.items())[:5] == [("value_offset_1", 1), ("value_offset", 2), ("x_y", 3), ("x", 4), ("", 5)]
    assert run(broker, f'select * exclude (_timestamp) from "{topic}"')[0] == [(1, 2, 3, 4, 5, 0, 0, None)]


def test_a_nested_name_does_not_hide_another(broker: EmbeddedBroker) -> None:
    write(broker, topic := broker.create_topic(), [json.dumps({"s": {"x\0y": 1, "x": 2}}).encode()])
    ((text,),) = run(broker, f'select s from "{topic}"')[0]
    assert json.loads(text) == {"x\0y": 1, "x": 2}


def test_a_field_does_not_take_the_column_of_one_in_another_case(
    broker: EmbeddedBroker, caplog: pytest.LogCaptureFixture
) -> None:
    write(broker, topic := broker.create_topic(), [b'{"Amount": 1000}', b'{"amount": 1}', b'{"amount": 2}'])
    lower, upper = substitute_name("amount"), substitute_name("Amount")
    assert run(broker, f'select sum({lower}), sum({upper}) from "{topic}"')[0] == [(3, 1000)]
    assert f"'amount' is the column {lower}" in caplog.text
    with pytest.raises(QueryError, match='"amount" not found'):
        run(broker, f'select sum(amount) from "{topic}"')
    assert [row["amount"] for row in scan(broker, topic)] == [None, 1, 2]
