"""Reads what a plan needs: brokers, racks, replicas, sizes and write rates."""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Any

import anyio
from msgspec import Struct

from ottla._common.balancing import CORDON, Move, PartitionLoad
from ottla._common.topics import METADATA_TOPIC
from ottla._protocol.messages.describe_cluster import DescribeClusterRequest
from ottla._protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from ottla._protocol.messages.describe_log_dirs import DescribeLogDirsRequest
from ottla._protocol.versions import ApiKey
from ottla.client import EARLIEST, LATEST, Admin, ConfigSource, Reassignment, ResourceType, TopicPartition, TopicView
from ottla.client.lowlevel import list_offsets
from ottla.errors import ErrorCode, KafkaError


class Survey(Struct, frozen=True, kw_only=True):
    """A cluster at one moment. A partition that is being reassigned has its target replicas in `loads`."""

    loads: list[PartitionLoad]
    topic_ids: Mapping[str, uuid.UUID | None]
    leaders: Mapping[TopicPartition, int]
    """Partitions without a leader are omitted."""
    in_flight: Mapping[TopicPartition, Move]
    live: frozenset[int]
    cordoned: frozenset[int]
    racks: Mapping[int, str | None]
    """Includes fenced brokers, if the cluster reports them (KIP-1073)."""
    usable_bytes: Mapping[int, int]
    """Free space by broker, where it is known."""

    @property
    def targets(self) -> frozenset[int]:
        """The brokers that may receive replicas."""
        return self.live - self.cordoned


def move_of(partition: TopicPartition, reassignment: Reassignment) -> Move:
    before = tuple(broker for broker in reassignment.replicas if broker not in reassignment.adding)
    after = tuple(broker for broker in reassignment.replicas if broker not in reassignment.removing)
    return Move(partition=partition, before=before, after=after)


async def topic_settings(admin: Admin, topics: Iterable[str], keys: Collection[str]) -> dict[tuple[str, str], str]:
    """Return effective settings by topic and key, with one request. Topics that were deleted are omitted."""
    resources = tuple(
        DescribeConfigsResource(resource_type=ResourceType.TOPIC, resource_name=name, configuration_keys=tuple(keys))
        for name in topics
    )
    response = await admin.network.send_any(ApiKey.DESCRIBE_CONFIGS, DescribeConfigsRequest(resources=resources))
    for result in response.results:
        if result.error_code not in (ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION):
            raise KafkaError(result.error_code, f"topic {result.resource_name!r}: {result.error_code.name}")
    return {(r.resource_name, entry.name): entry.value for r in response.results for entry in r.configs if entry.value}


async def diskless_topics(admin: Admin, topics: Iterable[TopicView]) -> frozenset[str]:
    """Return the names of the diskless topics among these."""
    names = [topic.name for topic in topics if all(len(view.replicas) == 1 for view in topic.partitions.values())]
    settings = await topic_settings(admin, names, ["diskless.enable"]) if names else {}
    return frozenset(topic for (topic, _), value in settings.items() if value == "true")


async def log_dirs(admin: Admin, broker: int) -> list[Any]:
    """Return a broker's working log directories, with their partitions."""
    response = await admin.network.send(broker, ApiKey.DESCRIBE_LOG_DIRS, DescribeLogDirsRequest(topics=None))
    if response.error_code is not ErrorCode.NONE:
        raise KafkaError(response.error_code, f"the log directories of broker {broker}: {response.error_code.name}")
    return [directory for directory in response.results if directory.error_code is ErrorCode.NONE]


async def require_all_topics(admin: Admin, brokers: Iterable[int]) -> None:
    """Raise `KafkaError` if ACLs hide topics. Metadata omits those silently, so a broker would seem to be empty.

    The log directories of `brokers` name the hidden topics there, and an unused name shows a missing wildcard ACL.
    """
    known = {topic.name for topic in await admin.topics.list_topics(internal=True)}
    stored = {t.name for broker in brokers for directory in await log_dirs(admin, broker) for t in directory.topics}
    names = (stored - known - {METADATA_TOPIC}) | {f"ottla-acl-check-{uuid.uuid4().hex}"}
    await admin.network.refresh(names)
    if any(admin.network.view.error_of(name).code is ErrorCode.TOPIC_AUTHORIZATION_FAILED for name in names):
        remedy = "allow Describe and DescribeConfigs on the topic *, and deny them on none"
        raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, f"this command must see every topic: {remedy}")


async def registered_racks(admin: Admin) -> dict[int, str | None]:
    """Return the rack of every broker. Before Kafka 4.0, fenced brokers are missing."""
    request = DescribeClusterRequest(include_fenced_brokers=True)
    response = await admin.network.send_any(ApiKey.DESCRIBE_CLUSTER, request)
    return {broker.broker_id: broker.rack for broker in response.brokers}


async def _is_cordoned(admin: Admin, broker: int) -> bool:
    # A broker that does not support the cordon setting still stores it, but reports its value as null.
    entries = await admin.configs.describe(ResourceType.BROKER, str(broker), keys=[CORDON])
    return any(e.value == "*" or (e.value is None and e.source is ConfigSource.DYNAMIC_BROKER_CONFIG) for e in entries)


async def survey(admin: Admin, *, sample_s: float) -> Survey:
    """Read the cluster, and measure write rates for `sample_s` seconds. Raises `KafkaError`."""
    network = admin.network
    in_flight = {at: move_of(at, found) for at, found in (await admin.replicas.reassignments()).items()}
    topics = await admin.topics.list_topics(internal=True)
    views = {TopicPartition(topic.name, index): view for topic in topics for index, view in topic.partitions.items()}
    live = frozenset(network.view.brokers)
    leaders = {at: view.leader_id for at, view in views.items() if view.leader_id in live}
    first, began_s = await list_offsets(network, views if sample_s else (), LATEST), anyio.current_time()
    await anyio.sleep(sample_s if first else 0)
    last, elapsed_s = await list_offsets(network, first, LATEST), anyio.current_time() - began_s
    written = {at: row.offset - first[at].offset for at, row in last.items() if row.offset > first[at].offset}
    starts = await list_offsets(network, written, EARLIEST)
    sizes, usable, cordoned = Counter[TopicPartition](), {}, set()
    for broker in sorted(live):
        directories = await log_dirs(admin, broker)
        if all(directory.usable_bytes >= 0 for directory in directories):
            usable[broker] = sum(directory.usable_bytes for directory in directories)
        if all(directory.is_cordoned for directory in directories) or await _is_cordoned(admin, broker):
            cordoned.add(broker)
        for topic in (topic for directory in directories for topic in directory.topics):
            for row in topic.partitions:
                at = TopicPartition(topic.name, row.partition_index)
                sizes[at] = max(sizes[at], row.partition_size)
    # Kafka's protocol has no byte rates: estimate them from the record rate and the average record size.
    rates = {at: written[at] / elapsed_s * sizes[at] / max(1, last[at].offset - starts[at].offset) for at in starts}
    loads = [
        PartitionLoad(
            partition=at,
            replicas=in_flight[at].after if at in in_flight else view.replicas,
            size_bytes=sizes[at],
            bytes_per_second=rates.get(at, 0.0),
            out_of_sync=tuple(broker for broker in view.replicas if broker not in view.isr),
        )
        for at, view in views.items()
    ]
    return Survey(
        loads=loads,
        topic_ids={topic.name: topic.topic_id for topic in topics},
        leaders=leaders,
        in_flight={at: move for at, move in in_flight.items() if at in views},
        live=live,
        cordoned=frozenset(cordoned),
        racks={broker.node_id: broker.rack for broker in network.view.brokers.values()} | await registered_racks(admin),
        usable_bytes=usable,
    )
