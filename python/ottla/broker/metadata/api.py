"""Metadata and DescribeCluster: the brokers, topics and partition leaders of the cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from ottla._common.topics import SYNC_REQUIRED_BY, is_internal, is_valid_name
from ottla._protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from ottla._protocol.messages.describe_cluster import (
    DescribeClusterBroker,
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from ottla._protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from ottla.broker.config.sync import USER_CHARACTERS_MAX
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core.image import PartitionRegistration, TopicImage
from ottla.broker.metadata.endpoints import BrokerEndpoints
from ottla.broker.metadata.liveness import Liveness, needs_fenced_brokers
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.time_slices import map_in_slices, offload
from ottla.broker.observability.event_log import EventLog
from ottla.errors import ErrorCode, KafkaError

log = EventLog("metadata")

NO_OPERATIONS: Final = -(2**31)
"""The client did not request authorized operations."""
TOPIC_OPERATIONS: Final = sum(1 << bit for bit in (3, 4, 5, 6, 7, 8, 10, 11))
"""All topic operations, as reported without an authorizer. The bits are Kafka's `AclOperation` codes."""
CLUSTER_OPERATIONS: Final = sum(1 << bit for bit in (5, 7, 8, 9, 10, 11, 12))

ENDPOINT_BROKERS: Final = 1
ENDPOINT_CONTROLLERS: Final = 2
_IDS_FROM_VERSION: Final = 12


@dataclass(slots=True)
class MetadataApi:
    metadata: MetadataPublisher
    controller: ControllerChannel
    liveness: Liveness
    endpoints: BrokerEndpoints
    cluster_id: str
    wait_taken_over: Callable[[Iterable[TopicImage]], Awaitable[None]] | None = None
    """Waits for the diskless partitions that this broker is about to serve, if it has a bucket."""

    def _brokers(
        self, context: RequestContext, fenced: Collection[int] = ()
    ) -> Iterator[tuple[int, str, int, str | None]]:
        """Yield id, host, port and rack of this broker, then of other unfenced brokers and those in `fenced`."""
        own_id, known = self.metadata.node_id, self.metadata.image.brokers
        for broker_id in (own_id, *sorted(known.keys() - {own_id})):
            address = self.endpoints.of(broker_id, context.connection, may_be_fenced=broker_id in fenced)
            if address is not None:
                yield broker_id, *address, known[broker_id].rack if broker_id in known else None

    def _fenced(self, context: RequestContext) -> Iterator[DescribeClusterBroker]:
        own_id, name = self.metadata.node_id, context.connection.listener_name
        for broker_id, broker in sorted(self.metadata.image.brokers.items()):
            endpoint = next((e for e in broker.end_points if e.name == name), None)
            if broker.fenced and broker_id != own_id and endpoint is not None:
                yield DescribeClusterBroker(
                    broker_id=broker_id, host=endpoint.host, port=endpoint.port, rack=broker.rack, is_fenced=True
                )

    async def handle_metadata(self, context: RequestContext, request: MetadataRequest) -> MetadataResponse:
        operations = TOPIC_OPERATIONS if request.include_topic_authorized_operations else NO_OPERATIONS
        fenced: Collection[int] = ()
        if request.topics is None or (context.version == 0 and not request.topics):
            await self._confirm_leaders(self.metadata.image.topics.values())
            topics = await map_in_slices(lambda t: self._topic(t, operations), self.metadata.image.topics.values())
        else:
            request_error = await offload(partial(_request_error, context, request.topics))
            if request_error is not None:
                return await offload(partial(_error_response, request.topics, request_error))
            requested = await offload(partial(dict.fromkeys, request.topics))
            if request.allow_auto_topic_creation and self.metadata.config.boolean("auto.create.topics.enable"):
                await self._create_missing(context, request.topics, request.sync_required_by)
            await self._confirm_leaders(filter(None, await map_in_slices(self._find, requested)))
            topics = await map_in_slices(partial(self._requested_topic, operations), requested)
            if topics and needs_fenced_brokers(*context.connection.software):
                fenced = self.liveness.just_fenced()
        return MetadataResponse(
            brokers=tuple(
                MetadataResponseBroker(node_id=broker_id, host=host, port=port, rack=rack)
                for broker_id, host, port, rack in self._brokers(context, fenced)
            ),
            cluster_id=self.cluster_id,
            controller_id=self.metadata.node_id,
            topics=topics,
            cluster_authorized_operations=CLUSTER_OPERATIONS
            if request.include_cluster_authorized_operations
            else NO_OPERATIONS,
        )

    async def _confirm_leaders(self, topics: Iterable[TopicImage]) -> None:
        """If a leader of these topics has just failed, wait briefly for its successor."""
        distinct = {topic.topic_id: topic for topic in topics}.values()
        if self.wait_taken_over is not None:
            await self.wait_taken_over(distinct)
        if len(self.metadata.image.brokers) > 1:
            leaders = {partition.leader for topic in distinct for partition in topic.partitions.values()}
            await self.liveness.confirm(leaders - {self.metadata.node_id})

    def _find(self, wanted: MetadataRequestTopic) -> TopicImage | None:
        image = self.metadata.image
        return image.topic(wanted.name or "") if wanted.topic_id is None else image.topics.get(wanted.topic_id)

    async def _create_missing(
        self, context: RequestContext, requested: Iterable[MetadataRequestTopic], sync_required_by: str
    ) -> None:
        """Create missing topics that were requested by name, and wait until they are served.

        Kafka first returns UNKNOWN_TOPIC_OR_PARTITION so that the client retries. Ottla's first response already
        includes the topic.
        """
        image = self.metadata.image
        defaults = self.controller.auto_creation_defaults()
        # The controller adds `ottla.sync.enable=true` to a topic with this setting.
        required = CreatableTopicConfig(name=SYNC_REQUIRED_BY, value=sync_required_by[:USER_CHARACTERS_MAX])
        configs = (required,) if sync_required_by else ()

        def missing() -> tuple[CreatableTopic, ...]:
            # Authorize the client again: a topic that is missing now may have existed when the request was authorized.
            return tuple(
                CreatableTopic(
                    name=name,
                    num_partitions=defaults.partitions,
                    replication_factor=defaults.replication_factor,
                    configs=configs,
                )
                for name in dict.fromkeys(wanted.name for wanted in requested if wanted.topic_id is None)
                if name
                and is_valid_name(name)
                and not is_internal(name)
                and image.topic(name) is None
                and context.may_create(name)
            )

        topics = await offload(missing)
        if not topics:
            return
        try:
            created: CreateTopicsResponse = await self.controller.handle(CreateTopicsRequest(topics=topics))
        except KafkaError as error:
            log.warning("topics_not_created", reason=str(error), client_id=context.client_id)
            return
        for topic in created.topics:
            if topic.error_code is ErrorCode.NONE:
                log.info("topic_created", topic=topic.name, client_id=context.client_id)
            elif topic.error_code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                log.warning("topic_not_created", topic=topic.name, reason=topic.error_message or topic.error_code.name)

    def _requested_topic(self, operations: int, wanted: MetadataRequestTopic) -> MetadataResponseTopic:
        if (topic := self._find(wanted)) is not None:
            return self._topic(topic, operations)
        if wanted.topic_id is not None:
            return MetadataResponseTopic(error_code=ErrorCode.UNKNOWN_TOPIC_ID, name=None, topic_id=wanted.topic_id)
        name = wanted.name or ""
        code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if is_valid_name(name) else ErrorCode.INVALID_TOPIC_EXCEPTION
        return MetadataResponseTopic(error_code=code, name=name, is_internal=is_internal(name))

    def _topic(self, topic: TopicImage, operations: int) -> MetadataResponseTopic:
        away = self.metadata.in_offline_dirs
        return MetadataResponseTopic(
            name=topic.name,
            topic_id=topic.topic_id,
            is_internal=is_internal(topic.name),
            partitions=tuple(
                self._partition(index, partition, is_dir_offline=(topic.name, index) in away)
                for index, partition in topic.partitions.items()
            ),
            topic_authorized_operations=operations,
        )

    def _partition(
        self, index: int, partition: PartitionRegistration, *, is_dir_offline: bool
    ) -> MetadataResponsePartition:
        offline = self.metadata.offline_replicas(partition, is_dir_offline=is_dir_offline)
        is_led = partition.leader >= 0 and partition.leader not in offline
        return MetadataResponsePartition(
            error_code=ErrorCode.NONE if is_led else ErrorCode.LEADER_NOT_AVAILABLE,
            partition_index=index,
            leader_id=partition.leader if is_led else -1,
            leader_epoch=partition.leader_epoch,
            replica_nodes=partition.replicas,
            isr_nodes=partition.isr,
            offline_replicas=offline,
        )

    async def handle_describe_cluster(
        self, context: RequestContext, request: DescribeClusterRequest
    ) -> DescribeClusterResponse:
        if request.endpoint_type != ENDPOINT_BROKERS:
            if request.endpoint_type == ENDPOINT_CONTROLLERS:
                return DescribeClusterResponse(
                    error_code=ErrorCode.MISMATCHED_ENDPOINT_TYPE, error_message="this is a broker's listener"
                )
            return DescribeClusterResponse(
                error_code=ErrorCode.UNSUPPORTED_ENDPOINT_TYPE,
                error_message=f"endpoint type {request.endpoint_type} is unknown",
            )
        live = [DescribeClusterBroker(broker_id=b, host=h, port=p, rack=r) for b, h, p, r in self._brokers(context)]
        return DescribeClusterResponse(
            endpoint_type=ENDPOINT_BROKERS,
            cluster_id=self.cluster_id,
            controller_id=self.metadata.node_id,
            brokers=(*live, *(self._fenced(context) if request.include_fenced_brokers else ())),
            cluster_authorized_operations=CLUSTER_OPERATIONS
            if request.include_cluster_authorized_operations
            else NO_OPERATIONS,
        )


def _request_error(context: RequestContext, requested: Iterable[MetadataRequestTopic]) -> ErrorCode | None:
    """Return the error code that applies to the whole request, or None if it is valid."""
    for wanted in requested:
        if context.version < _IDS_FROM_VERSION and (wanted.topic_id is not None or wanted.name is None):
            return ErrorCode.INVALID_REQUEST
        if wanted.topic_id is None and wanted.name is None:
            return ErrorCode.UNKNOWN_SERVER_ERROR  # as returned by Apache Kafka 4.3.1
    return None


def _error_response(requested: Iterable[MetadataRequestTopic], code: ErrorCode) -> MetadataResponse:
    topics = tuple(MetadataResponseTopic(error_code=code, name=t.name or "", topic_id=t.topic_id) for t in requested)
    return MetadataResponse(topics=topics, error_code=code)
