"""Run the scenario on three Apache Kafka brokers and record the results. Usage: record KAFKA_LIB_DIR

Recorded with Apache Kafka 4.3.1. It takes about two minutes.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from ottla._protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from ottla._protocol.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
)
from ottla._protocol.messages.describe_cluster import DescribeClusterRequest
from ottla._protocol.messages.describe_topic_partitions import DescribeTopicPartitionsRequest, TopicRequest
from ottla._protocol.messages.list_partition_reassignments import ListPartitionReassignmentsRequest
from ottla._protocol.versions import ApiKey
from tests.golden.recorded import write_cases
from tests.golden.replicas.scenario import MIN_ISR, RECORDING, STEPS, TOPICS
from tests.golden.wire import newest
from tests.kit.wire import Connection

PORT: Final = 19_500
REST_S: Final = 4.5
"""How long the state must be unchanged to count as stable: longer than the session timeout and the allowed lag."""
CLUSTER_ID: Final = "MkU3OEVBNTcwNTJENDM2Qg"


class Node:
    def __init__(self, node: int, lib: str, folder: Path) -> None:
        self.data = folder / str(node)
        self.data.mkdir()
        port = PORT + 10 * node
        listeners = f"PLAINTEXT://127.0.0.1:{port}" + (f",CONTROLLER://127.0.0.1:{port + 1}" if node == 1 else "")
        settings = {
            "process.roles": "broker,controller" if node == 1 else "broker",
            "node.id": node,
            "controller.quorum.voters": f"1@127.0.0.1:{PORT + 11}",
            "controller.listener.names": "CONTROLLER",
            "listeners": listeners,
            "advertised.listeners": f"PLAINTEXT://127.0.0.1:{port}",
            "log.dirs": self.data / "log",
            "broker.session.timeout.ms": 3000,
            "broker.heartbeat.interval.ms": 300,
            "replica.lag.time.max.ms": 3000,
            "auto.leader.rebalance.enable": "false",
            "min.insync.replicas": MIN_ISR,
        }
        properties = self.data / "server.properties"
        properties.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        java = [
            "java",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            "-Xmx300m",
            "-XX:+UseSerialGC",
            "-XX:TieredStopAtLevel=1",
            "-cp",
            f"{lib}/*",
        ]
        tool = [*java, "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", str(properties)]
        self.process = subprocess.Popen(tool, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self._command = [*java, "kafka.Kafka", str(properties)]
        self._port = port

    def start(self) -> None:
        with (self.data / "out.txt").open("a") as out:
            self.process = subprocess.Popen(self._command, stdout=out, stderr=out)

    def connect(self) -> Connection:
        deadline = time.monotonic() + 120
        while True:
            with suppress(OSError):
                return Connection(("127.0.0.1", self._port))
            assert time.monotonic() < deadline
            time.sleep(0.5)


class Kafka:
    def __init__(self, lib: str, folder: Path) -> None:
        self.nodes = {node: Node(node, lib, folder) for node in (1, 2, 3)}
        for node in self.nodes.values():
            assert node.process.wait() == 0, "not formatted"
            node.start()
        self._connection = self.nodes[1].connect()

    def request(self, api: ApiKey, request: Any) -> Any:
        return self._connection.call(api, newest(api), request)

    def do(self, verb: str, *arguments: str) -> None:
        match verb:
            case "begin":
                self.wait_for_brokers(3)
                self.do("kill", "3")
                self.wait_for_brokers(2)
                self.create()
            case "kill":
                process = self.nodes[int(arguments[0])].process
                process.kill()
                process.wait()
            case "start":
                self.nodes[int(arguments[0])].start()
                self.nodes[int(arguments[0])].connect().close()
            case "move":
                replicas = tuple(map(int, arguments[1].split(","))) if arguments[1] else None
                partition = ReassignablePartition(partition_index=0, replicas=replicas)
                topic = ReassignableTopic(name=arguments[0], partitions=(partition,))
                self.request(
                    ApiKey.ALTER_PARTITION_REASSIGNMENTS,
                    AlterPartitionReassignmentsRequest(topics=(topic,), timeout_ms=10_000),
                )

    def wait_for_brokers(self, count: int) -> None:
        while len(self.request(ApiKey.DESCRIBE_CLUSTER, DescribeClusterRequest()).brokers) != count:
            time.sleep(0.5)

    def create(self) -> None:
        for name, replicas in TOPICS.items():
            topic = CreatableTopic(
                name=name,
                num_partitions=-1,
                replication_factor=-1,
                assignments=(CreatableReplicaAssignment(partition_index=0, broker_ids=replicas),),
                configs=(CreatableTopicConfig(name="min.insync.replicas", value=str(MIN_ISR)),),
            )
            while (
                self.request(ApiKey.CREATE_TOPICS, CreateTopicsRequest(topics=(topic,), timeout_ms=10_000))
                .topics[0]
                .error_code
            ):
                time.sleep(1)  # a broker has not registered yet

    def state(self) -> dict[str, Any]:
        request = DescribeTopicPartitionsRequest(
            topics=tuple(TopicRequest(name=name) for name in TOPICS), response_partition_limit=100
        )
        found = {
            topic.name: {
                "leader": partition.leader_id,
                "isr": sorted(partition.isr_nodes),
                "eligible": sorted(partition.eligible_leader_replicas or ()),
                "last_known": list(partition.last_known_elr or ()),
                "replicas": list(partition.replica_nodes),
            }
            for topic in self.request(ApiKey.DESCRIBE_TOPIC_PARTITIONS, request).topics
            for partition in topic.partitions
        }
        moving = ListPartitionReassignmentsRequest(topics=None, timeout_ms=10_000)
        for topic in self.request(ApiKey.LIST_PARTITION_REASSIGNMENTS, moving).topics:
            found[topic.name]["adding"] = sorted(topic.partitions[0].adding_replicas)
            found[topic.name]["removing"] = sorted(topic.partitions[0].removing_replicas)
        return found

    def rest(self) -> dict[str, Any]:
        """Return the state once it is stable."""
        state, since = self.state(), time.monotonic()
        while time.monotonic() - since < REST_S:
            time.sleep(0.3)
            if (now := self.state()) != state:
                state, since = now, time.monotonic()
        return state


def main(lib: str) -> None:
    responses = []
    with tempfile.TemporaryDirectory() as folder:
        kafka = Kafka(lib, Path(folder))
        try:
            for step in STEPS:
                kafka.do(*step)
                responses.append({"step": " ".join(step), "response": kafka.rest()})
                print(responses[-1], flush=True)
        finally:
            for node in kafka.nodes.values():
                node.process.kill()
                node.process.wait()
    write_cases(RECORDING, responses)


if __name__ == "__main__":
    main(sys.argv[1])
