"""The OpenTelemetry sink: sends records as logs or gauges over OTLP/HTTP with JSON encoding."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any, Final

from ottla.connect.api import ConnectError, Connector, DataError, Guarantee, Setting, SinkRecord
from ottla.connect.connectors.http_sink import HttpConfig, HttpTask, check_url
from ottla.connect.connectors.monitoring.samples import SampleConfig, labels_of, samples_of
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


@dataclass(frozen=True, kw_only=True)
class OpenTelemetryConfig(HttpConfig, SampleConfig):
    url: Annotated[str, Setting("The collector: http://host:4318. /v1/SIGNAL is added.", check=check_url)]
    signal: Annotated[str, Setting("The signal to send records as.", choices=("logs", "metrics"))] = "logs"
    service_name: Annotated[str | None, Setting("The resource's service.name. Default: the connector name.")] = None
    severity_field: Annotated[str, Setting("The field with a log record's level.")] = "level"
    on_data_loss: Annotated[
        str, Setting("What to do if the collector drops unidentified records of a batch.", choices=("fail", "warn"))
    ] = "fail"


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


class OpenTelemetryTask(HttpTask[OpenTelemetryConfig]):
    """The task of the OpenTelemetry sink. Log records carry topic, partition and offset for deduplication."""

    _last_notice = ""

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

    def _gauges(self, records: Sequence[SinkRecord]) -> list[dict[str, Any]]:
        points: dict[str, list[dict[str, Any]]] = {}
        for record in records:
            for name, labels, value, ms in samples_of(record, self.config):
                point = {"timeUnixNano": str(ms * 1_000_000), "asDouble": value, "attributes": attributes(labels)}
                points.setdefault(name, []).append(point)
        return [{"name": name, "gauge": {"dataPoints": found}} for name, found in points.items()]

    async def send(self, records: Sequence[SinkRecord]) -> None:
        signal = self.config.signal
        if signal == "logs":
            scope = {"logRecords": [self._log_record(record) for record in records]}
        else:
            scope = {"metrics": self._gauges(records)}
        resource = {"attributes": attributes({"service.name": self.config.service_name or self.context.connector})}
        request = {f"resource{signal.title()}": [{"resource": resource, f"scope{signal.title()}": [scope]}]}
        url = self.config.url.rstrip("/").removesuffix(f"/v1/{signal}") + f"/v1/{signal}"
        response = await self.request("POST", url, write_json(request), {"Content-Type": "application/json"})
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
