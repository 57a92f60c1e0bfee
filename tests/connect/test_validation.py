"""Typos are reported, secrets stay hidden, and unsupported settings are rejected."""

from __future__ import annotations

import sys
import tomllib
from pathlib import Path
from unittest.mock import patch

import pytest

from ottla._http.client import request
from ottla.connect.api import DataError
from ottla.connect.connectors.changes.config import TablesConfig, is_listed
from ottla.connect.connectors.file_stream import FileStreamSinkConfig, FileStreamSinkTask
from ottla.connect.connectors.http_sink import HttpSinkConfig
from ottla.connect.connectors.opensearch.config import OpenSearchConfig
from ottla.connect.convert.json import JsonConfig, JsonConverter
from ottla.connect.plugin_versions import version_problem
from ottla.connect.plugins import UnknownPlugin, find
from ottla.connect.runtime.sink import Context
from ottla.connect.schema_converters import RegistryConfig
from ottla.connect.secrets import masked, scrubbed
from ottla.connect.settings import InvalidConfig, read_config
from ottla.connect.validation import _ignored, errors_of, known_keys, typos, validate, warnings_of
from ottla.connect.worker_config import Worker
from tests.kit.sinks import records_of

SINK = {"name": "n", "connector.class": "HttpSink", "topics": "t", "url": "http://h"}


@pytest.mark.parametrize("written", ["flush.sise", "flsuh.size", "flush_size", "flushSize", "flush.sizes", "lush.size"])
def test_a_typo_is_reported_and_an_unrelated_setting_is_not(written: str) -> None:
    found = typos({written: "", "table.exclude.list": ""}, ["flush.size", "table.include.list"])
    assert found == [(written, f"there is no setting {written}: did you mean flush.size?")]


def test_typos_and_errors_in_converters_transforms_and_class_names() -> None:
    config = SINK | {"value.converter": "JsonConverter", "value.converter.schema.enable": "false", "transforms": "a"}
    config |= {"transforms.a.type": "MaskField$Value", "transforms.a.fields": "pin", "transforms.a.replacment": "*"}
    slips = [name for name, _ in typos(config, known_keys(config))]
    assert slips == ["transforms.a.replacment", "value.converter.schema.enable"]
    ((_, error),) = errors_of(validate(find("HttpSink"), config | {"key.converter": "AvroConverter"}, {}))
    assert "key.converter.schema.registry.url" in error
    with pytest.raises(UnknownPlugin, match="did you mean HttpSink"):
        find("HtpSink")


@pytest.mark.parametrize(
    ("name", "library", "extra"), [("MySql", "pymysql", "mysql"), ("PrometheusSink", "cramjam", "prometheus")]
)
def test_a_missing_driver_names_its_extra(monkeypatch: pytest.MonkeyPatch, name: str, library: str, extra: str) -> None:
    monkeypatch.setitem(sys.modules, library, None)
    for module in [module for module in sys.modules if module.startswith(find(name).place.partition(":")[0])]:
        monkeypatch.delitem(sys.modules, module)
    with pytest.raises(UnknownPlugin, match=rf"pip install 'ottla\[{extra}]'"):
        find(name).load()
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    assert library in str(project["optional-dependencies"][extra])


def test_json_that_would_crash_a_sink(tmp_path: Path) -> None:
    converter = JsonConverter(JsonConfig(schemas_enable=False))
    with pytest.raises(DataError, match="200 levels"):
        converter.from_bytes("t", b"[" * 201 + b"]" * 201)
    task = FileStreamSinkTask(FileStreamSinkConfig(file=str(tmp_path / "out")), Context("c", 0))
    task.start()
    task.put(records_of([converter.from_bytes("t", b"[" * 200 + b'"\\ud800"' + b"]" * 200)[1]]))
    task.stop()
    assert (tmp_path / "out").read_text() == "[" * 200 + "?" + "]" * 200 + "\n"


def test_secrets_stay_hidden(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WORD", "swordfish")
    config = SINK | {"batch.size": "${env:WORD}", "user": "${env:WORD}", "url": "ftp://ann:swordfish@h"}
    result = validate(find("HttpSink"), config, {"config.providers": "env"})
    assert result["error_count"] == 2
    assert "swordfish" not in f"{result} {masked(config)} {scrubbed('it was swordfish.', ['swordfish'])}"


@pytest.mark.parametrize(
    "url",
    [
        *("htp://ann:swordfish@h", "ann:swordfish@h", "htp://swordfish@h", "htp://h/?token=swordfish"),
        *("http://ann:swordfish/x@h", "ann:x,swordfish@h"),
    ],
)
@pytest.mark.parametrize(
    ("config_type", "name"),
    [(OpenSearchConfig, "connection.url"), (RegistryConfig, "schema.registry.url"), (HttpSinkConfig, "url")],
)
def test_no_error_quotes_the_password_in_a_url(config_type: type, name: str, url: str) -> None:
    with pytest.raises(InvalidConfig, match=name) as caught:
        read_config(config_type, {name: url})
    assert "swordfish" not in str(caught.value)
    assert url == "htp://swordfish@h" or "swordfish" not in str(masked({name: url}))


def test_a_request_does_not_quote_a_password_that_is_taken_for_a_port() -> None:
    with pytest.raises(ConnectionError, match=r"^the URL is malformed"):
        request("GET", "http://ann:swordfish/x@h", timeout_s=1)


def test_missing_certificates_are_reported(tmp_path: Path) -> None:
    result = validate(find("HttpSink"), SINK | {"ssl.ca": str(tmp_path / "missing.pem")}, {})
    assert [name for name, _ in errors_of(result)] == ["ssl.ca"]


def test_the_override_policy_holds() -> None:
    config = SINK | {"consumer.override.sasl.mechanism": "PLAIN", "consumer.override.group.id": "other"}
    result = validate(find("HttpSink"), config, {"connector.client.config.override.policy": "Principal"})
    assert [name for name, _ in errors_of(result)] == ["consumer.override.group.id"]


@pytest.mark.parametrize("name", ["rest.extension.classes", "exactly.once.source.support"])
def test_a_worker_rejects_a_guarantee_that_it_cannot_provide(name: str) -> None:
    with pytest.raises(InvalidConfig, match=name):
        Worker({name: "enabled"})


@pytest.mark.parametrize(
    ("connector", "key"),
    [
        ("MySql", "column.mask.with.12.chars"),
        ("MySql", "column.mask.hash.SHA-256.with.salt.pepper"),
        ("MySql", "table.blacklist"),
        ("Postgres", "column.truncate.to.4.chars"),
        ("Postgres", "snapshot.select.statement.overrides"),
        ("MongoDb", "field.exclude.list"),
        ("MongoDb", "column.exclude.list"),
        ("MirrorSource", "topics.blacklist"),
        ("SqlSink", "field.exclude.list"),
        ("S3Sink", "s3.sse.kms.key.id"),
    ],
)
def test_a_setting_that_protects_data_is_not_ignored(connector: str, key: str) -> None:
    plugin, named = find(connector), key.partition(".SHA")[0]
    result = validate(plugin, {"connector.class": connector, key: "a.b.c"}, {})
    assert named in dict(errors_of(result))
    assert "pepper" not in str(result)
    assert named not in dict(errors_of(validate(plugin, {"connector.class": connector, key: ""}, {})))
    with pytest.raises(InvalidConfig, match=f"{named} is not supported"):  # a stored configuration is not validated
        read_config(plugin.load().config_type, {key: "a.b.c"})


@pytest.mark.parametrize("pattern", [r"pin,card\d{1,2}", r"card\d{1\,2}, pin"])
def test_an_exclude_list_may_count_repeats(pattern: str) -> None:
    config = read_config(TablesConfig, {"topic.prefix": "db", "column.exclude.list": pattern})
    assert [name for name in ("pin", "card12", "id") if is_listed(name, None, config.column_exclude_list)] == ["id"]


def test_an_envelope_with_a_known_schema_is_still_checked() -> None:
    converter, start = JsonConverter(JsonConfig()), b'{"schema":{"type":"int32"},"payload":'
    assert [converter.from_bytes("t", start + rest)[1] for rest in (b"1}", b"2}", b" 3 }")] == [1, 2, 3]
    for rest in (b'1,"more":2}', b"1", b'"text"}', b"\xff}"):
        with pytest.raises(DataError):
            converter.from_bytes("t", start + rest)


@pytest.mark.parametrize(
    ("wanted", "is_met"),
    [
        *((text, True) for text in ("", "latest", "1.2", "[1.2.0]", "[1.0,2.0)", "(,1.2]", "(,1.0],[1.2,)")),
        *((text, False) for text in ("1.3", "[1.0]", "[1.0,1.2)", "(1.2,)", "[1.10,)", "[1.0", "x", ",")),
    ],
)
def test_version_requirements(wanted: str, is_met: bool) -> None:
    assert (version_problem(wanted, "1.2.0") is None) == is_met


def test_debeziums_settings_without_effect_are_named() -> None:
    ignored = ["max.queue.size", "schema.history.internal.kafka.topic", "transforms.a.drop.tombstones"]
    config = dict.fromkeys([*ignored, "max.batch.size", "tasks.max", "producer.override.linger.ms"], "1")
    config |= {"connector.class": "MySql", "name": "a", "column.mask.hash.MD5.with.salt.pepper": "a.b.c"}
    config |= {"transforms": "a", "transforms.a.type": "ExtractNewRecordState", "transforms.a.add.fields": "op"}
    response = validate(find("MySql", "source"), config, {})
    assert [key for key, _ in warnings_of(response)] == ignored
    assert dict(errors_of(response)).keys().isdisjoint(ignored)
    assert "pepper" not in str(response)


def test_validation_responds_as_kafka_does() -> None:
    versions = {"connector.plugin.version": "99", "value.converter.plugin.version": "99"}
    config = SINK | versions | {"value.converter": "JsonConverter", "tasks.max": "many", "batch.size": "0"}
    response = validate(find("HttpSink"), config, {})
    values = {entry["value"]["name"]: entry["value"]["value"] for entry in response["configs"]}
    assert (response["name"], values["tasks.max"], values["batch.size"]) == ("HttpSink", None, "0")
    assert dict(errors_of(response)).keys() == {*versions, "tasks.max", "batch.size"}


def test_an_error_of_a_driver_is_a_validation_error() -> None:
    config = {"name": "n", "connector.class": "HttpSink", "topics": "t", "url": "http://h"}
    with patch.object(find("HttpSink").load(), "validate", side_effect=LookupError("no such name")):
        assert "no such name" in dict(errors_of(validate(find("HttpSink"), config, {})))["connector.class"]


def test_a_dead_letter_topic_of_a_cdc_source_is_not_called_ineffective() -> None:
    config = {"errors.deadletterqueue.topic.name": "letters", "errors.deadletterqueue.topic.title": "letters"}
    ignored = _ignored(find("Postgres", "source").load().config_type, config, ())
    assert list(ignored) == ["errors.deadletterqueue.topic.title"]


@pytest.mark.parametrize("connector", ["S3Sink", "IcebergSink"])
def test_the_url_of_a_store_is_http(connector: str) -> None:
    result = validate(find(connector), {"connector.class": connector, "store.url": "file:///lake"}, {})
    assert "http://" in str(dict(errors_of(result))["store.url"])
