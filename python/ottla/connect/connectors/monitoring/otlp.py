"""The OpenTelemetry sink: sends records as logs or gauges over OTLP/HTTP with JSON encoding."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any, Final

from ottla.connect.api import Connector, Setting, SinkRecord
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
        with suppress(ValueError):
            # OTLP does not identify the rejected items, and forbids retrying the request.
            if records and (partial := field_of(response.json(), "partialSuccess")):
                log.error(
                    "the collector accepted only part of the batch from %s@%d: %s",
                    records[0].origin,
                    records[0].offset,
                    partial,
                )


class OpenTelemetrySink(Connector[OpenTelemetryConfig]):
    """Sends records as OpenTelemetry logs or metrics."""

    config_type = OpenTelemetryConfig
    task_type = OpenTelemetryTask
