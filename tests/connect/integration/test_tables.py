"""`ottla tables sync` and `IcebergSink` on a broker, with a registry."""

from __future__ import annotations

import json
import random
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, time
from decimal import Decimal
from pathlib import Path
from typing import Any

import pydantic
import pytest

from ottla import embedded
from ottla._columns.cells import Budget
from ottla._schemas.registry.client import run
from ottla._schemas.registry.core import Registry
from ottla._schemas.registry.framing import with_id
from ottla.client import NewTopic, TopicPartition, serializers
from ottla.client.sync import Admin, Consumer, Producer
from ottla.connect import api
from ottla.connect.connectors.files.config import FilesConfig
from ottla.connect.connectors.files.formats import Encoder
from ottla.connect.pipeline import configured
from ottla.testing.embedded import EmbeddedBroker
from tests.kit import tables
from tests.kit.commands import Ottla, Ran, ottla
from tests.kit.connect_worker import alone
from tests.kit.operating import OTTLA
from tests.kit.sinks import records_of, rows_of
from tests.kit.thresholds import Limits
from tests.kit.waiting import wait_until

__all__ = ["ottla"]


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with embedded(registry=True) as running:
        yield running


UNWRITABLE = {"half": "\ud800"}
"""Parquet cannot hold a lone surrogate, so a table rejects a record with this field unless `REPAIR` removes it."""
REPAIR = {"transforms": "r", "transforms.r.type": "ReplaceField$Value", "transforms.r.exclude": "half"}


class Lab:
    """A topic and its table."""

    def __init__(self, servers: str, topic: str, directory: Path, command: Ottla) -> None:
        self.servers, self.topic, self.location, self._run = servers, topic, directory / "table", command
        self.create()

    def create(self, partitions: int = 1) -> None:
        with Admin(self.servers) as admin:
            admin.topics.create([NewTopic(name=self.topic, partitions=partitions)])

    def write(self, *values: Any, keys: Sequence[bytes | None] | None = None, partition: int = 0, **more: Any) -> None:
        with Producer(self.servers) as producer:
            for value, key in zip(values, keys or [None] * len(values), strict=True):
                data = json.dumps(value).encode() if isinstance(value, dict) else value
                producer.send(self.topic, data, key=key, partition=partition, **more)

    def sync(self, *options: str) -> Ran:
        words = "--location", f"file://{self.location}", "--until-end", "-b", self.servers
        return self._run("tables", "sync", self.topic, *words, *options)

    def synced(self, *options: str) -> tables.Rows:
        ran = self.sync(*options)
        assert ran.status == 0, ran.err
        return tables.read(self.location)

    def failure(self, *options: str) -> str:
        ran = self.sync(*options)
        assert (ran.status, ran.err.count("\n")) == (1, 1), ran.err
        return ran.err

    def dead_letters(self) -> list[dict[str, bytes]]:
        with Consumer(self.servers, auto_offset_reset="earliest") as consumer:
            consumer.assign([TopicPartition(f"{self.topic}-dead", 0)])
            return [dict(record.headers) for batch in consumer.read_to_end() for record in batch]


@pytest.fixture
def lab(servers: str, tmp_path: Path, ottla: Ottla, request: pytest.FixtureRequest) -> Lab:
    return Lab(servers, request.node.originalname, tmp_path, ottla)


@pytest.fixture
def registry(servers: str) -> Iterator[str]:
    command = [*OTTLA, "registry", "--port", "0", "-b", servers]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        try:
            assert process.stdout is not None
            yield process.stdout.readline().split()[-1]
        finally:
            process.kill()


def test_only_committed_records_arrive_once(lab: Lab) -> None:
    assert lab.synced() == []
    with Producer(lab.servers, transactional_id="t") as producer:
        for number in range(4):
            with suppress(ZeroDivisionError), producer.transaction():
                value = b'{"n": %d}' % number
                producer.send_and_wait(lab.topic, value, key=b"k", headers=[("h", b"v")], timestamp_ms=5)
                if number == 1:
                    raise ZeroDivisionError
                if number == 3:
                    assert lab.sync("--json").json["records"] == 2
    wait_until(lambda: lab.synced() == [{"n": 0}, {"n": 2}, {"n": 3}])
    for row in tables.by_pyiceberg(lab.location):  # the first were converted one by one, and the last as a batch
        assert (row["_kafka_key"], row["_kafka_headers"]) == (b"k", [{"key": "h", "value": b"v"}])
        assert row["_kafka_timestamp"] == datetime(1970, 1, 1, microsecond=5000, tzinfo=UTC)


def test_known_json_is_not_converted_record_by_record(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    row = {"n": 1, "text": "2026-01-01", "list": [{"x": 1.5}]}
    lab.write(row | {"null": None, "empty": []}, keys=[b"a"])
    with monkeypatch.context() as patch:
        lab.synced("--upsert")
        patch.delattr("ottla.connect.connectors.iceberg.rows.converted")
        lab.write(row, None, row | {"n": 2}, row, None, keys=[b"b", b"a", b"b", b"\0\0\0\0\0\0\0\1", b"unknown"])
        absent = {"null": None, "empty": None}
        assert lab.synced("--upsert") == [row | {"n": 2} | absent, row | absent]


def test_a_bad_record_stops_the_sync_or_becomes_a_dead_letter(lab: Lab) -> None:
    lab.write({"n": 0, "x": 0.5, "s": ""})
    lab.synced()
    bad = [b'{"s": "\\ud800"}', b"{", b"\0\0\0\0\7x", b'{"s": "\xff"}', b'{"x": 1.}', b'{"n": 1}{"n": 2}']
    lab.write({"n": 1}, *bad, {"n": 2})
    for _ in range(2):
        error = lab.failure()
        assert f"{lab.topic}-0@2: the value does not fit its column" in error
        assert "--dead-letter-topic" in error
        assert [row["n"] for row in tables.read(lab.location)] == [0, 1]
    options = "--dead-letter-topic", f"{lab.topic}-dead"
    assert [row["n"] for row in lab.synced(*options)] == [0, 1, 2]
    for value in bad:  # alone, each is first offered to Arrow's reader
        lab.write(value)
        assert lab.sync(*options, "--json").json["records"] == 0
    offsets = sorted(int(headers["__connect.errors.offset"]) for headers in lab.dead_letters())
    assert offsets == [*range(2, 8), *range(9, 15)]


def test_lost_records_are_never_skipped_silently(lab: Lab) -> None:
    go_on = "--set", "on.data.loss=continue"
    with Admin(lab.servers) as admin:
        lab.write({"n": 0}, {"n": 1})
        admin.topics.delete_records({TopicPartition(lab.topic, 0): 1})
        assert lab.synced() == [{"n": 1}]
        lab.write({"n": 2}, {"n": 3}, {"n": 4})
        admin.topics.delete_records({TopicPartition(lab.topic, 0): 4})
        assert f"{lab.topic}-0: the offsets 2 to 3 were deleted before they were read" in lab.failure()
        assert lab.synced(*go_on) == [{"n": 1}, {"n": 4}]
        admin.topics.delete([lab.topic])
    lab.create(partitions=2)
    lab.write(*({"n": number} for number in range(10, 17)))
    assert "was deleted and created again" in lab.failure()
    assert sorted(row["n"] for row in lab.synced(*go_on)) == [1, 4, *range(10, 17)]
    assert len(lab.synced()) == 9


def test_a_key_that_moves_to_another_partition(lab: Lab) -> None:
    with Admin(lab.servers) as admin:
        admin.topics.delete([lab.topic])
    lab.create(partitions=2)
    lab.write({"n": 2}, keys=[b"k"], partition=1, timestamp_ms=2000)
    lab.synced("--upsert")
    lab.write({"n": 1}, keys=[b"k"], timestamp_ms=1000)
    assert lab.synced("--upsert") == [{"n": 2}]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (["--set", "commit.intervals.ms=1"], "did you mean commit.interval.ms?"),
        (["--set", "nothing=1"], "there is no setting nothing"),
        (["--table", "a.b"], "has no effect without a catalog"),
        (["--location", "http://host/t"], "location is invalid"),
    ],
)
def test_invalid_options(ottla: Ottla, options: list[str], text: str) -> None:
    ran = ottla("tables", "sync", "t", "--location", "t", *options)
    assert (ran.status, text in " ".join(ran.err.replace("│", "").split())) == (2, True), ran.err


def test_columns_from_the_registry(lab: Lab, registry: str) -> None:
    def write(name: str, key: api.Schema, row: dict[str, Any], **fields: api.Schema) -> None:
        settings = {"schema.registry.url": registry}
        key_converter, converter = (configured(name, "converter", settings, is_key=key) for key in (True, False))
        data = converter.to_bytes(f"{name}{len(fields)}", api.struct(fields, name="Row"), row)
        subject = lab.topic if name == "AvroConverter" else name
        lab.write(data, keys=[key_converter.to_bytes(subject, api.struct({"id": key}, name="Key"), {"id": row["id"]})])

    moment = datetime(2026, 1, 1, tzinfo=UTC)
    write("AvroConverter", api.INT32, {"id": 1}, id=api.INT32)
    write("AvroConverter", api.INT64, {"id": 1, "at": moment}, id=api.INT64, at=api.TIMESTAMP)
    write("ProtobufConverter", api.INT32, {"id": 2, "text": "é"}, id=api.INT32, text=api.STRING)
    write("JsonSchemaConverter", api.INT32, {"id": 3, "x": 0.5}, id=api.INT32, x=api.FLOAT64)
    assert "pass --registry URL" in lab.failure("--upsert")
    down = "--upsert", "--registry", "http://127.0.0.1:1", "--set", "errors.retry.timeout=0"
    error = lab.failure(*down, "--dead-letter-topic", f"{lab.topic}-dead")
    assert f"{lab.topic}-0@0: the schema registry at http://127.0.0.1:1 is unavailable" in error
    lab.write(b"\0\0\0\7\7x", keys=[b"k"])
    assert f"{lab.topic}-0@4" in lab.failure("--upsert", "--registry", registry)
    nulls = dict.fromkeys(("at", "text", "x"))
    assert tables.read(lab.location) == [
        nulls | {"id": 1, "at": moment},
        nulls | {"id": 2, "text": "é"},
        nulls | {"id": 3, "x": 0.5},
    ]
    assert lab.dead_letters() == []
    micros = {"type": "long", "logicalType": "timestamp-micros"}
    avro = {"type": "record", "name": "Row", "fields": [{"name": "at", "type": ["null", micros]}]}
    schema_id = run(Registry([registry]).schema_id("micros", json.dumps(avro), "AVRO", register=True))
    lab.write(with_id(schema_id, b"\2\2"), keys=[b"m"])
    rows = lab.synced("--upsert", "--registry", registry, "--dead-letter-topic", f"{lab.topic}-dead")
    assert rows[3:] == [nulls | {"id": None, "at": datetime(1970, 1, 1, microsecond=1, tzinfo=UTC)}]
    assert len(lab.dead_letters()) == 1


@pytest.mark.slow
def test_the_connector_follows_the_topic_and_replays_its_dead_letters(lab: Lab, tmp_path: Path, ottla: Ottla) -> None:
    config = {
        "name": "lake",
        "connector.class": "IcebergSink",
        "topics": lab.topic,
        "location": f"file://{lab.location}",
        "commit.interval.ms": "50",
        "on.data.loss": "continue",
        "errors.tolerance": "all",
        "errors.deadletterqueue.topic.name": f"{lab.topic}-dead",
    }
    (file := tmp_path / "lake.json").write_text(json.dumps(config))

    def wait_for(*numbers: int) -> None:
        def found() -> list[int]:
            exists = (lab.location / "metadata/version-hint.text").exists()
            return sorted(row["n"] for row in tables.by_polars(lab.location)) if exists else []

        wait_until(lambda: found() == list(numbers), (tmp_path / "worker.log").read_text, timeout_s=180, pause_s=0.3)

    lab.write({"n": 1}, {"n": 2} | UNWRITABLE)
    with alone(lab.servers, tmp_path, file), Admin(lab.servers) as admin:
        wait_for(1)
        (fixed := tmp_path / "fixed.json").write_text(json.dumps(config | REPAIR))
        assert ottla("connect", "replay", fixed, "-b", lab.servers, "--json").json == {"sent": 1, "failed": 0}
        admin.topics.set_partition_count(lab.topic, 2)
        lab.write({"n": 3}, partition=1)
        wait_for(1, 2, 3)
        wait_until(lambda: admin.offsets.committed("connect-lake", [TopicPartition(lab.topic, 1)]))
        admin.topics.delete([lab.topic])
        lab.create()
        lab.write({"n": 4}, {"n": 5}, {"n": 6})
        wait_for(1, 2, 3, 4, 5, 6)
    assert "was deleted and created again" in (tmp_path / "worker.log").read_text()


def test_records_that_expand_are_committed_before_the_end_of_their_batch(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Budget.__init__, "__defaults__", (250_000,))
    monkeypatch.setattr("ottla._columns.decode.EXPANDED_BYTES_MAX", 250_000)
    monkeypatch.setattr("ottla.connect.connectors.iceberg.task.EXPANDED_BYTES_MAX", 0)
    lab.write({"a": [{f"f{number}": 1 for number in range(50)}]})
    lab.synced()
    lab.write(*({"a": [{}] * count} for count in (150, 151, 300, 152, 153, 154)))
    rows = lab.synced("--set", "max.bytes=100000", "--dead-letter-topic", f"{lab.topic}-dead")
    assert [len(row["a"]) for row in rows] == [1, 150, 151, 152, 153, 154]
    assert [letter["__connect.errors.offset"] for letter in lab.dead_letters()] == [b"3"]
    appends = [each.summary for each in tables.table_at(lab.location).snapshots() if each.summary]
    assert max(int(summary["added-records"] or 0) for summary in appends) == 2


class Payment(pydantic.BaseModel):
    amount: Decimal
    at: datetime
    opens: time
    tags: dict[str, int]
    note: str | None = None


@pytest.mark.parametrize("serde_of", [serializers.avro, serializers.protobuf, serializers.json_schema])
def test_a_class_has_the_same_columns_in_each_format(
    servers: str, tmp_path: Path, ottla: Ottla, registry: str, serde_of: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab = Lab(servers, f"payments-{serde_of.__name__}", tmp_path, ottla)
    at = datetime(2026, 1, 2, 3, 4, 5, 678901, UTC)
    payment = Payment(amount=Decimal("1.25"), at=at, opens=at.time(), tags={"a": 1})
    lab.write(serde_of(registry, Payment, subject=f"{lab.topic}-value").serialize(payment))
    monkeypatch.setenv("OTTLA_REGISTRY_URL", registry)
    assert lab.synced() == [payment.model_dump()]


def test_valid_records_of_other_producers_fit_and_invalid_ones_do_not(lab: Lab, registry: str, tmp_path: Path) -> None:
    def write(serde_of: Any, schema: Any, *values: Any) -> bytes:
        serde = serde_of(registry, schema, subject=f"{lab.topic}-{len(str(schema))}")
        lab.write(*(written := [serde.serialize(value) for value in values]))
        return bytes(written[0][:5])

    def record(name: str, **fields: Any) -> dict[str, Any]:
        return {"type": "record", "name": name, "fields": [{"name": n, "type": kind} for n, kind in fields.items()]}

    at, micros = datetime(2026, 1, 2, tzinfo=UTC), {"type": "long", "logicalType": "timestamp-micros"}
    write(serializers.avro, record("R", at=micros, u=["int", "string"]), {"at": at, "u": 1}, {"at": at, "u": "a"})
    write(serializers.avro, [record("A", a="int"), record("B", at=micros)], {"a": 1}, {"at": at})
    write(serializers.protobuf, 'syntax = "proto3"; message M { uint64 big = 1; }', {"big": 2**64 - 1})
    positive = {"type": "object", "properties": {"a": {"type": "integer", "minimum": 0}}}
    lab.write(write(serializers.json_schema, positive, {"a": 2}) + b'{"a": -1}')
    login = tmp_path / "client.properties"
    login.write_text(f"schema.registry.url={registry}\nbasic.auth.user.info=ann:secret")
    assert "-0@6: the bytes do not match" in lab.failure("--client-config", str(login))
    rows = [{name: value for name, value in row.items() if value is not None} for row in tables.read(lab.location)]
    assert [row.pop("_type", None) for row in rows] == ["R", "R", "A", "B", "M", None]
    assert [row.pop("u") for row in rows[:2]] == [{"int": 1, "string": None}, {"int": None, "string": "a"}]
    assert rows == [{"at": at}, {"at": at}, {"a": 1}, {"at": at}, {"big": 2**64 - 1}, {"a": 2}]


@pytest.mark.soak
def test_records_that_expand_beyond_the_real_bound(lab: Lab) -> None:
    lab.write({"a": [{f"f{number}": 1 for number in range(50)}]})
    lab.synced()
    lab.write(*({"a": [{}] * count} for count in (40_000, 40_001, 200_000, *range(40_002, 40_008))))
    assert lab.sync("--set", "max.bytes=100000", "--dead-letter-topic", f"{lab.topic}-dead").status == 0
    table = tables.table_at(lab.location)
    assert sorted(table.scan(selected_fields=("_kafka_offset",)).to_arrow()[0].to_pylist()) == [0, 1, 2, *range(4, 10)]
    assert [letter["__connect.errors.offset"] for letter in lab.dead_letters()] == [b"3"]
    assert max(int(each.summary["added-records"] or 0) for each in table.snapshots() if each.summary) < 8


def test_a_field_and_a_type_that_appear_after_the_sample_of_a_batch(lab: Lab) -> None:
    lab.write(*({"n": number} for number in range(150)), {"n": 0.5}, {"n": 1, "late": "x"})
    assert lab.synced()[-3:] == [{"n": 149, "late": None}, {"n": 0.5, "late": None}, {"n": 1, "late": "x"}]


def test_a_row_keeps_its_large_values_when_its_key_changes(lab: Lab) -> None:
    def event(operation: str, after: Any) -> dict[str, Any]:
        return {"op": operation, "before": None, "after": after, "source": {"connector": "postgresql"}}

    def move(old: bytes, new: bytes, number: int) -> None:
        lab.write(event("d", None), None, keys=[old, old], headers=[("__debezium.newkey", new)])
        row = {"id": number, "text": "__debezium_unavailable_value"}
        lab.write(event("c", row), keys=[new], headers=[("__debezium.oldkey", old)])

    lab.write(event("r", {"id": 1, "text": "large"}), keys=[b'{"id":1}'])
    move(b'{"id":1}', b'{"id":2}', 2)
    assert lab.synced("--upsert") == [{"id": 2, "text": "large"}]
    move(b'{"id":2}', b'{"id":3}', 3)
    assert lab.synced("--upsert") == [{"id": 3, "text": "large"}]


@pytest.mark.slow
def test_a_replay_of_several_batches_undoes_no_newer_record(
    servers: str, tmp_path: Path, ottla: Ottla, limits: Limits
) -> None:
    limits.lower("connect.runtime.replay.RECORDS_MAX", 3)
    count = limits.lower("connect.runtime.replay.KEYED_RECORDS_MAX", 3) + 5
    lab = Lab(servers, f"replayed-{count}", tmp_path, ottla)
    keys, dead = [b"%d" % number for number in range(count)], f"{lab.topic}-dead"
    lab.write({"n": 0}, keys=[b"first"])
    lab.synced("--upsert")
    # Key 0 has a dead letter in the first batch and in the last. Keys 1 and 2 have newer records.
    lab.write(*({"n": number} | UNWRITABLE for number in (*range(count), -3)), keys=[*keys, keys[0]])
    lab.write({"n": -1}, None, keys=keys[1:3])
    assert lab.synced("--upsert", "--dead-letter-topic", dead) == [{"n": 0}, {"n": -1}]
    config = {"name": "lake", "connector.class": "IcebergSink", "topics": lab.topic, "upsert": "true"}
    config |= {"location": f"file://{lab.location}", "errors.tolerance": "all"}
    config |= {"errors.deadletterqueue.topic.name": dead}
    config |= REPAIR
    config["name"] = lab.dead_letters()[0]["__connect.errors.connector.name"].decode()
    (file := tmp_path / "fixed.json").write_text(json.dumps(config))
    for sent in count - 2, 0:
        found = ottla("connect", "replay", file, "-b", servers, "--json").json
        assert (found["sent"], found["failed"]) == (sent, 0)
    assert sorted(row["n"] for row in lab.synced("--upsert")) == [-3, -1, 0, *range(3, count)]


def test_an_upsert_table_with_a_file_above_1_mib_survives_a_restart(lab: Lab) -> None:
    rows = [{"n": number, "text": random.Random(number).randbytes(3000).hex()} for number in range(1000)]
    lab.write(*rows, keys=[b"%d" % number for number in range(1000)])
    assert lab.sync("--upsert").status == 0
    assert max(file.stat().st_size for file in lab.location.glob("data/*")) > 1 << 20
    lab.write(update := {"n": 7, "text": "new"}, keys=[b"7"])
    assert lab.synced("--upsert") == [*rows[:7], *rows[8:], update]


def avro_record(name: str, **fields: Any) -> dict[str, Any]:
    parts = [{"name": key, **(part if "aliases" in part else {"type": part})} for key, part in fields.items()]
    return {"type": "record", "name": name, "fields": parts}


@pytest.mark.slow
@pytest.mark.parametrize("order", [[[0], [1], [0]], [[1], [0, 0]], [[1, 0, 0]]], ids=str)
@pytest.mark.parametrize("is_converted", [False, True], ids=["in batches", "one by one"])
@pytest.mark.parametrize("serde_of", [serializers.avro, serializers.protobuf])
def test_a_column_follows_its_field_in_any_order_of_versions(
    tmp_path: Path, ottla: Ottla, broker: EmbeddedBroker, serde_of: Any, order: list[list[int]], is_converted: bool
) -> None:
    lab = Lab(broker.bootstrap_servers, f"versions-{tmp_path.name}", tmp_path, ottla)
    schemas: list[Any] = [
        avro_record("M", n="int", text="bytes"),
        avro_record("M", total={"type": "long", "aliases": ["n"]}, text="string"),
    ]
    if serde_of is serializers.protobuf:
        fields = "int32 n = 1; bytes text = 2;", "int64 total = 1; string text = 2;"
        schemas = [f'syntax = "proto3"; message M {{ {each} }}' for each in fields]
    values = {"n": 100, "text": b"hello"}, {"total": 5, "text": "é"}
    written = [
        serde_of(broker.registry_url, schema, subject=f"{lab.topic}-{at}").serialize(value)
        for at, (schema, value) in enumerate(zip(schemas, values, strict=True))
    ]
    transform = "--set", "transforms=r", "--set", "transforms.r.type=TimestampRouter"
    for versions in order:
        lab.write(*(written[version] for version in versions))
        rows = lab.synced("--registry", broker.registry_url, *transform * is_converted)
    assert rows == [({"total": 100, "text": "hello"}, values[1])[version] for part in order for version in part]


def test_each_kind_of_record_keeps_its_name_and_its_fields(
    tmp_path: Path, ottla: Ottla, broker: EmbeddedBroker
) -> None:
    lab, url = Lab(broker.bootstrap_servers, "kinds", tmp_path, ottla), broker.registry_url

    def write(fee: str, *payloads: bytes) -> tables.Rows:
        text = f'syntax = "proto3"; message In {{ int32 n = 1; }} message Out {{ int32 {fee} = 1; int32 n = 2; }}'
        schema_id = run(Registry([url]).schema_id(f"kinds-{fee}", text, "PROTOBUF", register=True))
        lab.write(*(with_id(schema_id, payload) for payload in payloads))
        return lab.synced("--registry", url)

    deposit, withdrawal = b"\0\x08\5", b"\2\2\x08\1\x10\7"
    write("fee", deposit)
    write("fee", withdrawal, deposit)
    expected = {"n": 5, "cost": None, "_type": "In"}, {"n": 7, "cost": 1, "_type": "Out"}
    assert write("cost", withdrawal) == [*expected, *expected]


def test_a_schema_of_properties_and_alternatives(tmp_path: Path, ottla: Ottla, broker: EmbeddedBroker) -> None:
    lab, number = Lab(broker.bootstrap_servers, "alternatives", tmp_path, ottla), {"type": "integer"}
    alternatives = [{"properties": {name: number}, "required": [name]} for name in "ab"]
    schema = {"type": "object", "properties": {"id": number}, "oneOf": alternatives}
    serde = serializers.json_schema(broker.registry_url, schema, subject="alternatives-value")
    lab.write(*map(serde.serialize, ({"id": 1, "a": 2}, {"id": 3, "b": 4})))
    assert lab.synced("--registry", broker.registry_url) == [{"id": 1, "a": 2, "b": None}, {"id": 3, "a": None, "b": 4}]


@pytest.mark.parametrize("name", ["AvroConverter", "AutoConverter"])
def test_parquet_files_have_avros_types(tmp_path: Path, broker: EmbeddedBroker, name: str) -> None:
    wide = {"type": "bytes", "logicalType": "decimal", "precision": 65, "scale": 30}
    branches = [avro_record(branch, amount="int") for branch in ("In", "Out")]
    schema = avro_record("R", at={"type": "long", "logicalType": "timestamp-micros"}, wide=wide, move=branches)
    at, number = datetime(2026, 1, 2, 3, 4, 5, 678901, UTC), f"{'9' * 35}.{'1' * 30}"
    data = serializers.avro(broker.registry_url, schema, subject="parquet-value").serialize(
        {"at": at, "wide": Decimal(number), "move": ("Out", {"amount": 1})}
    )
    found, value = configured(name, "converter", {"schema.registry.url": broker.registry_url}).from_bytes("t", data)
    ((_, file),) = Encoder(FilesConfig(format="parquet")).files(records_of([value], found), print)
    assert rows_of({".parquet": file}) == [{"at": at, "wide": number, "move": {"In": None, "Out": {"amount": 1}}}]
