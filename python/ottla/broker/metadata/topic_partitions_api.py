"""DescribeTopicPartitions: topics and partitions in pages (KIP-966)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ottla._common.topics import is_internal, is_valid_name
from ottla._protocol.messages.describe_topic_partitions import (
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponseCursor,
    DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
)
from ottla.broker.metadata.api import TOPIC_OPERATIONS
from ottla.broker.metadata.core.image import PartitionRegistration
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.time_slices import pause
from ottla.errors import ErrorCode

PARTITIONS_MAX: Final = 2000
"""Upper bound for the partitions in one page (Kafka: `max.request.partition.size.limit`)."""


@dataclass(slots=True)
class TopicPartitionsApi:
    metadata: MetadataPublisher

    async def handle_describe_topic_partitions(
        self, context: RequestContext, request: DescribeTopicPartitionsRequest
    ) -> DescribeTopicPartitionsResponse:
        """Describe the topics in the order of their names, from the cursor on, until the page is full."""
        image = self.metadata.image
        names = sorted({topic.name for topic in request.topics} or filter(context.may_describe, image.topic_ids))
        first_index = 0
        cursor = request.cursor
        if cursor is not None:
            if cursor.partition_index < 0 or (request.topics and cursor.topic_name not in names):
                return _error_response(request, ErrorCode.INVALID_REQUEST)
            names = [name for name in names if name >= cursor.topic_name]
            if names and names[0] == cursor.topic_name:
                first_index = cursor.partition_index
        if cursor is None and any(not topic.name for topic in request.topics):
            return _error_response(request, ErrorCode.UNKNOWN_SERVER_ERROR)  # as returned by Apache Kafka 4.3.1
        found: list[DescribeTopicPartitionsResponseTopic] = []
        left = max(1, min(request.response_partition_limit, PARTITIONS_MAX))
        for name in names:
            await pause()
            if left == 0:
                return _page(found, name, 0)
            topic, end_index = self._topic(name, first_index=first_index, partitions_max=left)
            found.append(topic)
            left -= len(topic.partitions)
            if end_index is not None:
                return _page(found, name, end_index)
            first_index = 0
        return DescribeTopicPartitionsResponse(topics=tuple(found))

    def _topic(
        self, name: str, *, first_index: int, partitions_max: int
    ) -> tuple[DescribeTopicPartitionsResponseTopic, int | None]:
        """Describe one topic, and return the next partition index if not all partitions fit into the page."""
        metadata = self.metadata
        topic = metadata.image.topic(name)
        if topic is None:
            code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if is_valid_name(name) else ErrorCode.INVALID_TOPIC_EXCEPTION
            missing = DescribeTopicPartitionsResponseTopic(
                error_code=code, name=name, topic_authorized_operations=TOPIC_OPERATIONS
            )
            return missing, None
        end_index = min(len(topic.partitions), first_index + partitions_max)
        described = DescribeTopicPartitionsResponseTopic(
            name=name,
            topic_id=topic.topic_id,
            is_internal=is_internal(name),
            partitions=tuple(
                self._partition(
                    index, topic.partitions[index], is_dir_offline=(name, index) in metadata.in_offline_dirs
                )
                for index in range(first_index, end_index)
            ),
            topic_authorized_operations=TOPIC_OPERATIONS,
        )
        return described, end_index if end_index < len(topic.partitions) else None

    def _partition(
        self, index: int, partition: PartitionRegistration, *, is_dir_offline: bool
    ) -> DescribeTopicPartitionsResponsePartition:
        offline = self.metadata.offline_replicas(partition, is_dir_offline=is_dir_offline)
        is_led = partition.leader >= 0 and partition.leader not in offline
        return DescribeTopicPartitionsResponsePartition(
            error_code=ErrorCode.NONE if is_led else ErrorCode.LEADER_NOT_AVAILABLE,
            partition_index=index,
            leader_id=partition.leader if is_led else -1,
            leader_epoch=partition.leader_epoch,
            replica_nodes=partition.replicas,
            isr_nodes=partition.isr,
            offline_replicas=offline,
            eligible_leader_replicas=partition.eligible_leader_replicas,
            last_known_elr=partition.last_known_elr,
        )


def _error_response(request: DescribeTopicPartitionsRequest, code: ErrorCode) -> DescribeTopicPartitionsResponse:
    return DescribeTopicPartitionsResponse(
        topics=tuple(DescribeTopicPartitionsResponseTopic(error_code=code, name=topic.name) for topic in request.topics)
    )


def _page(
    found: list[DescribeTopicPartitionsResponseTopic], next_name: str, next_index: int
) -> DescribeTopicPartitionsResponse:
    cursor = DescribeTopicPartitionsResponseCursor(topic_name=next_name, partition_index=next_index)
    return DescribeTopicPartitionsResponse(topics=tuple(found), next_cursor=cursor)
