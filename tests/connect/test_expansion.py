"""Small untrusted input costs Connect little memory and time."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from ottla._config.providers import fill_in
from ottla._schemas.types import DECIMAL_BYTES_MAX
from ottla.connect.api import DataError
from ottla.connect.connectors.changes.config import is_listed
from ottla.connect.connectors.http_push import HELD_BYTES_MAX, HttpPushConfig, HttpPushTask, Rejected
from ottla.connect.connectors.log_files.formats import FORMATS, regex_format
from ottla.connect.connectors.syslog.format import parse
from ottla.connect.convert.json import JsonConfig, JsonConverter
from ottla.connect.convert.logical import decimal_of
from ottla.connect.convert.text import parse_header
from ottla.connect.transform.java_dates import JavaDateFormat
from ottla.connect.transform.regex import compile_regex

N = 60_000
APACHE = "[Mon Jan 05 10:00:00 2026] "


def syslog(data: str) -> Any:
    return parse(f"<1>1 - - - - - [{data}] text".encode(), sender="", year=2026)["data"]


@pytest.mark.parametrize(
    "read",
    [
        lambda: syslog("id " + "a" * N),
        lambda: syslog("id " + 'a="\\"' * (N // 5)),
        lambda: FORMATS["apache-error"].parse(APACHE + "[" + "a" * N),
        lambda: FORMATS["apache-error"].parse(APACHE + "[core:error] [pid " + "1" * N),
        lambda: regex_format(r"(?P<words>(\w+ ?)+)!").parse("a" * N),
        lambda: parse_header("1" * N + "x"),
        lambda: parse_header("1e999999999"),
        lambda: fill_in({"a": "${" * N, "b": "${" + ":" * N}, {}),
        lambda: compile_regex("(a+)+b").fullmatch("a" * 249),
        lambda: is_listed("a" * 249, "(a*)*b", None),
        lambda: JavaDateFormat("d0d0d0d0d0d0d0d0d0d0'x'").parse("0" * N),
    ],
)
def test_text_is_read_in_linear_time(read: Callable[[], object]) -> None:
    began_s = time.thread_time()  # CPU time, which a busy host does not prolong
    with contextlib.suppress(DataError):
        read()
    assert time.thread_time() - began_s < 2


def test_syslog_keys_do_not_repeat_a_long_id() -> None:
    assert syslog('id word a="1" b="\\""') == {"id.a": "1", "id.b": '"'}
    assert syslog("i" * 1000 + ' a="1"') == {}


def test_an_apache_error_without_a_module_keeps_its_level() -> None:
    assert FORMATS["apache-error"].parse(APACHE + "[error] text")["level"] == "error"


def test_a_json_envelope_may_not_multiply_its_fields() -> None:
    fields = [{"field": f"f{i}", "type": "int8", "optional": True} for i in range(2000)]
    schema = {"type": "array", "items": {"type": "struct", "fields": fields}}
    converter = JsonConverter(JsonConfig())
    assert len(converter.from_bytes("t", json.dumps({"schema": schema, "payload": [{}]}).encode())[1][0]) == 2000
    with pytest.raises(DataError, match="may expand"):
        converter.from_bytes("t", json.dumps({"schema": schema, "payload": [{}] * 3000}).encode())


@pytest.mark.parametrize("shape", ["name", "default", "element"])
def test_a_json_envelope_may_not_multiply_a_name_or_a_default(shape: str) -> None:
    text = {"type": "string", "optional": True} | ({} if shape == "name" else {"default": "x" * 100_000})
    field = {"field": "x" * 100_000 if shape == "name" else "a", **text}
    items, element = (text, None) if shape == "element" else ({"type": "struct", "fields": [field]}, {})

    def read(count: int) -> Any:
        envelope = {"schema": {"type": "array", "items": items}, "payload": [element] * count}
        return JsonConverter(JsonConfig()).from_bytes("t", json.dumps(envelope).encode())[1]

    assert len(read(200)) == 200
    with pytest.raises(DataError, match="may expand"):
        read(10_000)


def test_a_decimal_has_a_size_limit() -> None:
    with pytest.raises(DataError, match="at most"):
        decimal_of(bytes(DECIMAL_BYTES_MAX + 1), 0)


def task_of(kind: Any, config: Any) -> Any:
    task = kind.__new__(kind)
    task.config, task._held = config, {}
    return task


def request(path: str, content_type: str) -> Any:
    return SimpleNamespace(
        url=SimpleNamespace(path=path), headers={"content-type": content_type, "content-length": "1000"}
    )


def test_the_push_source_limits_the_records_of_a_request_and_of_all() -> None:
    task, first, second = task_of(HttpPushTask, HttpPushConfig(topic="t")), request("/", "json"), request("/", "json")
    with pytest.raises(Rejected, match="50000 records"):
        task.records(first, json.dumps([0] * 50_001).encode())
    task.reserve(first, HELD_BYTES_MAX)
    with pytest.raises(Rejected, match="retry later"):
        task.records(second, b"[0]")


def test_an_otlp_request_is_limited_by_what_it_expands_to() -> None:
    from opentelemetry.proto.collector.logs.v1 import logs_service_pb2 as logs

    from ottla.connect.connectors.otlp_source import OpenTelemetryConfig, OpenTelemetryTask

    def records(count: int, resource: str = "") -> list[Any]:
        message = logs.ExportLogsServiceRequest()
        part = message.resource_logs.add()
        part.resource.attributes.add(key=resource)
        scope = part.scope_logs.add()
        scope.MergeFromString(b"\x12\0" * count)
        task = task_of(OpenTelemetryTask, OpenTelemetryConfig())
        return list(task.records(request("/v1/logs", "application/x-protobuf"), message.SerializeToString()))

    assert len(records(8192, "x" * 1000)) == 8192
    for count, resource in ((200_000, ""), (50_000, ""), (1000, "x" * 100_000)):
        with pytest.raises(Rejected, match="expands to more than"):
            records(count, resource)
