"""An internal client for partition leaders, whether the leader is this broker or another one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import trio

from ottla._protocol.versions import ApiKey
from ottla.broker.clock import wall_ms
from ottla.broker.config import BrokerConfig, ResourceType
from ottla.broker.config.sync import can_lose_tail
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane, Partition
    from ottla.broker.rpc.broker_peers import BrokerPeers

COMMIT_TIMEOUT_MS: Final = 25_000
LATEST_TIMESTAMP: Final = -1


class PartitionLeaders:
    """Produces to and queries partition leaders. Call `on_high_watermark` when a watched partition advances."""

    def __init__(
        self,
        plane: DataPlane,
        peers: BrokerPeers,
        *,
        node_id: int,
        image: Callable[[], MetadataImage],
        config: Callable[[], BrokerConfig],
        disk_threads: Sequence[trio.CapacityLimiter],
    ) -> None:
        self._config = config
        self._disk_threads = disk_threads
        self._plane = plane
        self._peers = peers
        self._node_id = node_id
        self._image = image
        self._moved: dict[tuple[str, int], trio.Event] = {}

    def on_high_watermark(self, topic: str, index: int) -> None:
        if (moved := self._moved.pop((topic, index), None)) is not None:
            moved.set()

    async def high_watermark(self, topic: str, index: int) -> int:
        """Return a partition's high watermark from its leader, or raise `KafkaError`."""
        from ottla._protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic

        leader = self._leader(topic, index)
        if leader == self._node_id:
            return self._local(topic, index).offsets().high_watermark
        wanted = ListOffsetsPartition(partition_index=index, timestamp=LATEST_TIMESTAMP)
        request = ListOffsetsRequest(replica_id=-1, topics=(ListOffsetsTopic(name=topic, partitions=(wanted,)),))
        response = (await self._peers.request(leader, ApiKey.LIST_OFFSETS, request)).topics[0].partitions[0]
        if response.error_code is not ErrorCode.NONE:
            raise KafkaError(response.error_code)
        return int(response.offset)

    async def produce(self, topic: str, index: int, batch: bytes) -> None:
        """Append a record batch and wait until all in-sync replicas have it, or raise `KafkaError`."""
        from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData

        leader = self._leader(topic, index)
        if leader == self._node_id:
            await self._produce_here(topic, index, batch)
            return
        data = TopicProduceData(
            name=topic,
            topic_id=self._image().topic_ids[topic],
            partition_data=(PartitionProduceData(index=index, records=batch),),
        )
        request = ProduceRequest(acks=-1, timeout_ms=COMMIT_TIMEOUT_MS, topic_data=(data,))
        response = (await self._peers.request(leader, ApiKey.PRODUCE, request)).responses[0].partition_responses[0]
        if response.error_code is not ErrorCode.NONE:
            raise KafkaError(response.error_code, response.error_message)

    async def _produce_here(self, topic: str, index: int, batch: bytes) -> None:
        partition = self._local(topic, index)
        partition.watch()
        try:
            pending = partition.append_records(batch, wall_ms())
            with trio.move_on_after(COMMIT_TIMEOUT_MS / 1000):
                while not pending.is_committed():
                    await self._moved.setdefault((topic, index), trio.Event()).wait()
                if can_lose_tail(self._image().config(ResourceType.TOPIC, topic), self._config()):
                    await self._sync(partition)
                return
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"{topic}-{index} has not committed the records")
        finally:
            partition.watch(False)

    async def _sync(self, partition: Partition) -> None:
        """Sync a copy of a job. A power failure could otherwise keep the deletion of the original, and lose this."""
        try:
            await in_thread(partition.flush, limiter=self._disk_threads[partition.log_dir])
        except OSError as error:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"{partition.topic} cannot be synced: {error}") from error

    def _leader(self, topic: str, index: int) -> int:
        registration = self._image().partition(topic, index)
        if registration is None or registration.leader < 0:
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"{topic}-{index} has no leader")
        return registration.leader

    def _local(self, topic: str, index: int) -> Partition:
        partition = self._plane.partition(topic, index)
        if partition is None:
            raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{topic}-{index} is not served")
        return partition
