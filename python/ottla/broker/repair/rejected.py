"""Makes a leader verify its log when this broker, as its follower, has rejected a corrupt batch."""

from __future__ import annotations

from typing import Final

import trio

from ottla._native import DataPlane
from ottla._protocol.messages.read_replica import ReadReplicaRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.observability.event_log import EventLog
from ottla.broker.rpc.broker_peers import BrokerPeers
from ottla.errors import KafkaError

log = EventLog("repair")

REPEAT_S: Final = 60.0
"""How long a leader is not sent the same offset again. It reads a whole segment each time."""


class RejectedBatches:
    def __init__(self, plane: DataPlane, metadata: MetadataPublisher, peers: BrokerPeers) -> None:
        self._plane, self._metadata, self._peers = plane, metadata, peers
        self._verified_s: dict[tuple[int, ReadReplicaRequest], float] = {}
        """When each leader last responded to each request."""

    async def report(self) -> None:
        """Report the rejections since the last call. The fetcher rejects a batch again until it is gone."""
        now_s = trio.current_time()
        self._verified_s = {key: at_s for key, at_s in self._verified_s.items() if now_s - at_s < REPEAT_S}
        for topic, index, offset in self._plane.take_rejected_fetches():
            image = self._metadata.image
            registration = image.partition(topic, index)
            if registration is None or registration.leader in (-1, self._metadata.node_id):
                continue
            request = ReadReplicaRequest(
                topic_id=image.topic_ids[topic], partition_index=index, first_offset=offset, must_verify=True
            )
            if (registration.leader, request) not in self._verified_s:
                await self._send(registration.leader, topic, request)

    async def _send(self, leader_id: int, topic: str, request: ReadReplicaRequest) -> None:
        index, offset = request.partition_index, request.first_offset
        log.error("corrupt_batch_fetched", topic=topic, partition=index, offset=offset, leader=leader_id)
        try:
            response = await self._peers.request(leader_id, ApiKey.READ_REPLICA, request)
        except KafkaError as error:
            log.warning("leader_not_verified", topic=topic, partition=index, leader=leader_id, reason=str(error))
            return
        if response.log is not None:
            self._verified_s[leader_id, request] = trio.current_time()
