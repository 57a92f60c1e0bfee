"""The sink that keeps an Apache Iceberg table equal to a topic. Requires `ottla[iceberg]`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ottla.connect.api import Connector, Guarantee
from ottla.connect.connectors.iceberg.config import IcebergConfig
from ottla.connect.connectors.iceberg.task import IcebergTask


class IcebergSink(Connector[IcebergConfig]):
    """Keeps an Apache Iceberg table equal to a topic, exactly once."""

    config_type = IcebergConfig
    task_type = IcebergTask
    guarantees = (Guarantee("exactly once"), Guarantee("last record wins", when="`upsert=true`"))

    def task_configs(self, tasks_max: int) -> Sequence[Mapping[str, str]]:
        """Return one task, because a table has one writer."""
        return [{}]
