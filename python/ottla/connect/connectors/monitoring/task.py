"""The base class of tasks whose samples may end in Prometheus."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeVar
from urllib.parse import urlencode

from ottla.connect.api import ConnectError, DataError, RetriableError, SinkRecord
from ottla.connect.connectors.http_sink import HttpConfig, HttpTask, Rejected
from ottla.connect.connectors.monitoring.samples import Sample, SampleConfig, Series, samples_of
from ottla.connect.connectors.templates import time_ms_of

Samples = dict[Series, dict[int, float]]
"""The values of each series, by Unix milliseconds."""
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
    "Code 413": "check label.fields",
}
"""Advice, keyed by a fragment of each error that a sample causes. Others, such as a tenant's limits, fail the task."""


@dataclass(frozen=True, kw_only=True)
class MonitoringConfig(HttpConfig, SampleConfig):
    pass


C = TypeVar("C", bound=MonitoringConfig)


class MonitoringTask(HttpTask[C]):
    """A task that receives its partitions merged by time, and can recognize the samples that Prometheus already has.

    Prometheus rejects a sample older than the newest of its series, even a duplicate, and records are redelivered after
    a crash. `send_samples` therefore queries which rejected samples are already stored, and sends only the others.
    """

    def time_ms_of(self, record: SinkRecord) -> int:
        # Prometheus rejects samples that are an hour older than the newest one of any series.
        time_ms = time_ms_of(record, self.config.timestamp_field)
        # Sort a sample that is too far in the future first, so that it does not block its partition.
        return 0 if time_ms > time.time() * 1000 + _AHEAD_MAX_MS else time_ms

    def series_of(self, sample: Sample) -> Series:
        """Return a sample's series as it is sent."""
        raise NotImplementedError

    async def write(self, samples: Samples, records: Sequence[SinkRecord]) -> None:
        """Send the samples of these records."""
        raise NotImplementedError

    def matchers(self, series: Series) -> list[str]:
        """Return the label matchers of a query for a series."""
        return [f"{name}={json.dumps(text, ensure_ascii=False)}" for name, text in series]

    def is_stored_as(self, series: Series, labels: Mapping[str, str]) -> bool:
        """Return whether a result of that query is the series."""
        return labels == dict(series)

    async def send_samples(self, records: Sequence[SinkRecord], query_url: str) -> None:
        """Send the records' samples to Prometheus. An empty `query_url` disables the search for duplicates."""
        samples: Samples = {}
        latest_ms = time.time_ns() // 1_000_000 + _AHEAD_MAX_MS
        for record in records:
            for sample in samples_of(record, self.config):
                if sample.timestamp_ms > latest_ms:
                    raise DataError(f"{sample.name} is more than 10 minutes in the future: check timestamp.field")
                first = samples.setdefault(self.series_of(sample), {}).setdefault(sample.timestamp_ms, sample.value)
                if repr(first) != repr(sample.value):  # Prometheus would drop the second value and respond with 204
                    raise DataError(f"{sample.name} has two values in one millisecond: {_SAME_TIME}")
        try:
            await self._write(samples, records)
        except Rejected:
            if not query_url:
                raise
            missing = {series: await self._missing(series, values, query_url) for series, values in samples.items()}
            await self._write(missing, records)

    async def _write(self, samples: Samples, records: Sequence[SinkRecord]) -> None:
        if not (samples := {series: values for series, values in samples.items() if values}):
            return
        try:
            await self.write(samples, records)
        except Rejected as error:
            for words, advice in _SAMPLE_ERRORS.items():
                if words in str(error) and "series limit" not in str(error):
                    raise Rejected(f"{error}: {advice}") from error
            raise ConnectError(f"{error}: check url, headers and the receiver's limits") from error
        except ConnectError as error:
            if "too old sample" not in str(error):  # some Prometheus versions report this error with status 500
                raise
            raise Rejected(f"{error}: {_TOO_OLD}") from error

    async def _missing(self, series: Series, values: dict[int, float], query_url: str) -> dict[int, float]:
        selector = ",".join(self.matchers(series))
        query = {"query": f"{{{selector}}}[{max(values) - min(values) + 1}ms]", "time": max(values) / 1000}
        try:
            response = await self.request("GET", f"{query_url}?{urlencode(query, errors='replace')}", b"", {})
            found: list[Any] = response.json()["data"]["result"]
        except RetriableError:
            raise
        except (ConnectError, ValueError, KeyError) as error:
            raise ConnectError(
                f"query.url cannot be queried: correct it, or set it to an empty text ({error})"
            ) from error
        pairs = (pair for result in found if self.is_stored_as(series, result["metric"]) for pair in result["values"])
        stored = {round(seconds * 1000): float(text) for seconds, text in pairs}
        return {ms: value for ms, value in values.items() if repr(stored.get(ms)) != repr(value)}
