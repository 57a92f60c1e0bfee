"""The OpenTelemetry source: OTLP over HTTP and gRPC on one port. Requires `ottla[opentelemetry]`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any, Final
from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import Receive, Scope, Send

from ottla.connect.api import BYTES, Connector, Setting, SourceRecord
from ottla.connect.connectors.http_push import EndpointConfig, EndpointTask, Rejected
from ottla.connect.connectors.otlp_source.signals import flattened, parse

_GRPC: Final = "/opentelemetry.proto.collector."
_SIGNALS: Final = {
    "/v1/logs": "logs",
    "/v1/metrics": "metrics",
    "/v1/traces": "spans",
    _GRPC + "logs.v1.LogsService/Export": "logs",
    _GRPC + "metrics.v1.MetricsService/Export": "metrics",
    _GRPC + "trace.v1.TraceService/Export": "spans",
}
_GRPC_STATUS: Final = {400: 3, 404: 12, 408: 4, 413: 8, 415: 12}


@dataclass(frozen=True, kw_only=True)
class OpenTelemetryConfig(EndpointConfig):
    topic: Annotated[str, Setting("The topic; ${signal} is logs, metrics or spans.")] = "otlp_${signal}"
    port: Annotated[int, Setting("The port, for HTTP and gRPC.", minimum=1, maximum=65_535)] = 4318
    max_request_bytes: Annotated[int, Setting("Larger requests are rejected.", minimum=1)] = 20 << 20
    encoding: Annotated[
        str,
        Setting(
            "flat: a record for each log record, span or data point. otlp_proto: the bytes of each request, as the "
            "Collector's Kafka exporter writes them (use ByteArrayConverter).",
            choices=("flat", "otlp_proto"),
        ),
    ] = "flat"


class _GrpcResponse:
    """An empty message, or none after an error, with the status in the trailers."""

    def __init__(self, status: int = 0, message: str = "") -> None:
        self._body = b"" if status else bytes(5)
        self._trailers = [(b"grpc-status", b"%d" % status), (b"grpc-message", quote(message).encode())]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        headers = [(b"content-type", b"application/grpc")]
        await send({"type": "http.response.start", "status": 200, "headers": headers, "trailers": True})
        await send({"type": "http.response.body", "body": self._body})
        await send({"type": "http.response.trailers", "headers": self._trailers})


def _is_grpc(request: Request) -> bool:
    return request.headers.get("content-type", "").startswith("application/grpc")


class OpenTelemetryTask(EndpointTask[OpenTelemetryConfig]):
    def records(self, request: Request, body: bytes) -> list[SourceRecord]:
        if (signal := _SIGNALS.get(request.url.path)) is None:
            raise Rejected(404, "OTLP goes to /v1/logs, /v1/metrics or /v1/traces")
        if _is_grpc(request):
            body = self.inflated(body[5:], request.headers.get("grpc-encoding") if body[:1] == b"\1" else None)
        try:
            found = parse(signal, body, is_json="json" in request.headers.get("content-type", ""))
        except ValueError as error:
            raise Rejected(400, f"the body is not an OTLP request: {error}") from None
        topic = self.config.topic.replace("${signal}", signal)
        if self.config.encoding == "otlp_proto":
            return [SourceRecord(topic=topic, value=found.SerializeToString(), value_schema=BYTES)]
        key = "name" if signal == "metrics" else "trace_id"
        return [SourceRecord(topic=topic, key=value.get(key), value=value) for value in flattened(signal, found)]

    def response(self, request: Request, rejected: Rejected | None) -> Any:
        if _is_grpc(request):
            return _GrpcResponse(_GRPC_STATUS[rejected.status], str(rejected)) if rejected else _GrpcResponse()
        if rejected:
            return JSONResponse({"code": _GRPC_STATUS[rejected.status], "message": str(rejected)}, rejected.status)
        is_json = "json" in request.headers.get("content-type", "")
        return JSONResponse({}) if is_json else Response(media_type="application/x-protobuf")


class OpenTelemetrySource(Connector[OpenTelemetryConfig]):
    """Receives logs, metrics and traces by OTLP, and acknowledges them when they are written."""

    config_type = OpenTelemetryConfig
    task_type = OpenTelemetryTask
