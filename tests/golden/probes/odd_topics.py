"""Each field wrong in turn: topics, partitions, their description and their configuration."""

from __future__ import annotations

import uuid
from typing import Any

from ottla._protocol.messages.alter_configs import AlterableConfig, AlterConfigsRequest, AlterConfigsResource
from ottla._protocol.messages.create_partitions import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
)
from ottla._protocol.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
)
from ottla._protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from ottla._protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from ottla._protocol.messages.describe_topic_partitions import (
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsRequestCursor,
    TopicRequest,
)
from ottla._protocol.messages.incremental_alter_configs import AlterableConfig as Change
from ottla._protocol.messages.incremental_alter_configs import AlterConfigsResource as ChangedResource
from ottla._protocol.messages.incremental_alter_configs import IncrementalAlterConfigsRequest
from ottla._protocol.messages.list_config_resources import ListConfigResourcesRequest
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.versions import ApiKey
from tests.golden.lab import Lab, Observation, probe, versions
from tests.golden.odd import SOON, odd
from tests.golden.probes.topics import node_id
from tests.golden.wire import CLOSED

TOPIC_RESOURCE = 2


def without_configs(_lab: Lab, response: Observation) -> Observation:
    """The configs in a CreateTopics response have a dedicated probe."""
    if response != CLOSED:
        for topic in response.get("topics", ()):
            topic.pop("configs", None)
    return response


@odd(ApiKey.CREATE_TOPICS, reduce=without_configs, leave_out=[*SOON, "topics / num_partitions greatest"])
def new_topic(_lab: Lab, name: str) -> Any:
    config = CreatableTopicConfig(name="retention.ms", value="1000")
    topic = CreatableTopic(name=name, num_partitions=1, replication_factor=1, configs=(config,))
    return CreateTopicsRequest(topics=(topic,), timeout_ms=10_000)


@odd(ApiKey.CREATE_TOPICS, stem="-assigned", reduce=without_configs, leave_out=SOON)
def new_topic_with_assignments(lab: Lab, name: str) -> Any:
    assignment = CreatableReplicaAssignment(partition_index=0, broker_ids=(node_id(lab),))
    topic = CreatableTopic(name=name, num_partitions=-1, replication_factor=-1, assignments=(assignment,))
    return CreateTopicsRequest(topics=(topic,), timeout_ms=10_000, validate_only=True)


@odd(ApiKey.DELETE_TOPICS, most=5, leave_out=SOON)
def topic_to_delete(lab: Lab, name: str) -> Any:
    lab.topic(name.removesuffix(f"-{lab.run}"))
    return DeleteTopicsRequest(topic_names=(name,), timeout_ms=10_000)


@odd(ApiKey.DELETE_TOPICS, stem="-by-id", least=6, leave_out=SOON)
def topic_to_delete_by_id(lab: Lab, name: str) -> Any:
    lab.topic(name.removesuffix(f"-{lab.run}"))
    return DeleteTopicsRequest(topics=(DeleteTopicState(topic_id=lab.topic_id(name)),), timeout_ms=10_000)


@odd(ApiKey.DELETE_TOPICS, stem="-by-name", least=6, leave_out=SOON)
def topic_to_delete_by_name(lab: Lab, name: str) -> Any:
    lab.topic(name.removesuffix(f"-{lab.run}"))
    return DeleteTopicsRequest(topics=(DeleteTopicState(name=name),), timeout_ms=10_000)


@odd(ApiKey.CREATE_PARTITIONS, leave_out=[*SOON, "topics / count greatest"])
def grown_topic(lab: Lab, _name: str) -> Any:
    entry = CreatePartitionsTopic(
        name=lab.topic("odd-grown", partitions=2),
        count=3,
        assignments=(CreatePartitionsAssignment(broker_ids=(node_id(lab),)),),
    )
    return CreatePartitionsRequest(topics=(entry,), timeout_ms=10_000, validate_only=True)


@probe(each=versions(ApiKey.CREATE_PARTITIONS))
def several_faults_in_one_entry(lab: Lab, version: int) -> Observation:
    """Record which of several errors is reported."""
    topic, own = lab.topic("odd-grown", partitions=2), node_id(lab)

    def send(name: str, count: int, *replicas: tuple[int, ...], assigned: bool = True) -> Observation:
        assignments = tuple(CreatePartitionsAssignment(broker_ids=brokers) for brokers in replicas)
        entry = CreatePartitionsTopic(name=name, count=count, assignments=assignments if assigned else None)
        request = CreatePartitionsRequest(topics=(entry,), timeout_ms=10_000, validate_only=True)
        return lab.request(ApiKey.CREATE_PARTITIONS, request, version=version)

    return {
        "absent and fewer": send(lab.name("absent"), 0, assigned=False),
        "illegal and fewer": send("a b", 0, assigned=False),
        "fewer and unknown broker": send(topic, 1, (own + 5,)),
        "same and assigned": send(topic, 2, (own,)),
        "same and nothing assigned": send(topic, 2),
        "one more, nothing assigned": send(topic, 3),
        "too few, unknown broker": send(topic, 5, (own + 5,)),
        "empty and unknown broker": send(topic, 4, (), (own + 5,)),
        "twice and unknown broker": send(topic, 4, (own + 5, own + 5), (own,)),
        "internal": send("__consumer_offsets", 51, assigned=False),
        "too many": send(topic, 20_000, assigned=False),
        "far too many": send(topic, 2147483647, assigned=False),
    }


def known_topic(lab: Lab) -> str:
    """Create several topics, and return one of them."""
    for number in range(3):
        lab.topic(f"odd-other-{number}")
    return lab.topic("odd-known", partitions=2)


def own_topics(lab: Lab, response: Observation) -> Observation:
    """Replace a long topic list with a placeholder: a null request lists all topics of the cluster."""
    if response != CLOSED and len(response.get("topics", ())) > 3:
        response["topics"] = "many"
    return response


@odd(ApiKey.METADATA, reduce=own_topics)
def metadata(lab: Lab, _name: str) -> Any:
    topic = MetadataRequestTopic(name=known_topic(lab))
    return MetadataRequest(topics=(topic,), allow_auto_topic_creation=False)


@odd(ApiKey.METADATA, stem="-by-id", least=10, reduce=own_topics)
def metadata_by_id(lab: Lab, _name: str) -> Any:
    topic = MetadataRequestTopic(name=None, topic_id=lab.topic_id(known_topic(lab)))
    return MetadataRequest(topics=(topic,), allow_auto_topic_creation=False)


@odd(ApiKey.METADATA, stem="-creating", least=4, reduce=own_topics, leave_out=["as it is"])
def metadata_that_creates(lab: Lab, _name: str) -> Any:
    topic = MetadataRequestTopic(name=known_topic(lab))
    return MetadataRequest(topics=(topic,), allow_auto_topic_creation=True)


@odd(ApiKey.DESCRIBE_TOPIC_PARTITIONS, leave_out=["topics none"])
def described_partitions(lab: Lab, _name: str) -> Any:
    topic = lab.topic("odd-described", partitions=3)
    cursor = DescribeTopicPartitionsRequestCursor(topic_name=topic, partition_index=1)
    return DescribeTopicPartitionsRequest(
        topics=(TopicRequest(name=topic),), response_partition_limit=100, cursor=cursor
    )


@probe()
def described_partitions_of_several_topics(lab: Lab) -> Observation:
    """Which of several errors is reported, and where a page begins."""
    first, second = lab.topic("odd-described", partitions=3), lab.topic("odd-described-too", partitions=2)

    def send(*names: str, cursor: tuple[str, int] | None = None, limit: int = 100) -> Observation:
        request = DescribeTopicPartitionsRequest(
            topics=tuple(TopicRequest(name=name) for name in names),
            response_partition_limit=limit,
            cursor=cursor and DescribeTopicPartitionsRequestCursor(topic_name=cursor[0], partition_index=cursor[1]),
        )
        return lab.request(ApiKey.DESCRIBE_TOPIC_PARTITIONS, request)

    absent = lab.name("odd-describex")
    return {
        "empty name and another": send("", first),
        "empty name and a bad cursor": send("", first, cursor=(first, -1)),
        "illegal and another": send("a b", first),
        "illegal, limit 1": send("a b", absent, first, limit=1),
        "absent ones count": send(lab.name("a"), lab.name("b"), lab.name("c"), limit=2),
        "cursor at an absent one": send(first, absent, second, cursor=(absent, 0)),
        "cursor inside an absent one": send(first, absent, second, cursor=(absent, 4)),
        "cursor at an unasked one": send(second, first, cursor=(absent, 0)),
        "cursor at an unasked one, inside": send(second, first, cursor=(absent, 1)),
        "cursor at an illegal one": send("a b", first, cursor=("a b", 0)),
        "cursor with an empty name": send(first, cursor=("", 0)),
        "cursor -2": send(first, cursor=(first, -2)),
        "cursor beyond, limit 1": send(first, second, cursor=(first, 3), limit=1),
        "cursor of the last, limit 1": send(first, second, cursor=(first, 2), limit=1),
        "least limit": send(first, limit=-2147483648),
        "names in disorder": send(second, first, second, limit=4),
    }


def without_recorded_settings(_lab: Lab, response: Observation) -> Observation:
    """Drop `min.insync.replicas`, whose source depends on the broker's configuration."""
    for result in response.get("results", ()) if isinstance(response, dict) else ():
        if "configs" in result:
            result["configs"] = [config for config in result["configs"] if config["name"] != "min.insync.replicas"]
    return response


@odd(ApiKey.DESCRIBE_CONFIGS, reduce=without_recorded_settings)
def described_configs(lab: Lab, _name: str) -> Any:
    entry = DescribeConfigsResource(
        resource_type=TOPIC_RESOURCE, resource_name=lab.topic("odd-known"), configuration_keys=("retention.ms",)
    )
    return DescribeConfigsRequest(resources=(entry,))


@odd(ApiKey.ALTER_CONFIGS, leave_out=["resources twice"])  # Kafka never responds to a duplicate resource
def altered_configs(lab: Lab, _name: str) -> Any:
    entry = AlterConfigsResource(
        resource_type=TOPIC_RESOURCE,
        resource_name=lab.topic("odd-altered"),
        configs=(AlterableConfig(name="retention.ms", value="1000"),),
    )
    return AlterConfigsRequest(resources=(entry,), validate_only=True)


@odd(ApiKey.INCREMENTAL_ALTER_CONFIGS)
def changed_configs(lab: Lab, _name: str) -> Any:
    entry = ChangedResource(
        resource_type=TOPIC_RESOURCE,
        resource_name=lab.topic("odd-altered"),
        configs=(Change(name="retention.ms", config_operation=0, value="1000"),),
    )
    return IncrementalAlterConfigsRequest(resources=(entry,), validate_only=True)


@probe(each=["-1", "", "a b", "1", "99"])
def resources_of_each_type(lab: Lab, name: str) -> Observation:
    """Describe and alter a resource of each type under a name that may be invalid for that type."""
    results = {}
    for kind in (-128, 0, 1, 2, 4, 8, 16, 32, 64, 127):
        if kind == 4 and name in {"1", ""}:
            continue  # these are valid broker resources
        wanted = DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=("x",))
        change = Change(name="no.such.key", config_operation=0, value="1")
        entry = ChangedResource(resource_type=kind, resource_name=name, configs=(change,))
        old = AlterConfigsResource(
            resource_type=kind, resource_name=name, configs=(AlterableConfig(name="no.such.key", value="1"),)
        )
        results[str(kind)] = [
            lab.request(ApiKey.DESCRIBE_CONFIGS, DescribeConfigsRequest(resources=(wanted, wanted))),
            lab.request(ApiKey.INCREMENTAL_ALTER_CONFIGS, IncrementalAlterConfigsRequest(resources=(entry,))),
            lab.request(ApiKey.ALTER_CONFIGS, AlterConfigsRequest(resources=(old,))),
            lab.request(ApiKey.INCREMENTAL_ALTER_CONFIGS, IncrementalAlterConfigsRequest(resources=(entry, entry))),
        ]
    return results


def kinds_listed(_lab: Lab, response: Observation) -> Observation:
    """Reduce the response, which lists all resources of the cluster."""
    if response != CLOSED and response.get("config_resources"):
        response["config_resources"] = sorted({entry.get("resource_type", 0) for entry in response["config_resources"]})
    return response


@odd(ApiKey.LIST_CONFIG_RESOURCES, reduce=kinds_listed)
def listed_resources(lab: Lab, _name: str) -> Any:
    lab.topic("odd-known", partitions=2)
    return ListConfigResourcesRequest(resource_types=(TOPIC_RESOURCE,))


@probe()
def deletions_by_id_that_is_shared(lab: Lab) -> Observation:
    """The same topic by name and by id, among other topics."""
    topic, other = lab.topic("odd-doomed"), lab.topic("odd-doomed-too")
    by_id = DeleteTopicState(topic_id=lab.topic_id(topic))
    unknown = DeleteTopicState(topic_id=uuid.UUID(int=0x4D << 64))

    def send(*entries: DeleteTopicState) -> Observation:
        return lab.request(ApiKey.DELETE_TOPICS, DeleteTopicsRequest(topics=entries, timeout_ms=10_000))

    return [
        send(by_id, DeleteTopicState(name=topic), unknown),
        send(unknown, unknown, DeleteTopicState(name="a b"), DeleteTopicState(name="a b")),
        send(DeleteTopicState(name=topic), by_id, DeleteTopicState(name=other)),
        send(DeleteTopicState(name=topic), DeleteTopicState(name=topic)),
        send(DeleteTopicState(name="", topic_id=lab.topic_id(topic))),
    ]
