"""Metadata, DescribeTopicPartitions, DescribeCluster and ApiVersions."""

from __future__ import annotations

import time
import uuid
from typing import Any

from ottla._protocol.messages.api_versions import ApiVersionsRequest
from ottla._protocol.messages.describe_cluster import DescribeClusterRequest
from ottla._protocol.messages.describe_topic_partitions import (
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsRequestCursor,
    TopicRequest,
)
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.errors import ErrorCode
from tests.golden.lab import Lab, Observation, probe, versions

BAD_NAMES = ["", ".", "..", "a b", "ä", "a/b", "x" * 250, "__cluster_metadata"]


def metadata(lab: Lab, *names: str, version: int, create: bool = False, **fields: Any) -> Observation:
    topics = tuple(MetadataRequestTopic(name=name) for name in names)
    request = MetadataRequest(topics=topics, allow_auto_topic_creation=create, **fields)
    return lab.request(ApiKey.METADATA, request, version=version)


@probe(each=versions(ApiKey.METADATA))
def known_topic(lab: Lab, version: int) -> Observation:
    return metadata(lab, lab.topic("known", partitions=2), version=version)


@probe(each=versions(ApiKey.METADATA, least=4))
def unknown_topic(lab: Lab, version: int) -> Observation:
    return metadata(lab, lab.name("absent"), version=version)


@probe(each=versions(ApiKey.METADATA))
def all_or_none(lab: Lab, version: int) -> Observation:
    """Null requests all topics from version 1 on, and an empty list none. In version 0 an empty list requests all."""
    topic = lab.topic("known", partitions=2)
    results = {}
    for kind, topics in (("null", None), ("empty", ())):
        if topics is None and version == 0:
            continue
        response = lab.call(ApiKey.METADATA, MetadataRequest(topics=topics), version=version)
        own = tuple(entry for entry in response.topics if entry.name == topic)
        results[kind] = {"own": own, "any": bool(response.topics), "brokers": len(response.brokers)}
    return results


@probe(each=BAD_NAMES)
def illegal_name(lab: Lab, name: str) -> Observation:
    return [metadata(lab, name, version=version, create=create) for version in (1, 12) for create in (False, True)]


@probe()
def several_topics(lab: Lab) -> Observation:
    topic = lab.topic("known", partitions=2)
    return [metadata(lab, topic, lab.name("absent"), topic, version=12), metadata(lab, "a b", topic, version=12)]


@probe(each=[10, 11, 12, 13])
def by_id(lab: Lab, version: int) -> Observation:
    topic = lab.topic("known", partitions=2)
    unknown = uuid.UUID(int=0x55 << 64)
    entries = {
        "id": MetadataRequestTopic(topic_id=lab.topic_id(topic)),
        "unknown id": MetadataRequestTopic(topic_id=unknown),
        "name and unknown id": MetadataRequestTopic(name=topic, topic_id=unknown),
        "no name, no id": MetadataRequestTopic(),
    }
    if version < 12:  # these versions require a topic name, and reject a topic id
        entries = {"name and id": MetadataRequestTopic(name=topic, topic_id=lab.topic_id(topic))}
    results = {}
    for kind, entry in entries.items():
        request = MetadataRequest(topics=(entry,), allow_auto_topic_creation=False)
        results[kind] = lab.request(ApiKey.METADATA, request, version=version)
    return results


@probe(each=[8, 10, 11, 12])
def authorized_operations(lab: Lab, version: int) -> Observation:
    topic = lab.topic("known", partitions=2)
    cluster = {"include_cluster_authorized_operations": True} if version <= 10 else {}
    return metadata(lab, topic, version=version, include_topic_authorized_operations=True, **cluster)


@probe(each=[0, 1, 3, 4, 9, 12])
def auto_creation(lab: Lab, version: int) -> Observation:
    """The first response may precede the topic's creation; a later one includes it."""
    name = lab.name(f"auto-{version}")
    for _ in range(200):
        request = MetadataRequest(topics=(MetadataRequestTopic(name=name),), allow_auto_topic_creation=True)
        response = lab.call(ApiKey.METADATA, request, version=version)
        topic = response.topics[0]
        if topic.error_code is ErrorCode.NONE:
            return topic
        assert topic.error_code in {ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.LEADER_NOT_AVAILABLE}
        time.sleep(0.05)
    return "never"


@probe()
def internal_topic(lab: Lab) -> Observation:
    return metadata(lab, "__consumer_offsets", version=12)["topics"][0]["is_internal"]


def describe(lab: Lab, *names: str, limit: int = 2000, cursor: tuple[str, int] | None = None) -> Observation:
    request = DescribeTopicPartitionsRequest(
        topics=tuple(TopicRequest(name=name) for name in names),
        response_partition_limit=limit,
        cursor=cursor and DescribeTopicPartitionsRequestCursor(topic_name=cursor[0], partition_index=cursor[1]),
    )
    return lab.request(ApiKey.DESCRIBE_TOPIC_PARTITIONS, request)


@probe()
def describe_topic_partitions(lab: Lab) -> Observation:
    one, two = lab.topic("page-1", partitions=3), lab.topic("page-2", partitions=3)
    return {
        "both": describe(lab, two, one),
        "absent": describe(lab, lab.name("absent"), one),
        "twice": describe(lab, one, one),
        "illegal": describe(lab, "a b"),
        "empty name": describe(lab, ""),
        "limit 2": describe(lab, one, two, limit=2),
        "limit 4": describe(lab, one, two, limit=4),
        "limit 3": describe(lab, one, two, limit=3),
        "from a cursor": describe(lab, one, two, limit=2, cursor=(one, 2)),
        "cursor at the end": describe(lab, one, two, cursor=(two, 2)),
        "cursor beyond the partitions": describe(lab, one, two, cursor=(one, 9)),
        "cursor between topics": describe(lab, one, two, cursor=(lab.name("page-11"), 0)),
        "cursor after all": describe(lab, one, cursor=("zzz", 0)),
        "cursor -1": describe(lab, one, cursor=(one, -1)),
        "limit 0": describe(lab, one, limit=0),
        "limit -1": describe(lab, one, limit=-1),
    }


@probe(each=versions(ApiKey.DESCRIBE_CLUSTER))
def describe_cluster(lab: Lab, version: int) -> Observation:
    def send(**fields: Any) -> Observation:
        return lab.request(ApiKey.DESCRIBE_CLUSTER, DescribeClusterRequest(**fields), version=version)

    results = {"plain": send(), "operations": send(include_cluster_authorized_operations=True)}
    if version >= 1:
        results |= {f"endpoint type {kind}": send(endpoint_type=kind) for kind in (0, 2, 3, -1)}
    if version >= 2:
        results |= {"fenced too": send(include_fenced_brokers=True)}
    return results


@probe(each=versions(ApiKey.API_VERSIONS))
def api_versions(lab: Lab, version: int) -> Observation:
    """List the APIs whose version range differs from Kafka's. Missing APIs appear in the table of APIs."""
    request = ApiVersionsRequest(client_software_name="a", client_software_version="1")
    response = lab.call(ApiKey.API_VERSIONS, request, version=version)
    ranges = {ApiKey(entry.api_key): (entry.min_version, entry.max_version) for entry in response.api_keys}
    return {api.name: found for api, found in ranges.items() if found != API_VERSIONS[api]}


@probe()
def whom_a_client_means_to_reach(lab: Lab) -> Observation:
    """From version 5, ApiVersions may name the cluster and node that the client learned from Metadata."""
    results = lab.call(ApiKey.METADATA, MetadataRequest(topics=()))
    cluster_id, node_id = results.cluster_id, results.brokers[0].node_id

    def send(cluster_id: str | None, node_id: int, software: str = "a") -> Observation:
        request = ApiVersionsRequest(
            client_software_name=software, client_software_version="1", cluster_id=cluster_id, node_id=node_id
        )
        response = lab.call(ApiKey.API_VERSIONS, request, version=5)
        return [response.error_code, bool(response.api_keys), bool(response.supported_features)]

    return {
        "nobody": send(None, -1),
        "this one": send(cluster_id, node_id),
        "another node": send(cluster_id, node_id + 1),
        "another cluster": send("another", node_id),
        "an empty cluster": send("", node_id),
        "a cluster alone": send(cluster_id, -1),
        "a node alone": send(None, node_id),
        "an odd client": send("another", node_id, software="a b"),
    }
