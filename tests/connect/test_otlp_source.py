"""Requests that the OpenTelemetry Collector accepts give the right records."""

from __future__ import annotations

import json
from typing import Any

import pytest
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from ottla.connect.connectors.http_push import Rejected
from ottla.connect.connectors.otlp_source import OpenTelemetryConfig, OpenTelemetryTask
from tests.connect.test_expansion import request, task_of


def values(body: bytes, content_type: str) -> list[Any]:
    task = task_of(OpenTelemetryTask, OpenTelemetryConfig())
    return [record.value for record in task.records(request("/v1/logs", content_type), body)]


def as_json(*records: dict[str, Any]) -> bytes:
    return json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]}).encode()


@pytest.mark.parametrize(("trace", "span"), [("traceId", "spanId"), ("trace_id", "span_id")])
def test_ids_are_hex_under_both_names(trace: str, span: str) -> None:
    (value,) = values(as_json({trace: "0A" * 16, span: "0b" * 8}), "application/json")
    assert (value["trace_id"], value["span_id"]) == ("0a" * 16, "0b" * 8)


def test_invalid_text_in_protobuf_costs_no_record(caplog: pytest.LogCaptureFixture) -> None:
    message = ExportLogsServiceRequest()
    records = message.resource_logs.add().scope_logs.add().log_records
    records.add().body.string_value, records.add().body.bytes_value = "é cafX", b"\xff"
    body = message.SerializeToString().replace(b"cafX", b"caf\xe9")
    assert [value["body"] for value in values(body, "application/x-protobuf")] == ["é caf?", b"\xff"]
    assert "invalid Unicode" in caplog.text
    with pytest.raises(Rejected, match="not an OTLP request"):
        values(body[:-1], "application/x-protobuf")


def test_invalid_text_in_json_costs_no_record() -> None:
    body = as_json(*({"body": {"stringValue": text}} for text in ("😀", "half \ud83d", "cafX")))
    assert [value["body"] for value in values(body, "json")] == ["😀", "half ?", "cafX"]
    assert values(body.replace(b"cafX", b"caf\xe9"), "json")[2]["body"] == "caf?"
    with pytest.raises(Rejected, match="not an OTLP request"):
        values(as_json({"traceId": "not hex"}), "json")
