"""Our controller converges to the same state as three Apache Kafka 4.3.1 brokers (tests/golden/replicas)."""

from __future__ import annotations

import json
from typing import Any, Final

from ottla._protocol.messages.alter_partition import (
    AlterPartitionRequest,
    AlterPartitionRequestPartitionData,
    AlterPartitionRequestTopicData,
    BrokerState,
)
from ottla._protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from tests.golden.replicas.scenario import MIN_ISR, RECORDING, STEPS, TOPICS
from tests.kit.controller import Cluster, create

DIFFERENT: Final = {
    ("move moved 1,2", "moved"),
    ("move moved 2,1", "moved"),
    ("kill 2", "moved"),
    ("start 3", "moved"),
}
"""A reassignment that is reverted by requesting the old replicas completes immediately here.

Kafka waits for the adding replica, and then removes it.
"""


class Ours:
    """Brokers whose followers catch up at once."""

    def __init__(self) -> None:
        self.cluster = Cluster(config={"min.insync.replicas": str(MIN_ISR)}).start(1, 2, 3)

    def do(self, verb: str, *arguments: str) -> None:
        cluster = self.cluster
        match verb:
            case "begin":
                cluster.take(cluster.controller.on_broker_lost(3))
                for name, replicas in TOPICS.items():
                    create(cluster, name, replicas)
            case "kill":
                cluster.take(cluster.controller.on_broker_lost(int(arguments[0])))
            case "start":
                node = int(arguments[0])
                cluster.register(node)
                cluster.heartbeat(node)
            case "move":
                replicas = tuple(map(int, arguments[1].split(","))) if arguments[1] else None
                partition = ReassignablePartition(partition_index=0, replicas=replicas)
                topic = ReassignableTopic(name=arguments[0], partitions=(partition,))
                cluster.call(AlterPartitionReassignmentsRequest(topics=(topic,)))

    def rest(self) -> dict[str, Any]:
        """Let leaders add live replicas to the ISR until nothing changes."""
        length = -1
        while length != len(self.cluster.log):
            length = len(self.cluster.log)
            for topic in self.cluster.image().topics.values():
                self.take_in(topic.name)
        found = {}
        for name in TOPICS:
            partition = self.cluster.partition(name)
            found[name] = {
                "leader": partition.leader,
                "isr": sorted(partition.isr),
                "eligible": sorted(partition.eligible_leader_replicas),
                "last_known": list(partition.last_known_elr),
                "replicas": list(partition.replicas),
            }
            if partition.adding_replicas or partition.removing_replicas:
                found[name]["adding"] = sorted(partition.adding_replicas)
                found[name]["removing"] = sorted(partition.removing_replicas)
        return found

    def take_in(self, name: str) -> None:
        partition, brokers = self.cluster.partition(name), self.cluster.image().brokers
        if partition.leader < 0:
            return
        wanted = AlterPartitionRequestPartitionData(
            partition_index=0,
            leader_epoch=partition.leader_epoch,
            partition_epoch=partition.partition_epoch,
            new_isr_with_epochs=tuple(
                BrokerState(broker_id=node, broker_epoch=brokers[node].broker_epoch)
                for node in partition.replicas
                if brokers[node].is_live
            ),
        )
        topic = AlterPartitionRequestTopicData(topic_id=self.cluster.image().topic_ids[name], partitions=(wanted,))
        epoch = brokers[partition.leader].broker_epoch
        self.cluster.call(AlterPartitionRequest(broker_id=partition.leader, broker_epoch=epoch, topics=(topic,)))


def test_every_step_matches_kafka() -> None:
    ours = Ours()
    kafkas = json.loads(RECORDING.read_text())
    assert [row["step"] for row in kafkas] == [" ".join(step) for step in STEPS]
    different = []
    for step, row in zip(STEPS, kafkas, strict=True):
        ours.do(*step)
        for name, found in ours.rest().items():
            if found != row["response"][name] and (row["step"], name) not in DIFFERENT:
                different.append(f"{row['step']}: {name}: Kafka {row['response'][name]}, ours {found}")
    assert not different, "\n".join(different)
