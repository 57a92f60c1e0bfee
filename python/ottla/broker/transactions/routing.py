"""Routing of transaction requests: markers to partition leaders, AddPartitionsToTxn to the coordinator."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TypeAlias

import trio

from ottla._protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from ottla._protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from ottla._protocol.versions import ApiKey
from ottla.broker.coordinator.coordinated_topic import CoordinatedTopic
from ottla.broker.coordinator.core.shard import TransactionEnd
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.network.pending_reply import PendingReply, result_of
from ottla.broker.rpc.broker_peers import BrokerPeers
from ottla.broker.transactions.markers import Results, TransactionMarkers
from ottla.errors import ErrorCode, KafkaError

TopicPartition: TypeAlias = tuple[str, int]


def _indexes(partitions: Iterable[TopicPartition]) -> Mapping[str, tuple[int, ...]]:
    topics: dict[str, tuple[int, ...]] = defaultdict(tuple)
    for topic, index in partitions:
        topics[topic] += (index,)
    return topics


class MarkerRouter:
    """Sends markers to the leaders of their partitions (Kafka: TransactionMarkerChannelManager)."""

    def __init__(
        self, here: TransactionMarkers, peers: BrokerPeers, *, node_id: int, image: Callable[[], MetadataImage]
    ) -> None:
        self._here = here
        self._peers = peers
        self._node_id = node_id
        self._image = image

    def write_here(self, end: TransactionEnd, partitions: Collection[TopicPartition]) -> Results | PendingReply | None:
        """Call `TransactionMarkers.write` if this broker leads all of the partitions. Otherwise, return None."""
        image = self._image()
        for topic, index in partitions:
            registration = image.partition(topic, index)
            if registration is None or registration.leader != self._node_id:
                return None
        return self._here.write(end, partitions)

    async def write(self, end: TransactionEnd, partitions: Iterable[TopicPartition]) -> Results:
        """Like `TransactionMarkers.write`. Partitions for which a broker did not respond get a retriable error."""
        image = self._image()
        by_leader: dict[int, list[TopicPartition]] = defaultdict(list)
        for at in partitions:
            registration = image.partition(*at)
            by_leader[self._node_id if registration is None else registration.leader].append(at)
        results: dict[TopicPartition, ErrorCode] = {}

        async def write_at(leader: int, wanted: list[TopicPartition]) -> None:
            if leader == self._node_id:
                results.update(await result_of(self._here.write(end, wanted)))
            elif leader < 0:
                results.update(dict.fromkeys(wanted, ErrorCode.LEADER_NOT_AVAILABLE))
            else:
                results.update(await self._write_remote(leader, wanted, end))

        if len(by_leader) == 1:
            for leader, wanted in by_leader.items():
                await write_at(leader, wanted)
            return results
        async with trio.open_nursery() as nursery:
            for leader, wanted in by_leader.items():
                nursery.start_soon(write_at, leader, wanted)
        return results

    async def _write_remote(self, leader: int, wanted: list[TopicPartition], end: TransactionEnd) -> Results:
        request = WriteTxnMarkersRequest(
            markers=(
                WritableTxnMarker(
                    producer_id=end.producer_id,
                    producer_epoch=end.producer_epoch,
                    transaction_result=end.commit,
                    coordinator_epoch=end.coordinator_epoch,
                    transaction_version=end.transaction_version,
                    topics=tuple(
                        WritableTxnMarkerTopic(name=name, partition_indexes=indexes)
                        for name, indexes in _indexes(wanted).items()
                    ),
                ),
            )
        )
        try:
            response: WriteTxnMarkersResponse = await self._peers.request(leader, ApiKey.WRITE_TXN_MARKERS, request)
        except KafkaError as error:
            return dict.fromkeys(wanted, error.code)
        found = {
            (topic.name, partition.partition_index): partition.error_code
            for result in response.markers
            for topic in result.topics
            for partition in topic.partitions
        }
        # The partition exists in this broker's metadata, so the remote broker may just not know yet that it is the
        # leader.
        missing = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        return {
            at: ErrorCode.NOT_LEADER_OR_FOLLOWER if found.get(at, missing) is missing else found[at] for at in wanted
        }

    def is_open(self, at: TopicPartition, producer_id: int, producer_epoch: int) -> bool:
        """Like `TransactionMarkers.is_open`, but False for a remote leader, whose rejection is final, as in Kafka."""
        registration = self._image().partition(*at)
        is_here = registration is not None and registration.leader == self._node_id
        return is_here and self._here.is_open(at, producer_id, producer_epoch)


class AddPartitionsRouter:
    """Sends this broker's add and verify requests to the coordinator of the transactional id on another broker."""

    def __init__(self, topic: CoordinatedTopic, peers: BrokerPeers, *, node_id: int) -> None:
        self._topic = topic
        self._peers = peers
        self._node_id = node_id

    async def __call__(
        self,
        transactional_id: str,
        producer_id: int,
        producer_epoch: int,
        partitions: Collection[TopicPartition],
        *,
        verify_only: bool,
    ) -> Mapping[TopicPartition, ErrorCode]:
        """See `verifier.AddPartitions`."""
        leader = self._topic.leader_of(self._topic.partition_for(transactional_id))
        if leader < 0 or leader == self._node_id:  # the partition is offline, or this broker has just become its leader
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        transaction = AddPartitionsToTxnTransaction(
            transactional_id=transactional_id,
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            verify_only=verify_only,
            topics=tuple(
                AddPartitionsToTxnTopic(name=name, partitions=indexes) for name, indexes in _indexes(partitions).items()
            ),
        )
        response: AddPartitionsToTxnResponse = await self._peers.request(
            leader, ApiKey.ADD_PARTITIONS_TO_TXN, AddPartitionsToTxnRequest(transactions=(transaction,))
        )
        if response.error_code is not ErrorCode.NONE:
            raise KafkaError(response.error_code)
        return {
            (topic.name, result.partition_index): result.partition_error_code
            for transaction_result in response.results_by_transaction
            for topic in transaction_result.topic_results
            for result in topic.results_by_partition
        }
