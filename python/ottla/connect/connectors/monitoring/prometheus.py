"""The Prometheus sink: sends numeric fields as samples by remote write. Requires `ottla[prometheus]`."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Final
from urllib.parse import urlencode, urljoin

import cramjam

from ottla.connect.api import ConnectError, Connector, DataError, Guarantee, RetriableError, Setting, SinkRecord
from ottla.connect.connectors.http_sink import HttpConfig, HttpTask, Rejected, check_url
from ottla.connect.connectors.monitoring.samples import SampleConfig, Series, samples_of, series_of, write_request
from ottla.connect.connectors.templates import time_ms_of

HEADERS: Final = {
    "Content-Type": "application/x-protobuf",
    "Content-Encoding": "snappy",
    "X-Prometheus-Remote-Write-Version": "0.1.0",
}
Samples = dict[Series, dict[int, float]]
_AHEAD_MAX_MS: Final = 600_000
"""Prometheus 3 rejects later samples. Older versions accept them, and then reject all current ones as too old."""
_SAME_TIME: Final = "set timestamp.field to a field with each sample's time, or check label.fields and metric.name"
_TOO_OLD: Final = "check timestamp.field, or set storage.tsdb.out_of_order_time_window in Prometheus"
_SAMPLE_ERRORS: Final = {
    "duplicate sample": _SAME_TIME,
    "repeated timestamp": _SAME_TIME,
    "out of order": "give the records of a series the same key, and check timestamp.field",
    "out-of-order": "give the records of a series the same key, and check timestamp.field",
    "future": "check timestamp.field",
    "out of bounds": _TOO_OLD,
    "too old": _TOO_OLD,
    "too far behind": _TOO_OLD,
    "label": "check label.fields and metric.name",
    "with 413": "check label.fields",
}
"""Advice, keyed by a fragment of each error that a sample causes. Others, such as a tenant's limits, fail the task."""


@dataclass(frozen=True, kw_only=True)
class PrometheusConfig(HttpConfig, SampleConfig):
    url: Annotated[str, Setting("The receiver: http://host:9090/api/v1/write.", check=check_url)]
    query_url: Annotated[str, Setting("The query API, absolute or relative to url. Empty disables queries.")] = "query"


class PrometheusTask(HttpTask[PrometheusConfig]):
    """The task of the Prometheus sink.

    Prometheus rejects a sample older than the newest of its series, even a duplicate, and records are redelivered after
    a crash. The task therefore queries which rejected samples are already stored, and sends only the others.
    """

    def time_ms_of(self, record: SinkRecord) -> int:
        # Prometheus rejects samples that are an hour older than the newest one of any series.
        time_ms = time_ms_of(record, self.config.timestamp_field)
        # Sort a sample that is too far in the future first, so that it does not block its partition.
        return 0 if time_ms > time.time() * 1000 + _AHEAD_MAX_MS else time_ms

    async def probe(self) -> None:
        """Do nothing, because `_write` recognizes the errors of samples."""

    async def send(self, records: Sequence[SinkRecord]) -> None:
        samples: Samples = {}
        latest_ms = time.time_ns() // 1_000_000 + _AHEAD_MAX_MS
        for record in records:
            for sample in samples_of(record, self.config):
                if sample.timestamp_ms > latest_ms:
                    raise DataError(f"{sample.name} is more than 10 minutes in the future: check timestamp.field")
                first = samples.setdefault(series_of(sample), {}).setdefault(sample.timestamp_ms, sample.value)
                if repr(first) != repr(sample.value):  # Prometheus would drop the second value and respond with 204
                    raise DataError(f"{sample.name} has two values in one millisecond: {_SAME_TIME}")
        try:
            await self._write(samples)
        except Rejected:
            if not self.config.query_url:
                raise
            await self._write({series: await self._missing(series, values) for series, values in samples.items()})

    async def _write(self, samples: Samples) -> None:
        if samples := {series: values for series, values in samples.items() if values}:
            content = bytes(cramjam.snappy.compress_raw(write_request(samples)))
            try:
                await self.request("POST", self.config.url, content, HEADERS)
            except RetriableError as error:
                if "too old sample" not in str(error):  # older Prometheus versions report this error with status 500
                    raise
                raise Rejected(f"{error}: {_TOO_OLD}") from error
            except Rejected as error:
                for words, advice in _SAMPLE_ERRORS.items():
                    if words in str(error) and "series limit" not in str(error):
                        raise Rejected(f"{error}: {advice}") from error
                raise ConnectError(f"{error}: check url, headers and the receiver's limits") from error

    async def _missing(self, series: Series, values: dict[int, float]) -> dict[int, float]:
        selector = ",".join(f"{name}={json.dumps(text, ensure_ascii=False)}" for name, text in series)
        query = {"query": f"{{{selector}}}[{max(values) - min(values) + 1}ms]", "time": max(values) / 1000}
        url = f"{urljoin(self.config.url, self.config.query_url)}?{urlencode(query, errors='replace')}"
        try:
            found = (await self.request("GET", url, b"", {})).json()["data"]["result"]
        except RetriableError:
            raise
        except (ConnectError, ValueError, KeyError) as error:
            raise ConnectError(
                f"query.url cannot be queried: correct it, or set it to an empty text ({error})"
            ) from error
        pairs = (pair for result in found if result["metric"] == dict(series) for pair in result["values"])
        stored = {round(seconds * 1000): float(text) for seconds, text in pairs}
        return {ms: value for ms, value in values.items() if repr(stored.get(ms)) != repr(value)}


class PrometheusSink(Connector[PrometheusConfig]):
    """Sends the numeric fields of records as Prometheus samples."""

    config_type = PrometheusConfig
    task_type = PrometheusTask
    guarantees = (Guarantee("exactly once"),)

    def task_configs(self, tasks_max: int) -> Sequence[Mapping[str, str]]:
        return [{}]  # a single task, because all partitions must be merged by time
