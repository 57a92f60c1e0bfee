"""The OpenTelemetry source with the exporters of OpenTelemetry's own SDK."""

from __future__ import annotations

import gzip
from collections.abc import Iterator
from pathlib import Path

import grpc
import httpx
import pytest
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter as GrpcExporter
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter as HttpExporter
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SpanExportResult

from tests.systems.pipes import Pipe
from tests.systems.servers import Server, free_port

pytestmark = pytest.mark.systems

TOKEN = {"authorization": "Bearer secret"}


@pytest.fixture
def endpoint(tmp_path: Path) -> Iterator[tuple[Pipe, str]]:
    port = free_port()
    source = {"connector_class": "OpenTelemetrySource", "topic": "otlp", "port": port, "token": "secret"}
    with Pipe(tmp_path, "otlp", source=source | {"max_request_bytes": 10_000}) as pipe:
        pipe.until(Server(tmp_path, port, ()).is_ready)
        yield pipe, f"http://127.0.0.1:{port}"


@pytest.mark.parametrize("protocol", ["http", "grpc"])
def test_acknowledged_spans_survive_kills(endpoint: tuple[Pipe, str], protocol: str) -> None:
    pipe, url = endpoint
    if protocol == "grpc":
        exporter = GrpcExporter(url, headers=TOKEN, timeout=2, compression=grpc.Compression.Gzip)
    else:
        exporter = HttpExporter(url + "/v1/traces", headers=TOKEN, timeout=2)
    tracer, acknowledged = TracerProvider().get_tracer("shop"), set()

    def write() -> bool:
        span = tracer.start_span("checkout" * 50, attributes={"items": [1, 2]})
        span.end()
        if is_written := exporter.export([span]) is SpanExportResult.SUCCESS:
            acknowledged.add(f"{span.context.trace_id:032x}")
        return is_written

    pipe.until(write)
    pipe.through_kills(write, write)
    pipe.until(lambda: acknowledged <= {key for key, _ in pipe.records})
    exporter.shutdown()
    assert (pipe.values[0]["attributes"], pipe.values[0]["scope"]) == ({"items": [1, 2]}, {"name": "shop"})


def test_metrics_logs_and_bad_requests(endpoint: tuple[Pipe, str]) -> None:
    pipe, url = endpoint
    for path, headers, body, status in (
        ("/v1/logs", {}, b"", 401),
        ("/logs", TOKEN, b"", 404),
        ("/v1/logs", TOKEN, b"text", 400),
        ("/v1/logs", TOKEN | {"content-type": "application/json"}, b"[]", 400),
        ("/v1/logs", TOKEN | {"content-encoding": "gzip"}, gzip.compress(bytes(10_001)), 413),
    ):
        assert httpx.post(url + path, headers=headers, content=body, timeout=60).status_code == status
    with (
        grpc.insecure_channel(url.removeprefix("http://")) as channel,
        pytest.raises(grpc.RpcError, match="UNAUTHENTICATED"),
    ):
        channel.unary_unary("/opentelemetry.proto.collector.logs.v1.LogsService/Export")(b"", timeout=60)
    logs = {"resourceLogs": [{"scopeLogs": [{"logRecords": [{"traceId": "ab" * 16, "body": {"stringValue": "hi"}}]}]}]}
    assert httpx.post(url + "/v1/logs", headers=TOKEN, json=logs, timeout=60).json() == {}
    provider = MeterProvider([PeriodicExportingMetricReader(OTLPMetricExporter(url + "/v1/metrics", headers=TOKEN))])
    provider.get_meter("shop").create_counter("orders").add(3, {"city": "Prague"})
    provider.shutdown()
    pipe.until(lambda: len(pipe.records) >= 2)
    log, point = pipe.values[:2]
    assert (log["trace_id"], log["body"]) == ("ab" * 16, "hi")
    assert (point["name"], point["type"], point["value"], point["attributes"]) == (
        "orders",
        "sum",
        3,
        {"city": "Prague"},
    )
