"""The partition leader's transaction APIs: WriteTxnMarkers and DescribeProducers.

Source: Kafka's `KafkaApis.handleWriteTxnMarkersRequest` and `handleDescribeProducersRequest` (KIP-98, KIP-664).
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Final

from ottla._common.topics import is_valid_name
from ottla._native import DataPlane
from ottla._protocol.messages.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    PartitionResponse,
    ProducerState,
    TopicResponse,
)
from ottla._protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from ottla.broker.coordinator.core.shard import TransactionEnd
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.pending_reply import result_of
from ottla.broker.network.time_slices import map_in_slices, pause
from ottla.broker.transactions.markers import Results, TransactionMarkers
from ottla.errors import ErrorCode, KafkaError

NO_PRODUCER_ID: Final = -1
UNKNOWN_VERSION: Final = -1


@dataclass(slots=True)
class MarkerApi:
    metadata: MetadataPublisher
    transaction_markers: TransactionMarkers
    plane: DataPlane

    async def handle_write_txn_markers(
        self, context: RequestContext, request: WriteTxnMarkersRequest
    ) -> WriteTxnMarkersResponse:
        """Write the markers. As in Kafka, the response has one entry per producer that has partitions."""
        results: dict[int, dict[str, dict[int, ErrorCode]]] = {}
        for marker in request.markers:
            await pause()
            for (topic, index), error in (await self._write(marker)).items():
                results.setdefault(marker.producer_id, {}).setdefault(topic, {})[index] = error
        return WriteTxnMarkersResponse(
            markers=tuple(
                WritableTxnMarkerResult(
                    producer_id=producer_id,
                    topics=tuple(
                        WritableTxnMarkerTopicResult(
                            name=topic,
                            partitions=tuple(
                                WritableTxnMarkerPartitionResult(partition_index=index, error_code=error)
                                for index, error in errors.items()
                            ),
                        )
                        for topic, errors in topics.items()
                    ),
                )
                for producer_id, topics in results.items()
            )
        )

    async def _write(self, marker: WritableTxnMarker) -> Results:
        """Write one marker, and wait until it is committed or has failed."""
        partitions = [(topic.name, p) for topic in marker.topics for p in topic.partition_indexes]
        if marker.transaction_version == UNKNOWN_VERSION:
            return dict.fromkeys(partitions, ErrorCode.UNKNOWN_SERVER_ERROR)  # as in Apache Kafka 4.3.1
        if marker.producer_id == NO_PRODUCER_ID:
            return dict.fromkeys(partitions, ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        end = TransactionEnd(
            producer_id=marker.producer_id,
            producer_epoch=marker.producer_epoch,
            commit=marker.transaction_result,
            coordinator_epoch=marker.coordinator_epoch,
            transaction_version=marker.transaction_version,
        )
        results: Results = await result_of(self.transaction_markers.write(end, partitions))
        return results

    async def handle_describe_producers(
        self, context: RequestContext, request: DescribeProducersRequest
    ) -> DescribeProducersResponse:
        topics = []
        for topic in request.topics:
            await pause()
            partitions = await map_in_slices(partial(self._describe, topic.name), topic.partition_indexes)
            topics.append(TopicResponse(name=topic.name, partitions=partitions))
        return DescribeProducersResponse(topics=tuple(topics))

    def _describe(self, topic: str, index: int) -> PartitionResponse:
        def failed(error: ErrorCode) -> PartitionResponse:
            return PartitionResponse(partition_index=index, error_code=error, error_message=error.name)

        if not is_valid_name(topic):
            return failed(ErrorCode.INVALID_TOPIC_EXCEPTION)
        if self.metadata.image.partition(topic, index) is None:
            return failed(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        partition = self.plane.partition(topic, index)
        if partition is None:
            return failed(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        try:
            producers = [
                ProducerState(
                    producer_id=producer_id,
                    producer_epoch=epoch,
                    last_sequence=last_sequence,
                    last_timestamp=last_timestamp,
                    coordinator_epoch=coordinator_epoch,
                    current_txn_start_offset=start_offset,
                )
                for producer_id, epoch, last_sequence, last_timestamp, coordinator_epoch, start_offset in (
                    partition.producers()
                )
            ]
        except KafkaError as error:
            return failed(error.code)
        return PartitionResponse(partition_index=index, active_producers=tuple(producers))
