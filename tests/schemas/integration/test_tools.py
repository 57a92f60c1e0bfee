"""The command line and the console with a schema registry."""

from __future__ import annotations

import html
import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from pyarrow import parquet

from ottla._schemas.values import Branch
from ottla.client import serializers
from ottla.client.sync import Producer
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.console import serving
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until

FORM = {"hx-request": "true"}
FIELDS = [
    {"name": "country", "type": "string"},
    {"name": "amount", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
]
ORDER = {"type": "record", "name": "Order", "fields": FIELDS}
LINES = ['{"country":"DE","amount":0.50}', '{"country":"FR","amount":2.00}', '{"country":"DE","amount":7.25}']


def ottla(broker: EmbeddedBroker, *words: str, given: str = "") -> subprocess.CompletedProcess[str]:
    command = [*OTTLA, *words, "-b", broker.bootstrap_servers, "--registry", broker.registry_url]
    return subprocess.run(command, input=given, capture_output=True, text=True, timeout=120, check=False)


@pytest.fixture(scope="module", autouse=True)
def orders(broker: EmbeddedBroker, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Three good records, and one with an unknown id."""
    (file := tmp_path_factory.mktemp("schema") / "order.avsc").write_text(json.dumps(ORDER))
    done = ottla(broker, "produce", "orders", "--schema", str(file), given="\n".join([*LINES, '{"amount": "x"}']))
    assert done.returncode == 1
    assert "line 4 is not written to orders: the field 'amount' is 'x'" in done.stderr
    with Producer(broker.bootstrap_servers) as producer:
        producer.send("orders", b"\0\0\0\x27\x0f")


def test_consume_prints_json_up_to_a_bad_record(broker: EmbeddedBroker) -> None:
    done = ottla(broker, "consume", "orders", "--from-beginning", "--json")
    assert [json.loads(line)["value"] for line in done.stdout.splitlines()] == list(map(json.loads, LINES))
    assert done.returncode == 1
    assert re.fullmatch(r"ottla: orders-0 at offset 3 cannot be decoded: .*--skip-invalid.*\n", done.stderr)


@pytest.mark.slow
def test_sql_writes_parquet_only_if_it_succeeds(broker: EmbeddedBroker, tmp_path: Path) -> None:
    query = "select country, sum(amount) as total from orders group by 1 order by 1"
    failed = ottla(broker, "sql", query, "-o", str(tmp_path / "out.parquet"))
    assert (failed.returncode, "orders-0 at offset 3" in failed.stderr, list(tmp_path.iterdir())) == (1, True, [])
    done = ottla(broker, "sql", query, "-o", str(tmp_path / "out.parquet"), "--dead-letter-topic", "dead")
    assert "are not in the result: 1" in done.stderr
    assert parquet.read_table(tmp_path / "out.parquet")["total"].to_pylist() == [7.75, 2]
    broker.assert_records("dead", [b"\0\0\0\x27\x0f"])


@pytest.fixture(scope="module")
def console(broker: EmbeddedBroker) -> Iterator[httpx.Client]:
    with serving("console", "-b", broker.bootstrap_servers, "--registry", broker.registry_url) as url:
        with httpx.Client(base_url=url, timeout=120) as client:
            wait_until(lambda: "0.50" in client.get("/topics/orders/messages").text, timeout_s=120)
            yield client


def text(response: httpx.Response) -> str:
    return html.unescape(re.sub(r"<[^>]*>", "", response.text))


def test_a_filter_sees_decoded_values_and_counts_the_rest(console: httpx.Client) -> None:
    def search() -> str:
        return text(console.get("/topics/orders/messages", params={"where": "amount > 1"}))

    page = wait_until(lambda: "2.00" in (found := search()) and "is unknown" in found and found)
    assert re.findall(r'"amount": ([\d.]+)', page) == ["7.25", "2.00"]
    assert "1 record could not be decoded. The first is orders-0 at offset 3: the schema id 9999" in page


def test_a_schema_is_registered_only_after_its_check(console: httpx.Client, broker: EmbeddedBroker) -> None:
    def post(fields: list[dict[str, object]], **more: str) -> httpx.Response:
        form = {"subject": "carts-value", "type": "AVRO", "schema": json.dumps(ORDER | {"fields": fields})}
        return console.post("/schemas", data=form | more, headers=FORM)

    def digest(response: httpx.Response) -> str:
        return re.findall(r'name="checked" value="(\w+)"', response.text)[0]

    assert "Registered" in post(FIELDS, checked=digest(post(FIELDS))).text
    rejected = post([*FIELDS, {"name": "note", "type": "string"}])
    assert ("rejects this schema" in rejected.text, 'name="checked"' in rejected.text) == (True, False)
    checked = post([*FIELDS, {"name": "note", "type": "string", "default": ""}])
    assert "Compatible at the level BACKWARD" in text(checked)
    assert re.search(r'\+ +"name": "note"', text(checked))
    assert "has changed since the last check" in post(FIELDS[:1], checked=digest(checked)).text
    assert httpx.get(f"{broker.registry_url}/subjects/carts-value/versions").json() == [1]
    broker.create_topic("carts")
    wait_until(lambda: "'colour' is not in" in text(console.post(CARTS, data={"value": '{"colour": 1}'}, headers=FORM)))
    assert console.post(CARTS, data={"value": LINES[0]}, headers=FORM).is_success
    assert console.get(f"{CARTS}/0/0?download").content[5:] == b"\x04DE\x022"


CARTS = "/topics/carts/messages"


def query(console: httpx.Client, sql: str, **more: str) -> str:
    return text(console.get("/sql", params={"query": sql} | more, headers=FORM | {"hx-trigger": "sql"}, timeout=300))


def test_the_sql_page(console: httpx.Client) -> None:
    assert "9.75" not in console.get("/sql", params={"query": "select 9.5 + 0.25"}).text, "a link runs nothing"
    total = "select sum(amount) from orders"
    page = wait_until(lambda: "time limit" not in (got := query(console, total, skip="on")) and got, timeout_s=300)
    assert ("9.75" in page, "Skipped 1 invalid record. The first: orders-0 at offset 3" in page) == (True, True)
    assert "disabled by configuration" in query(console, "from glob('*')")


def test_the_sql_page_has_limits(broker: EmbeddedBroker, tmp_path: Path) -> None:
    (config := tmp_path / "console.properties").write_text(f"sql.timeout.ms=1500\nsql.memory.bytes={256 << 20}")
    with serving("console", "-b", broker.bootstrap_servers, "--read-only", "--config", str(config)) as url:
        with httpx.Client(base_url=url, timeout=120) as client:
            assert "time limit of 1.5 s" in query(client, "select sum(hash(range)) from range(1000000000000)")
            large = "select length(repeat('x', 1000000000 + range::int)) from range(1)"
            wait_until(lambda: re.search("needs more memory|lack of memory", query(client, large)), timeout_s=300)


@pytest.mark.slow
def test_consume_is_piped_to_produce_with_a_later_message_and_a_partial_date(broker: EmbeddedBroker) -> None:
    text = """syntax = "proto3"; import "google/type/date.proto";
        message Address { string city = 1; } message Person { google.type.Date born = 1; }"""
    serde = serializers.protobuf(broker.registry_url, text, subject="people-value")
    data = serde.serialize(Branch.of("Person", {"born": {"month": 3, "day": 14}}))
    with Producer(broker.bootstrap_servers) as producer:
        producer.send("people", data)
    printed = ottla(broker, "consume", "people", "--until-end").stdout
    assert json.loads(printed) == {"born": {"year": 0, "month": 3, "day": 14}}
    ottla(broker, "produce", "copied-people", "--subject", "people-value", given=printed)
    broker.assert_records("copied-people", [data])
