"""OpenTelemetry spans: a record's headers carry its trace from the producer to the handler.

Tracing is active only if the application has imported and configured OpenTelemetry.
"""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ottla._native import ConsumerRecord
    from ottla.client._records import Headers

_UNTRACED = nullcontext()
_has_asked = False


def _tracer() -> Any:
    """Return the tracer, or `None` if tracing is not configured."""
    global _has_asked
    trace: Any = sys.modules.get("opentelemetry.trace")
    # Libraries import OpenTelemetry unasked. Without a provider, each query would search the environment again.
    if trace is None or (_has_asked and getattr(trace, "_TRACER_PROVIDER", trace) is None):
        return None
    provider, _has_asked = trace.get_tracer_provider(), True
    return None if type(provider).__name__ == "ProxyTracerProvider" else trace.get_tracer("ottla")


def is_tracing() -> bool:
    return _tracer() is not None


def _attributes(operation: str, topic: str) -> dict[str, str]:
    """Follow OpenTelemetry's semantic conventions for messaging."""
    return {"messaging.system": "kafka", "messaging.operation.name": operation, "messaging.destination.name": topic}


def traced(topic: str, headers: Headers) -> Headers:
    """Record a send span, and return the headers with its trace context added."""
    if "opentelemetry.trace" not in sys.modules or (tracer := _tracer()) is None:
        return headers
    from opentelemetry import propagate, trace

    with tracer.start_as_current_span(
        f"send {topic}", kind=trace.SpanKind.PRODUCER, attributes=_attributes("send", topic)
    ):
        carrier: dict[str, str] = {}
        propagate.inject(carrier)
    pairs = headers.items() if hasattr(headers, "items") else headers
    return [*pairs, *((name, text.encode()) for name, text in carrier.items())]


def handling(record: ConsumerRecord) -> AbstractContextManager[object]:
    """Wrap the processing of a record in a span of the trace that it carries."""
    if "opentelemetry.trace" not in sys.modules or (tracer := _tracer()) is None:
        return _UNTRACED
    from opentelemetry import propagate, trace

    carrier = {name: value.decode(errors="replace") for name, value in record.headers if value is not None}
    attributes = _attributes("process", record.topic) | {
        "messaging.destination.partition.id": str(record.partition),
        "messaging.kafka.offset": str(record.offset),
    }
    span: AbstractContextManager[object] = tracer.start_as_current_span(
        f"process {record.topic}",
        context=propagate.extract(carrier),
        kind=trace.SpanKind.CONSUMER,
        attributes=attributes,
    )
    return span
