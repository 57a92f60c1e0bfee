"""The metrics page of a running broker, and the alert rules that read it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla._common.platform import IS_PLAIN
from ottla.broker.observability import jmx_names
from ottla.client import NewTopic
from ottla.client.sync import Admin, Producer
from ottla.errors import KafkaError
from ottla.testing.broker import BrokerProcess
from tests.kit.operating import metrics_page
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

RULES = Path(__file__).parents[4] / "docs" / "alerts.yml"
SETTINGS = {"ottla.http.listeners": "http://127.0.0.1:0", "ottla.metrics.jmx.names.enable": "true"}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    with BrokerProcess(tmp_path_factory.mktemp("metrics") / "data", settings=SETTINGS) as node:
        yield node


def samples(node: BrokerProcess) -> dict[str, float]:
    return {name: float(value) for name, value in re.findall(r"^(\w\S*) (\S+)$", metrics_page(node), re.M)}


def test_traffic_by_topic_and_errors_by_code(node: BrokerProcess) -> None:
    with Admin(node.bootstrap_servers) as admin, Producer(node.bootstrap_servers) as producer, Wire(node.port) as wire:
        admin.topics.create([NewTopic(name=name, partitions=1) for name in ("busy", "quiet")])
        for _ in range(7):
            producer.send("busy", bytes(100))
        producer.flush()
        size_bytes = len(wire.fetch("busy").records)
        wire.fetch("quiet")
        wire.fetch("busy", offset=99)
        with pytest.raises(KafkaError):
            admin.topics.create([NewTopic(name="busy")])
        found = samples(node)
        assert {name: value for name, value in found.items() if name.startswith("ottla_topic_")} == {
            'ottla_topic_bytes_in_total{topic="busy"}': size_bytes,
            'ottla_topic_records_in_total{topic="busy"}': 7,
            'ottla_topic_bytes_out_total{topic="busy"}': size_bytes,
            'ottla_topic_records_out_total{topic="busy"}': 7,
            'ottla_topic_replication_bytes_out_total{topic="busy"}': 0,
        }
        assert found['ottla_response_errors_total{api="FETCH",error="OFFSET_OUT_OF_RANGE"}'] == 1
        assert (
            found['kafka_network_requestmetrics_errors_total{request="CreateTopics",error="TOPIC_ALREADY_EXISTS"}'] == 1
        )
        assert found['kafka_server_brokertopicmetrics_messagesin_total{topic="busy"}'] == 7
        assert found["kafka_server_brokertopicmetrics_messagesin_total"] == 7
        assert found["kafka_controller_kafkacontroller_globaltopiccount"] == 2
        assert 3 < found["process_open_fds"] < found["process_max_fds"]
        assert IS_PLAIN or found["process_resident_memory_bytes"] > 1 << 20
        admin.topics.delete("busy")
        wait_until(lambda: 'topic="busy"' not in metrics_page(node))


def test_rules_and_jmx_names_refer_to_existing_metrics(node: BrokerProcess) -> None:
    used = set(re.findall(r"\b(?:ottla|process)_\w+", RULES.read_text() + Path(jmx_names.__file__).read_text()))
    assert used - set(re.findall(r"# TYPE (\w+)", metrics_page(node))) == set()
