"""Each field wrong in turn: producing, fetching, listing offsets, and deleting records."""

from __future__ import annotations

from typing import Any

from ottla._protocol.messages.delete_records import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from ottla._protocol.messages.describe_producers import DescribeProducersRequest, TopicRequest
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState
from ottla._protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla._protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.versions import ApiKey
from tests.golden.batch import Batch
from tests.golden.lab import Lab, Observation, probe, versions
from tests.golden.odd import odd
from tests.golden.probes.fetch import at, fetch, filled

BATCH = Batch().encode()
NO_RESPONSE = ["acks 0", "topic_data / partition_data / records null"]
"""Kafka does not respond to these. In the second case a client waits forever."""


def without_offsets(_lab: Lab, response: Observation) -> Observation:
    """Drop the offsets, which grow with each probe."""
    for topic in response.get("responses", ()) if isinstance(response, dict) else ():
        for partition in topic.get("partition_responses", ()):
            if "error_code" not in partition:
                partition.pop("base_offset", None)
    return response


@odd(ApiKey.PRODUCE, least=3, most=12, reduce=without_offsets, leave_out=NO_RESPONSE)
def produced(lab: Lab, _name: str) -> Any:
    data = PartitionProduceData(index=0, records=BATCH)
    topic = TopicProduceData(name=lab.topic("odd-produced", partitions=2), partition_data=(data,))
    return ProduceRequest(acks=1, timeout_ms=5000, topic_data=(topic,))


@odd(ApiKey.PRODUCE, stem="-by-id", least=13, reduce=without_offsets, leave_out=NO_RESPONSE)
def produced_by_id(lab: Lab, _name: str) -> Any:
    data = PartitionProduceData(index=0, records=BATCH)
    topic_id = lab.topic_id(lab.topic("odd-produced", partitions=2))
    return ProduceRequest(
        acks=1, timeout_ms=5000, topic_data=(TopicProduceData(topic_id=topic_id, partition_data=(data,)),)
    )


def without_session(_lab: Lab, response: Observation) -> Observation:
    """Drop the session id, which is random."""
    if isinstance(response, dict) and "session_id" in response:
        response["session_id"] = "<session>"
    return response


@odd(ApiKey.FETCH, most=12, reduce=without_session, leave_out=["max_wait_ms greatest"])
def fetched(lab: Lab, _name: str) -> Any:
    topic = filled(lab, "odd-filled")
    wanted = FetchTopic(topic=topic, partitions=(FetchPartition(partition=0, partition_max_bytes=1 << 20),))
    forgotten = ForgottenTopic(topic=topic, partitions=(0,))
    return FetchRequest(max_bytes=1 << 20, session_epoch=-1, topics=(wanted,), forgotten_topics_data=(forgotten,))


@odd(ApiKey.FETCH, stem="-by-id", least=13, reduce=without_session, leave_out=["max_wait_ms greatest"])
def fetched_by_id(lab: Lab, _name: str) -> Any:
    topic_id = lab.topic_id(filled(lab, "odd-filled"))
    wanted = FetchTopic(topic_id=topic_id, partitions=(FetchPartition(partition=0, partition_max_bytes=1 << 20),))
    forgotten = ForgottenTopic(topic_id=topic_id, partitions=(0,))
    return FetchRequest(
        max_bytes=1 << 20,
        session_epoch=-1,
        topics=(wanted,),
        forgotten_topics_data=(forgotten,),
        replica_state=ReplicaState(),
    )


@probe(each=[0, 4, 9, 100, -1])
def negative_limit_of_a_partition(lab: Lab, offset: int) -> Observation:
    """The limit is checked last, and only if there is something to read."""
    topic = filled(lab, "odd-filled")
    found = [{}, {"current_leader_epoch": 3}, {"last_fetched_epoch": 0}, {"last_fetched_epoch": 9}]
    return [fetch(lab, topic, at(offset, max_bytes=-1, **fields)) for fields in found]


@odd(ApiKey.LIST_OFFSETS)
def listed_offsets(lab: Lab, _name: str) -> Any:
    partition = ListOffsetsPartition(partition_index=0, timestamp=-1)
    topic = ListOffsetsTopic(name=filled(lab, "odd-filled"), partitions=(partition,))
    return ListOffsetsRequest(replica_id=-1, topics=(topic,), timeout_ms=5000)


@odd(ApiKey.LIST_OFFSETS, stem="-by-time")
def listed_offsets_by_time(lab: Lab, _name: str) -> Any:
    partition = ListOffsetsPartition(partition_index=0, timestamp=12345)
    topic = ListOffsetsTopic(name=filled(lab, "odd-filled"), partitions=(partition,))
    return ListOffsetsRequest(replica_id=-1, topics=(topic,), timeout_ms=5000)


@probe(each=versions(ApiKey.LIST_OFFSETS))
def listed_offsets_of_several_entries(lab: Lab, version: int) -> Observation:
    topic = lab.topic("odd-produced", partitions=2)

    def send(*entries: tuple[str, tuple[int, ...]], at: int = -2, **fields: Any) -> Observation:
        topics = tuple(
            ListOffsetsTopic(
                name=name, partitions=tuple(ListOffsetsPartition(partition_index=i, timestamp=at) for i in indexes)
            )
            for name, indexes in entries
        )
        return lab.request(ApiKey.LIST_OFFSETS, ListOffsetsRequest(topics=topics, **fields), version=version)

    results = {
        "two entries": send((topic, (0,)), (topic, (1,)), replica_id=-1),
        "one of them repeated": send((topic, (0, 1)), (topic, (1,)), replica_id=-1),
        "one of them empty": send((topic, ()), (topic, (1,)), replica_id=-1),
        "absent twice": send((lab.name("absent"), (0,)), (lab.name("absent"), (0, 1)), replica_id=-1),
        "with an illegal one": send(("a b", (0,)), (topic, (1,)), replica_id=-1),
        "as a replica": send((topic, (0, 9)), (lab.name("absent"), (0,)), replica_id=3),
    }
    if version >= 2:
        results["no such level"] = send((topic, (0, 9)), (lab.name("absent"), (0,)), replica_id=-1, isolation_level=2)
        results["no such level, by time"] = send((topic, (0,)), replica_id=-1, isolation_level=-1, at=5)
    return results


@odd(ApiKey.OFFSET_FOR_LEADER_EPOCH)
def end_of_epoch(lab: Lab, _name: str) -> Any:
    partition = OffsetForLeaderPartition(partition=0, leader_epoch=0, current_leader_epoch=-1)
    topic = OffsetForLeaderTopic(topic=filled(lab, "odd-filled"), partitions=(partition,))
    return OffsetForLeaderEpochRequest(replica_id=-1, topics=(topic,))


@odd(ApiKey.DELETE_RECORDS)
def deleted_records(lab: Lab, _name: str) -> Any:
    topic = filled(lab, "odd-trimmed", partitions=2)
    partition = DeleteRecordsPartition(partition_index=0, offset=0)
    return DeleteRecordsRequest(topics=(DeleteRecordsTopic(name=topic, partitions=(partition,)),), timeout_ms=5000)


@probe(each=versions(ApiKey.DELETE_RECORDS))
def deleted_records_of_several_entries(lab: Lab, version: int) -> Observation:
    topic = filled(lab, "odd-trimmed", partitions=2)

    def send(*entries: tuple[str, tuple[int, ...]], offset: int = 0) -> Observation:
        topics = tuple(
            DeleteRecordsTopic(
                name=name, partitions=tuple(DeleteRecordsPartition(partition_index=i, offset=offset) for i in indexes)
            )
            for name, indexes in entries
        )
        return lab.request(ApiKey.DELETE_RECORDS, DeleteRecordsRequest(topics=topics, timeout_ms=5000), version=version)

    send((topic, (0,)), offset=9)
    return [
        send((topic, (0,)), (topic, (1,))),
        send((topic, (0, 0, 9)), (topic, ()), ("a b", (0,)), (lab.name("absent"), ())),
        send((topic, (1,)), offset=1),
        send(("__consumer_offsets", (0, 99)), ("__cluster_metadata", (0,))),
    ]


@odd(ApiKey.DESCRIBE_PRODUCERS)
def described_producers(lab: Lab, _name: str) -> Any:
    return DescribeProducersRequest(topics=(TopicRequest(name=lab.topic("odd-empty"), partition_indexes=(0,)),))


@probe()
def described_producers_of_several_entries(lab: Lab) -> Observation:
    topic = lab.topic("odd-empty")

    def send(*entries: tuple[str, tuple[int, ...]]) -> Observation:
        topics = tuple(TopicRequest(name=name, partition_indexes=indexes) for name, indexes in entries)
        return lab.request(ApiKey.DESCRIBE_PRODUCERS, DescribeProducersRequest(topics=topics))

    return [
        send((topic, (0, 5)), (topic, (0,))),
        send(("a b", (0, 1)), (topic, (0,)), (lab.name("absent"), (0,)), ("", (0,))),
        send(("__cluster_metadata", (0,))),
    ]
