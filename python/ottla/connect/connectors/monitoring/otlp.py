"""The OpenTelemetry sink: sends records as logs or gauges over OTLP/HTTP with JSON encoding."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any, Final
from urllib.parse import urljoin

from ottla.connect.api import BatchRejected, ConnectError, Connector, DataError, Guarantee, Setting, SinkRecord
from ottla.connect.connectors.http_sink import CONFLICT_TIMEOUT, Rejected, ServerError, check_url
from ottla.connect.connectors.monitoring.samples import Sample, Series, labels_of, samples_of
from ottla.connect.connectors.monitoring.task import MonitoringConfig, MonitoringTask, Samples
from ottla.connect.connectors.templates import field_of, time_ms_of
from ottla.connect.convert.json_values import write_json
from ottla.connect.convert.text import text_of

log = logging.getLogger("ottla.connect.otlp")

SEVERITIES: Final = {
    "TRACE": 1,
    "DEBUG": 5,
    "INFO": 9,
    "WARN": 13,
    "WARNING": 13,
    "ERROR": 17,
    "SEVERE": 17,
    "FATAL": 21,
}
_TOO_LARGE: Final = re.compile(r"(code|status)\W+413\b|too large|larger than max", re.IGNORECASE)
"""How a collector's status 500 quotes a backend that has rejected the size of a request."""
_PROMETHEUS_PATH: Final = "/api/v1/otlp"
_ADDED_LABELS: Final = re.compile(r"job$|instance$|otel_scope_")
"""The labels that Prometheus adds to a data point's attributes, in the form of `_words`."""


@dataclass(frozen=True, kw_only=True)
class OpenTelemetryConfig(MonitoringConfig):
    url: Annotated[str, Setting("The collector: http://host:4318. /v1/SIGNAL is added.", check=check_url)]
    signal: Annotated[str, Setting("The signal to send records as.", choices=("logs", "metrics"))] = "logs"
    service_name: Annotated[str | None, Setting("The resource's service.name. Default: the connector name.")] = None
    severity_field: Annotated[str, Setting("The field with a log record's level.")] = "level"
    on_data_loss: Annotated[
        str, Setting("What to do if the collector drops unidentified records of a batch.", choices=("fail", "warn"))
    ] = "fail"
    conflict_timeout_ms: Annotated[int | None, CONFLICT_TIMEOUT] = None
    query_url: Annotated[
        str | None,
        Setting(
            "The query API of the Prometheus that gets the metrics. Default: derived from a url with /api/v1/otlp."
        ),
    ] = None


def _words(name: str) -> str:
    """Return what remains of a name however Prometheus translates it."""
    return "_".join(re.findall(r"[A-Za-z0-9]+", name))


def any_value(value: Any) -> dict[str, Any]:
    """Convert a value to OTLP's `AnyValue`."""
    match value:
        case None:
            return {}
        case bool():
            return {"boolValue": value}
        case int() if -(2**63) <= value < 2**63:
            return {"intValue": str(value)}
        case float():
            return {"doubleValue": value}
        case bytes():
            return {"bytesValue": value}
        case list():
            return {"arrayValue": {"values": [any_value(part) for part in value]}}
        case dict():
            return {"kvlistValue": {"values": attributes(value)}}
    return {"stringValue": value.isoformat() if hasattr(value, "isoformat") else text_of(value)}


def attributes(values: Mapping[str, Any]) -> list[dict[str, Any]]:
    return [{"key": str(key), "value": any_value(value)} for key, value in values.items()]


class OpenTelemetryTask(MonitoringTask[OpenTelemetryConfig]):
    """The task of the OpenTelemetry sink. Log records carry topic, partition and offset for deduplication."""

    retried_statuses = frozenset({429, 502, 503, 504})
    """OTLP forbids retrying any other."""
    _last_notice = ""

    async def start(self) -> None:
        await super().start()
        self.conflict_timeout_ms = self.config.conflict_timeout_ms

    def _log_record(self, record: SinkRecord) -> dict[str, Any]:
        severity = str(field_of(record.value, self.config.severity_field) or "")
        origin = {
            "messaging.destination.name": record.original_topic,
            "messaging.destination.partition.id": str(record.original_partition),
            "messaging.kafka.offset": record.offset,
        }
        if topic_id := self.context.topic_ids.get(record.original_topic):
            origin["ottla.topic.id"] = topic_id
        return {
            "timeUnixNano": str(time_ms_of(record, self.config.timestamp_field) * 1_000_000),
            "severityText": severity,
            "severityNumber": SEVERITIES.get(severity.upper(), 0),
            "body": any_value(record.value),
            "attributes": attributes(labels_of(record, self.config) | origin),
        }

    async def send(self, records: Sequence[SinkRecord]) -> None:
        config = self.config
        server, is_prometheus, _ = config.url.partition(_PROMETHEUS_PATH)
        if config.signal == "logs":
            await self._export({"logRecords": [self._log_record(record) for record in records]}, records)
        elif config.query_url:
            await self.send_samples(records, urljoin(config.url, config.query_url))
        elif is_prometheus:
            await self.send_samples(records, f"{server}/api/v1/query" if config.query_url is None else "")
        else:
            await self._export_gauges((sample for record in records for sample in samples_of(record, config)), records)

    def series_of(self, sample: Sample) -> Series:
        return ("__name__", sample.name), *sorted(sample.labels.items())

    def matchers(self, series: Series) -> list[str]:
        (_, name), *labels = series
        plain = tuple(label for label in labels if label[0].isidentifier() and label[0] == _words(label[0]))
        pattern = "[^A-Za-z0-9]*".join(["", *_words(name).split("_"), ""])
        return [f'__name__=~"{pattern}"', *super().matchers(tuple(p for p in plain if not _ADDED_LABELS.match(p[0])))]

    def is_stored_as(self, series: Series, labels: Mapping[str, str]) -> bool:
        sent = {_words(name): text for name, text in series[1:]}
        stored = {_words(name): text for name, text in labels.items() if name != "__name__"}
        return all(
            sent.get(name) == stored.get(name) or _ADDED_LABELS.match(name) for name in sent.keys() | stored.keys()
        )

    async def write(self, samples: Samples, records: Sequence[SinkRecord]) -> None:
        points = ((series, ms, values[ms]) for series, values in samples.items() for ms in sorted(values))
        await self._export_gauges((Sample(s[0][1], dict(s[1:]), value, ms) for s, ms, value in points), records)

    async def _export_gauges(self, samples: Iterable[Sample], records: Sequence[SinkRecord]) -> None:
        points: dict[str, list[dict[str, Any]]] = {}
        for name, labels, value, ms in samples:
            point = {"timeUnixNano": str(ms * 1_000_000), "asDouble": value, "attributes": attributes(labels)}
            points.setdefault(name, []).append(point)
        gauges = [{"name": name, "gauge": {"dataPoints": found}} for name, found in points.items()]
        await self._export({"metrics": gauges}, records)

    async def _export(self, scope: Mapping[str, Any], records: Sequence[SinkRecord]) -> None:
        signal = self.config.signal
        resource = {"attributes": attributes({"service.name": self.config.service_name or self.context.connector})}
        request = {f"resource{signal.title()}": [{"resource": resource, f"scope{signal.title()}": [scope]}]}
        url = self.config.url.rstrip("/").removesuffix(f"/v1/{signal}") + f"/v1/{signal}"
        try:
            response = await self.request("POST", url, write_json(request), {"Content-Type": "application/json"})
        except ServerError as error:
            # A collector without a queue responds with 500 to most errors of its backend, whatever their cause.
            if _TOO_LARGE.search(str(error)):
                raise Rejected(str(error)) from error
            if len(records) > 1:
                raise BatchRejected(str(error)) from error
            place = f" to record {records[0].origin}@{records[0].offset}" if records else ""
            raise ConnectError(f"{error}{place}, and OTLP forbids a retry: see the collector's log") from error
        partial = None
        with suppress(ValueError):
            partial = field_of(response.json(), "partialSuccess")
        if records and isinstance(partial, dict):
            self._on_partial_success(records, partial)

    def _on_partial_success(self, records: Sequence[SinkRecord], partial: Mapping[str, Any]) -> None:
        """Handle a response that drops items. OTLP does not identify them, and forbids retrying the request."""
        count = next((n for name, n in partial.items() if name.startswith("rejected") and n not in (0, "0")), None)
        reason = str(partial.get("errorMessage") or "")[:500]
        if not count:
            if reason and reason != self._last_notice:
                log.warning("the collector accepted the records with a warning: %s", reason)
            self._last_notice = reason
            return
        if len(records) == 1:
            raise DataError(f"the collector dropped the record: {reason}")
        lost = (
            f"the collector dropped {count} items of the batch from {records[0].origin}@{records[0].offset}: {reason}"
        )
        if self.config.on_data_loss == "fail":
            raise ConnectError(f"{lost}. Set batch.size=1 to find these records, or on.data.loss=warn to continue.")
        log.warning("%s", lost)


class OpenTelemetrySink(Connector[OpenTelemetryConfig]):
    """Sends records as OpenTelemetry logs or metrics."""

    config_type = OpenTelemetryConfig
    task_type = OpenTelemetryTask
    guarantees = (
        Guarantee("at least once", cannot_prevent="a repeated request; a log record names its offset"),
        Guarantee("exactly once", when="`signal=metrics`, to Prometheus"),
    )

    def task_configs(self, tasks_max: int) -> Sequence[Mapping[str, str]]:
        return [{}] * (1 if self.config.signal == "metrics" else tasks_max)  # all samples must be merged by time
