"""Conversion of OTLP export requests to plain values, one per log record, span or data point."""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from google.protobuf import json_format
from google.protobuf.message import DecodeError
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from ottla.connect.connectors.otlp_source.size import json_memory_bytes, protobuf_memory_bytes

_REQUESTS: Final[dict[str, Any]] = {
    "logs": ExportLogsServiceRequest,
    "metrics": ExportMetricsServiceRequest,
    "spans": ExportTraceServiceRequest,
}
_IDS: Final = frozenset({"traceId", "spanId", "parentSpanId", "trace_id", "span_id", "parent_span_id"})
"""The parser also accepts the names of the `.proto` files, and would read their hex digits as base64."""
_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")


def _with_base64_ids(found: dict[str, Any]) -> dict[str, Any]:
    """Re-encode the hex ids of OTLP's JSON as base64, which Protobuf's JSON parser expects."""
    return found | {name: b64encode(bytes.fromhex(found[name] or "")).decode() for name in _IDS & found.keys()}


def memory_bytes(signal: str, body: bytes, *, is_json: bool, bytes_max: int) -> int:
    """Estimate the memory of a parsed request, without its strings. May raise `ValueError`."""
    return json_memory_bytes(body) if is_json else protobuf_memory_bytes(body, _REQUESTS[signal].DESCRIPTOR, bytes_max)


def flat_size(signal: str, request: Any) -> tuple[int, int]:
    """Return the number of values that `flattened` yields, and the bytes of the parts that they repeat."""
    values = repeated_bytes = 0
    for resource in getattr(request, "resource_" + signal):
        resource_bytes = resource.resource.ByteSize()
        for scope in getattr(resource, "scope_" + signal):
            count = 0 if signal == "metrics" else len(getattr(scope, "log_records" if signal == "logs" else signal))
            for metric in scope.metrics if signal == "metrics" else ():
                points = len(getattr(metric, kind).data_points) if (kind := metric.WhichOneof("data")) else 0
                count += points
                repeated_bytes += points * (len(metric.name) + len(metric.description) + len(metric.unit))
            values += count
            repeated_bytes += count * (resource_bytes + scope.scope.ByteSize())
    return values, repeated_bytes


def parse(signal: str, body: bytes, *, is_json: bool) -> Any:
    """Parse an export request. `signal` is logs, metrics or spans.

    Raises:
        ValueError: The body is malformed.
    """
    try:
        request = _REQUESTS[signal]()
        if not is_json:
            return request.FromString(body)
        found = json.loads(body, object_hook=_with_base64_ids)
        return json_format.ParseDict({**found}, request, ignore_unknown_fields=True)
    except (DecodeError, json_format.ParseError, TypeError, RecursionError) as error:
        raise ValueError(str(error)) from error


def with_valid_text(signal: str, body: bytes, *, is_json: bool, bytes_max: int) -> bytes | None:
    """Return the request with `?` for invalid Unicode in its strings, or None if there is none. May raise `ValueError`.

    The Collector forwards such strings, and discards a whole batch that is rejected.
    """
    if is_json:
        with suppress(RecursionError):
            text = json.dumps(json.loads(body.decode(errors="surrogateescape")), ensure_ascii=False)
            return text.encode(errors="replace") if _SURROGATE.search(text) else None
        return None
    valid = bytearray(body)

    def on_string(place: slice) -> None:
        valid[place] = body[place].decode(errors="surrogateescape").encode(errors="replace")  # of the same length

    protobuf_memory_bytes(body, _REQUESTS[signal].DESCRIPTOR, bytes_max, on_string)
    return None if valid == body else bytes(valid)


def _any_value(value: Any) -> Any:
    kind = value.WhichOneof("value")
    if kind == "array_value":
        return [_any_value(item) for item in value.array_value.values]
    if kind == "kvlist_value":
        return {pair.key: _any_value(pair.value) for pair in value.kvlist_value.values}
    return kind and getattr(value, kind)


def _plain(value: Any, name: str = "") -> Any:
    if isinstance(value, str | int | float | bytes):
        return value.hex() if isinstance(value, bytes) else value
    if name.endswith("attributes"):
        return {pair.key: _any_value(pair.value) for pair in value}
    if name == "body":
        return _any_value(value)
    if hasattr(value, "ListFields"):
        return {field.name: _plain(item, field.name) for field, item in value.ListFields()}
    return [_plain(item) for item in value]


def flattened(signal: str, request: Any) -> Iterator[dict[str, Any]]:
    """Yield values with OTLP's field names, plus `resource` and `scope`. Numeric data points have `value`."""
    for resource in getattr(request, "resource_" + signal):
        attributes = _plain(resource.resource.attributes, "attributes")
        for scope in getattr(resource, "scope_" + signal):
            shared = {"resource": attributes, "scope": _plain(scope.scope)}
            for item in getattr(scope, "log_records" if signal == "logs" else signal):
                if signal != "metrics":
                    yield _plain(item) | shared
                elif kind := item.WhichOneof("data"):
                    data = _plain(getattr(item, kind))
                    about = {"name": item.name, "description": item.description, "unit": item.unit, "type": kind}
                    for point in data.pop("data_points", ()):
                        renamed = {"value" if name.startswith("as_") else name: v for name, v in point.items()}
                        yield about | data | renamed | shared
