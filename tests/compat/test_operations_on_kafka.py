"""The operator commands against three nodes of Apache Kafka."""

from __future__ import annotations

import pytest

from bench.cluster import started
from bench.servers import ApacheKafka
from tests.kit.commands import Ottla, ottla
from tests.kit.faults.run import JARS
from tests.kit.reassigning import tour

__all__ = ["ottla"]


@pytest.mark.soak
def test_replicas_leaders_and_features_are_managed_without_java_tools(
    ottla: Ottla, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("JAVA_TOOL_OPTIONS", "-XX:TieredStopAtLevel=1")
    with started(lambda directory: ApacheKafka(directory, JARS.parent)) as nodes:
        assert ottla("topics", "delete", "load", "--yes", "-b", nodes[0].bootstrap).status == 0
        assert ottla("configs", "set", "broker", "", "min.insync.replicas=1", "-b", nodes[0].bootstrap).status == 0
        tour(ottla, nodes[0].bootstrap)
