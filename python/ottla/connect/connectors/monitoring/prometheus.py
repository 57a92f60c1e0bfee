"""The Prometheus sink: sends numeric fields as samples by remote write. Requires `ottla[prometheus]`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Final
from urllib.parse import urljoin

import cramjam

from ottla.connect.api import Connector, Guarantee, Setting, SinkRecord
from ottla.connect.connectors.http_sink import check_url
from ottla.connect.connectors.monitoring.samples import Sample, Series, series_of, write_request
from ottla.connect.connectors.monitoring.task import MonitoringConfig, MonitoringTask, Samples

HEADERS: Final = {
    "Content-Type": "application/x-protobuf",
    "Content-Encoding": "snappy",
    "X-Prometheus-Remote-Write-Version": "0.1.0",
}


@dataclass(frozen=True, kw_only=True)
class PrometheusConfig(MonitoringConfig):
    url: Annotated[str, Setting("The receiver: http://host:9090/api/v1/write.", check=check_url)]
    query_url: Annotated[str, Setting("The query API, absolute or relative to url. Empty disables queries.")] = "query"


class PrometheusTask(MonitoringTask[PrometheusConfig]):
    """The task of the Prometheus sink. Its probe sends nothing, because it recognizes the errors of samples."""

    def series_of(self, sample: Sample) -> Series:
        return series_of(sample)

    async def send(self, records: Sequence[SinkRecord]) -> None:
        await self.send_samples(records, self.config.query_url and urljoin(self.config.url, self.config.query_url))

    async def write(self, samples: Samples, records: Sequence[SinkRecord]) -> None:
        content = bytes(cramjam.snappy.compress_raw(write_request(samples)))
        await self.request("POST", self.config.url, content, HEADERS)


class PrometheusSink(Connector[PrometheusConfig]):
    """Sends the numeric fields of records as Prometheus samples."""

    config_type = PrometheusConfig
    task_type = PrometheusTask
    guarantees = (Guarantee("exactly once"),)

    def task_configs(self, tasks_max: int) -> Sequence[Mapping[str, str]]:
        return [{}]  # a single task, because all partitions must be merged by time
