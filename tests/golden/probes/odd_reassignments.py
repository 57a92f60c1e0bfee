"""Each field wrong in turn: partition reassignments, on a single-broker cluster."""

from __future__ import annotations

from typing import Any

from ottla._protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from ottla._protocol.messages.list_partition_reassignments import ListPartitionReassignmentsRequest
from ottla._protocol.versions import ApiKey
from tests.golden.lab import Lab, Observation, probe, versions
from tests.golden.odd import SOON, odd
from tests.golden.probes.topics import node_id


@odd(ApiKey.ALTER_PARTITION_REASSIGNMENTS, leave_out=SOON)
def reassignment(lab: Lab, _name: str) -> Any:
    partition = ReassignablePartition(partition_index=0, replicas=(node_id(lab),))
    topic = ReassignableTopic(name=lab.topic("odd-moved", partitions=2), partitions=(partition,))
    return AlterPartitionReassignmentsRequest(topics=(topic,), timeout_ms=10_000)


@odd(ApiKey.ALTER_PARTITION_REASSIGNMENTS, stem="-cancelled", leave_out=SOON)
def cancellation(lab: Lab, _name: str) -> Any:
    partition = ReassignablePartition(partition_index=0, replicas=None)
    topic = ReassignableTopic(name=lab.topic("odd-moved", partitions=2), partitions=(partition,))
    return AlterPartitionReassignmentsRequest(topics=(topic,), timeout_ms=10_000)


@probe(each=versions(ApiKey.ALTER_PARTITION_REASSIGNMENTS))
def reassignments_of_several_entries(lab: Lab, version: int) -> Observation:
    topic, own = lab.topic("odd-moved", partitions=2), node_id(lab)

    def send(*entries: tuple[str, tuple[tuple[int, tuple[int, ...] | None], ...]], **fields: Any) -> Observation:
        topics = tuple(
            ReassignableTopic(
                name=name,
                partitions=tuple(ReassignablePartition(partition_index=i, replicas=r) for i, r in partitions),
            )
            for name, partitions in entries
        )
        request = AlterPartitionReassignmentsRequest(topics=topics, timeout_ms=10_000, **fields)
        return lab.request(ApiKey.ALTER_PARTITION_REASSIGNMENTS, request, version=version)

    results = {
        "both partitions": send((topic, ((0, (own,)), (1, (own,))))),
        "one of them unknown": send((topic, ((0, (own,)), (7, (own,))))),
        "two entries": send((topic, ((0, (own,)),)), (topic, ((1, (own,)),))),
        "partition twice": send((topic, ((0, (own,)), (0, (own + 5,))))),
        "unknown broker": send((topic, ((0, (own + 5,)), (1, (own, own + 5))))),
        "broker twice": send((topic, ((0, (own, own)),))),
        "broker twice and unknown": send((topic, ((0, (own + 5, own + 5)),))),
        "nobody": send((topic, ((0, ()),))),
        "unknown topic and broker": send((lab.name("absent"), ((0, (own + 5,)),))),
        "illegal topic": send(("a b", ((0, (own,)), (1, None)))),
        "internal": send(("__consumer_offsets", ((0, (own,)),))),
    }
    if version >= 1:
        results["factor must stay"] = send((topic, ((0, (own,)),)), allow_replication_factor_change=False)
        results["factor must stay, unknown"] = send(
            (topic, ((0, (own, own + 5)),)), allow_replication_factor_change=False
        )
    ongoing = ListPartitionReassignmentsRequest(topics=None)
    return results | {"ongoing": lab.request(ApiKey.LIST_PARTITION_REASSIGNMENTS, ongoing)}
