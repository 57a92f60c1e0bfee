"""Reports from users of other search connectors, replayed on OpenSearch and Elasticsearch."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from typing import Any

import httpx
import pytest
import trio

import ottla
from ottla.client import NewTopic
from ottla.client.sync import Admin, Producer
from ottla.connect import api
from ottla.connect.runtime.sink import Context
from ottla.testing.sinks import check_sink
from tests.kit.rigs.search import OpenSearchDataStream
from tests.systems.pipes import Pipe, connector
from tests.systems.servers import OpenSearch, wait_until
from tests.systems.targets import Elasticsearch

pytestmark = pytest.mark.systems

AIVEN = "io.aiven.kafka.connect.opensearch.OpensearchSinkConnector"
CONFLUENT = "io.confluent.connect.elasticsearch.ElasticsearchSinkConnector"
NUMBERS = {"mappings": {"properties": {"n": {"type": "long"}}}}


@pytest.fixture(scope="module", params=[OpenSearch, Elasticsearch])
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[OpenSearch]:
    with request.param(tmp_path_factory.mktemp("search")) as made:
        yield made


def call(server: OpenSearch, method: str, path: str, body: Any = None) -> None:
    response = httpx.request(method, server.url + path, json=body, timeout=60)
    assert response.is_success, response.text


def record(topic: str, offset: int, key: Any, value: Any, *, partition: int = 0, age_s: int = 0, **more: Any) -> Any:
    place = {"topic": topic, "original_topic": topic, "original_partition": partition, "offset": offset}
    return api.SinkRecord(key=key, value=value, timestamp_ms=int((time.time() - age_s) * 1000), **place, **more)


def write(server: OpenSearch, *records: Any, topic_id: str = "A", **settings: Any) -> list[int]:
    """Run a task for one `put`, and return the offsets of the rejected records."""
    made, context = (
        connector({"connector_class": "OpenSearchSink"} | settings, connection_url=server.url),
        Context("c", 0),
    )
    context.known_ids |= {"first": "F", "second": "S", records[0].topic: topic_id + records[0].topic}

    async def main() -> None:
        await (task := made.task_type(made.config, context)).start()
        try:
            await task.open(sorted({record.origin for record in records}))
            await task.put(records)
        finally:
            await task.stop()

    trio.run(main)
    return [record.offset for record, _ in context.reported]


def test_the_last_record_of_a_key_wins(server: OpenSearch) -> None:
    def value_after(*records: Any, **settings: Any) -> Any:
        assert write(server, *records, index_name="keyed", **settings) == []
        return server.documents("keyed").get("k", {}).get("n")

    early = record("t", 0, "k", {"n": 0}, age_s=100)
    assert value_after(early, record("t", 50, "k", {"n": 1}, age_s=50)) == 1
    assert value_after(early) == 1  # redelivered
    assert value_after(record("t", 51, "k", {"n": 2}, age_s=900)) == 2  # the producer's clock is behind
    assert value_after(record("t", 0, "k", {"n": 3}, partition=1, age_s=40)) == 3  # the key moved to a new partition
    # an older record from the key's previous partition
    assert value_after(record("t", 52, "k", {"n": -1}, age_s=45)) == 3
    assert value_after(record("t", 0, "k", {"n": 4}, age_s=999), topic_id="B") == 4  # recreated, with old timestamps
    assert value_after(record("t", 1, "k", {"n": 5}, age_s=999), topic_id="B") == 5
    assert value_after(record("first", 90, "k", {"n": 6}, age_s=9)) == 6  # two topics share the index
    assert value_after(record("second", 0, "k", {"n": 7})) == 7
    assert value_after(record("second", 1, "k", None, age_s=999)) is None


def test_a_recreated_topic_overwrites_no_document(server: OpenSearch) -> None:
    for topic_id in "ABB":
        write(server, record("events", 0, None, {"n": 1}), topic_id=topic_id, key_ignore=True)
    assert len(server.documents("events")) == 2


@pytest.mark.parametrize("peer", [AIVEN, CONFLUENT])
def test_a_recreated_topic_overwrites_no_document_with_the_ids_of_a_peer(
    server: OpenSearch, peer: str, caplog: pytest.LogCaptureFixture
) -> None:
    def write_events(topic_id: str, count: int) -> None:
        records = [record(topic, n, None, {"from": topic_id}) for n in range(count)]
        assert write(server, *records, topic_id=topic_id, connector_class=peer, key_ignore=True) == []

    topic = peer.split(".")[1]
    write_events("A", 1)
    write_events("A", 1)
    assert "earlier topic" not in caplog.text
    write_events("B", 2)
    write_events("B", 2)
    found = {name.removeprefix(topic): document["from"] for name, document in server.documents(topic).items()}
    assert found == {"+0+0": "A", f"+0+0+B{topic}": "B", "+0+1": "B"}
    assert ("earlier topic" in caplog.text, "another writer" in caplog.text) == (True, False)
    call(server, "PUT", f"/{topic}/_doc/{topic}%2B0%2B2", {"from": "Java"})
    write_events("B", 3)
    assert "documents of another writer were replaced" in caplog.text


def test_a_deleted_index_gets_its_mapping_again(server: OpenSearch, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.connect.connectors.opensearch.MAPPING_CHECK_S", 0)
    value, schema = {"text": "2026-01-02"}, api.struct({"text": api.STRING})

    def records() -> Iterator[Any]:
        yield record("day", 0, "k", value, value_schema=schema)
        call(server, "DELETE", "/day")
        yield record("day", 1, "k", value, value_schema=schema)

    async def main() -> None:
        await (task := made.task_type(made.config, Context("c", 0))).start()
        try:
            for found in records():
                await task.put([found])
        finally:
            await task.stop()

    made = connector({"connector_class": CONFLUENT}, connection_url=server.url)
    trio.run(main)
    assert server.get("/day/_mapping")["day"]["mappings"]["properties"]["text"]["type"] == "text"


def test_keyed_writes_to_an_alias_that_has_rolled_over(server: OpenSearch, caplog: pytest.LogCaptureFixture) -> None:
    call(server, "PUT", "/roll-000001", {"aliases": {"roll": {"is_write_index": True}}})
    write(server, record("roll", 0, "k", {"n": 1}))
    call(server, "POST", "/roll/_rollover")
    write(server, record("roll", 1, "k", {"n": 1}), key_ignore=True)
    assert "several indices" not in caplog.text
    write(server, record("roll", 2, "k", None))
    assert "tombstones reach only roll-000002" in caplog.text


def test_an_error_of_the_target_skips_no_record(server: OpenSearch) -> None:
    for index in ("one", "two"):
        call(server, "PUT", f"/{index}", {"aliases": {"both": {}}})
    call(server, "PUT", "/routed", {"mappings": {"_routing": {"required": True}}})
    call(server, "PUT", "/full", {"settings": {"index.blocks.read_only_allow_delete": True}})
    for index, words in (("both", "is_write_index"), ("routed", "routing"), ("a b", "Invalid"), ("full", "Free disk")):
        with pytest.raises(api.ConnectError, match=words):
            write(server, record("t", 0, "k", {}), index_name=index, behavior_on_malformed_documents="ignore")


def test_a_documents_own_error_skips_only_that_record(server: OpenSearch) -> None:
    fields = {"n": {"type": "long"}, "word": {"type": "keyword"}, "fixed": {"type": "object", "dynamic": "strict"}}
    call(server, "PUT", "/own", {"mappings": {"properties": fields}})
    deep: Any = 1
    for _ in range(30):
        deep = {"a": deep}
    values = [
        *({"n": "x"}, {"n": {"a": 1}}, {"n": 2**70}, {"n.a": 1}, {"word": "x" * 40_000}, {"fixed": {"a": 1}}),
        *({"": 1}, {".": 1}, {"_id": "x"}, {"mixed": [1, {"a": 1}]}, {"types": [1.5, "x"]}, {"kinds": ["x", 1, {}]}),
        *(deep, {f"f{n}": n for n in range(1001)}, {"n": 1}),
    ]
    for method in ("insert", "upsert"):
        records = [record("own", n, method + str(n), value) for n, value in enumerate(values)]
        assert write(server, *records, write_method=method) == list(range(len(values) - 1))
    assert list(server.documents("own").values()) == [{"n": 1}] * 2


@pytest.mark.parametrize("method", ["insert", "upsert"])
def test_an_error_is_the_documents_if_the_index_accepts_others(server: OpenSearch, method: str) -> None:
    fields = {"hint": {"type": "completion"}, "at": {"type": "geo_point"}, "runs": {"type": "nested"}}
    fields |= {"sorted": {"type": "text", "fielddata": True}, "raw": {"type": "binary", "doc_values": True}}
    index = {"mappings": {"properties": fields}, "settings": {"index.mapping.nested_objects.limit": 2}}
    call(server, "PUT", f"/odd-{method}", index)
    values = [
        *({"dates": ["2026-01-01", "2026/01/02"]}, {"in": [{"day": "2026/01/02"}, {"day": "2026-01-01"}]}),
        *({"both": ["2026-01-01", "text"]}, {"hint": "a\x1fb"}, {"at": "north"}, {"runs": [{}, {}, {}]}, {"raw": "!"}),
        *({"a.b": 1, "a": 2}, {"a..b": 1}, {"_routing": {"a": 1}}, {"flags": [True, 1]}, {"n": 1}),
    ]
    records = [record(f"odd-{method}", n, str(n), value) for n, value in enumerate(values)]
    assert sorted(write(server, *records, write_method=method)) == list(range(len(values) - 1))
    assert write(server, records[0], write_method=method) == [0]


def test_a_data_stream_that_has_rolled_over_gets_no_redelivered_record(
    server: OpenSearch, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla.connect.connectors.opensearch.cluster.SEARCHED_IDS_MAX", 3)
    if isinstance(server, Elasticsearch):
        pytest.skip("Elasticsearch's data streams are in a module that Maven Central does not have")
    template = {"index_patterns": ["rolled"], "data_stream": {}, "template": {"settings": {"refresh_interval": -1}}}
    call(server, "PUT", "/_index_template/rolled", template)
    records = [record("rolled", n, None, {"n": n}) for n in range(50)]
    for count in (30, 30, 40, 50):
        assert write(server, *records[:count], batch_size=7, key_ignore=True) == []
        assert write(server, record("rolled", 99, "k", {"dates": ["2026-01-01", "2026/01/02"]})) == [99]
        call(server, "POST", "/rolled/_rollover")
    call(server, "POST", "/rolled/_refresh")
    assert server.get("/rolled/_count")["count"] == 50


def test_a_data_stream_that_rolls_over_after_a_kill(server: OpenSearch, tmp_path: Any) -> None:
    if isinstance(server, Elasticsearch):
        pytest.skip("Elasticsearch's data streams are in a module that Maven Central does not have")

    class RollingOver(OpenSearchDataStream):
        connector = ""  # not for the other cases

        def settings(self, topic: str, address: str) -> dict[str, Any]:
            return super().settings(topic, address) | {"connector.class": "OpenSearchSink"}

        def read(self, topic: str) -> list[int]:
            call(server, "POST", f"/{topic}/_rollover")
            return super().read(topic)

    with ottla.embedded() as broker:
        check_sink(RollingOver(server, tmp_path), "kill", broker=broker)


def test_data_streams(server: OpenSearch) -> None:
    if isinstance(server, Elasticsearch):
        pytest.skip("Elasticsearch's data streams are in a module that Maven Central does not have")
    call(server, "PUT", "/_index_template/found", {"index_patterns": ["found"], "data_stream": {}})
    records = [
        record("app", 0, "k", {"at": "2026-01-02"}),
        record("app", 1, "k", {"n": 2}),
        record("app", 2, "k", None),
    ]
    for name, settings in {
        "found": {"index_name": "found"},
        "my-app": {"connector_class": AIVEN, "data_stream_enabled": True, "data_stream_prefix": "my"},
        "logs-shop-app": {"data_stream_type": "LOGS", "data_stream_dataset": "shop"},
    }.items():
        for _ in range(2):
            assert write(server, *records, data_stream_timestamp_field="at", **settings) == []
        assert server.get(f"/_data_stream/{name}")["data_streams"][0]["name"] == name
        times = {document["@timestamp"] for document in server.documents(name).values()}
        assert (len(server.documents(name)), times) == (2, {"2026-01-02", records[1].timestamp_ms})


def test_the_settings_and_defaults_of_the_peers(server: OpenSearch) -> None:
    updates = [record("peer", n, "k", value) for n, value in enumerate([{"a": 1}, {"b": 2}, None])]
    assert write(server, *updates, connector_class=AIVEN, index_write_method="upsert") == []
    assert write(server, updates[2], connector_class=CONFLUENT) == [2]
    write(server, record("peer", 3, "k", {"c": 3}), connector_class=CONFLUENT, topic_key_ignore="peer")
    assert server.documents("peer") == {"k": {"a": 1, "b": 2}, "peer+0+3": {"c": 3}}
    schema = api.struct({"text": api.STRING, "small": api.INT16, "parts": api.array(api.struct({"at": api.TIMESTAMP}))})
    value = {"text": "2026-01-02", "small": 1, "parts": []}
    write(server, record("typed", 0, "k", value, value_schema=schema), connector_class=AIVEN)
    fields = server.get("/typed/_mapping")["typed"]["mappings"]["properties"]
    types = fields["text"]["type"], fields["small"]["type"], fields["parts"]["properties"]["at"]["type"]
    assert types == ("text", "short", "date")


def test_a_replay_repairs_the_index_and_undoes_nothing(server: OpenSearch, tmp_path: Any) -> None:
    common = {
        "connector.class": "OpenSearchSink",
        "connection.url": server.url,
        "key.converter": "StringConverter",
        "value.converter": "JsonConverter",
        "value.converter.schemas.enable": "false",
        "errors.tolerance": "all",
        "errors.deadletterqueue.topic.name": "t-dlq",
        "topics": "t",
    }
    history = [
        *(("fixed", {"n": 1}), ("fixed", {"new": 1}), ("updated", {"new": 1, "n": 1}), ("deleted", {"new": 1})),
        *(("updated", {"n": 2}), ("deleted", None), ("moved", {"new": 1})),
    ]
    for index in ("t", "merged"):
        strict = {"dynamic": "strict", **NUMBERS["mappings"]}
        call(server, "PUT", f"/{index}", {"settings": {"index.gc_deletes": "0s"}, "mappings": strict})
    with Pipe(tmp_path, "unused") as pipe, Admin(servers := pipe.broker.bootstrap_servers) as admin:
        admin.topics.create([NewTopic(name="t", partitions=2)])
        with Producer(servers) as producer:
            for key, value in history:
                producer.send("t", value and json.dumps(value).encode(), key=key.encode(), partition=0)
            producer.send("t", b'{"n":3}', key=b"moved", partition=1)
        pipe.put("insert", common)
        pipe.put("upsert", common | {"index.name": "merged", "write.method": "upsert"})
        for name in ("insert", "upsert"):
            wait_until(
                lambda name=name: sum(o.offset for o in admin.offsets.committed(f"connect-{name}", None).values()) == 8,
                list,
            )

        def replay(name: str) -> Any:
            return httpx.post(f"{pipe.worker.rest.address}/connectors/{name}/replay", timeout=120).json()

        assert replay("insert") == {"sent": 0, "failed": 1, "skipped": 7}
        for index in ("t", "merged"):
            call(server, "PUT", f"/{index}/_mapping", {"dynamic": True})
        assert replay("insert") == {"sent": 1, "failed": 0}
        assert server.documents("t") == {"fixed": {"new": 1}, "updated": {"n": 2}, "moved": {"n": 3}}
        assert replay("upsert") == {"sent": 3, "failed": 0, "skipped": 6}
        assert server.documents("merged") == {
            key: {"new": 1, "n": n} for n, key in enumerate(["fixed", "updated", "moved"], 1)
        }
