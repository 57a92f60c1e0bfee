"""The Prometheus sink: sends numeric fields as samples by remote write. Requires `ottla[prometheus]`."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Final
from urllib.parse import urlencode, urljoin

import cramjam

from ottla.connect.api import Connector, DataError, Setting, SinkRecord
from ottla.connect.connectors.http_sink import HttpConfig, HttpTask, check_url
from ottla.connect.connectors.monitoring.samples import SampleConfig, Series, samples_of, series_of, write_request

HEADERS: Final = {
    "Content-Type": "application/x-protobuf",
    "Content-Encoding": "snappy",
    "X-Prometheus-Remote-Write-Version": "0.1.0",
}
Samples = dict[Series, dict[int, float]]


@dataclass(frozen=True, kw_only=True)
class PrometheusConfig(HttpConfig, SampleConfig):
    url: Annotated[str, Setting("The receiver: http://host:9090/api/v1/write.", check=check_url)]
    query_url: Annotated[str, Setting("The query API, absolute or relative to url. Empty disables queries.")] = "query"


class PrometheusTask(HttpTask[PrometheusConfig]):
    """The task of the Prometheus sink.

    Prometheus rejects a sample older than the newest of its series, even a duplicate, and records are redelivered after
    a crash. The task therefore queries which rejected samples are already stored, and sends only the others.
    """

    async def send(self, records: Sequence[SinkRecord]) -> None:
        samples: Samples = {}
        for record in records:
            for sample in samples_of(record, self.config):
                first = samples.setdefault(series_of(sample), {}).setdefault(sample.timestamp_ms, sample.value)
                if repr(first) != repr(sample.value):  # Prometheus would drop the second value and respond with 204
                    raise DataError(f"{sample.name} has two values at one time: check metric.name and label.fields")
        try:
            await self._write(samples)
        except DataError:
            if not self.config.query_url:
                raise
            await self._write({series: await self._missing(series, values) for series, values in samples.items()})

    async def _write(self, samples: Samples) -> None:
        if samples := {series: values for series, values in samples.items() if values}:
            content = bytes(cramjam.snappy.compress_raw(write_request(samples)))
            await self.request("POST", self.config.url, content, HEADERS)

    async def _missing(self, series: Series, values: dict[int, float]) -> dict[int, float]:
        selector = ",".join(f"{name}={json.dumps(text, ensure_ascii=False)}" for name, text in series)
        query = {"query": f"{{{selector}}}[{max(values) - min(values) + 1}ms]", "time": max(values) / 1000}
        url = f"{urljoin(self.config.url, self.config.query_url)}?{urlencode(query, errors='replace')}"
        found = (await self.request("GET", url, b"", {})).json()["data"]["result"]
        pairs = (pair for result in found if result["metric"] == dict(series) for pair in result["values"])
        stored = {round(seconds * 1000): float(text) for seconds, text in pairs}
        return {ms: value for ms, value in values.items() if repr(stored.get(ms)) != repr(value)}


class PrometheusSink(Connector[PrometheusConfig]):
    """Sends the numeric fields of records as Prometheus samples."""

    config_type = PrometheusConfig
    task_type = PrometheusTask
