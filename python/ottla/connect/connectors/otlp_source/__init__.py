"""The OpenTelemetry source: OTLP over HTTP and gRPC on one port. Requires `ottla[opentelemetry]`."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import Annotated, Any, Final
from urllib.parse import quote

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import Receive, Scope, Send

from ottla.connect.api import BYTES, Connector, Setting, SourceRecord
from ottla.connect.connectors.http_push import RECORD_BYTES, EndpointConfig, EndpointTask, Rejected
from ottla.connect.connectors.otlp_source.signals import flat_size, flattened, memory_bytes, parse, with_valid_text

log = logging.getLogger("ottla.connect.otlp")

_GRPC: Final = "/opentelemetry.proto.collector."
_SIGNALS: Final = {
    "/v1/logs": "logs",
    "/v1/metrics": "metrics",
    "/v1/traces": "spans",
    _GRPC + "logs.v1.LogsService/Export": "logs",
    _GRPC + "metrics.v1.MetricsService/Export": "metrics",
    _GRPC + "trace.v1.TraceService/Export": "spans",
}
_GRPC_STATUS: Final = {400: 3, 404: 12, 408: 4, 413: 8, 415: 12, 503: 14}
_EXPANSION_MAX: Final = 8
"""The memory of a parsed request, and the repeated parts of its records, as multiples of `max.request.bytes`."""
_EXPANDED_BYTES_MIN: Final = 16 << 20
"""The limit of a small request. Each byte that it had on the network adds `_BYTES_PER_SENT_BYTE`."""
_BYTES_PER_SENT_BYTE: Final = 4096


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
    _repairs = 0

    def _parse(self, signal: str, body: bytes, *, is_json: bool, bytes_max: int) -> Any:
        try:
            return parse(signal, body, is_json=is_json)
        except ValueError:
            if (valid := with_valid_text(signal, body, is_json=is_json, bytes_max=bytes_max)) is None:
                raise
        found = parse(signal, valid, is_json=is_json)
        self._repairs += 1
        if self._repairs.bit_count() == 1:  # the 1st, 2nd, 4th, 8th and so on
            log.warning("%d requests had strings with invalid Unicode, which was replaced by ?", self._repairs)
        return found

    def records(self, request: Request, body: bytes) -> list[SourceRecord]:
        if (signal := _SIGNALS.get(request.url.path)) is None:
            raise Rejected(404, "OTLP goes to /v1/logs, /v1/metrics or /v1/traces")
        length = request.headers.get("content-length", "")
        sent_bytes = int(length) if length.isdecimal() else len(body)
        bytes_max = _EXPANDED_BYTES_MIN + min(
            _BYTES_PER_SENT_BYTE * sent_bytes, _EXPANSION_MAX * self.config.max_request_bytes
        )
        if _is_grpc(request):
            body = self.inflated(body[5:], request.headers.get("grpc-encoding") if body[:1] == b"\1" else None)
        is_json = "json" in request.headers.get("content-type", "")
        too_large = Rejected(413, f"the request expands to more than {bytes_max} bytes: send smaller batches")
        try:
            if (size_bytes := memory_bytes(signal, body, is_json=is_json, bytes_max=bytes_max)) > bytes_max:
                raise too_large
            self.reserve(request, len(body) + size_bytes)
            found = self._parse(signal, body, is_json=is_json, bytes_max=bytes_max)
        except ValueError as error:
            raise Rejected(400, f"the body is not an OTLP request: {error}") from None
        topic = self.config.topic.replace("${signal}", signal)
        if self.config.encoding == "otlp_proto":
            return [SourceRecord(topic=topic, value=found.SerializeToString(), value_schema=BYTES)]
        values, repeated_bytes = flat_size(signal, found)
        if (flat_bytes := RECORD_BYTES * values + repeated_bytes) > bytes_max:
            raise too_large
        self.reserve(request, flat_bytes)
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
