"""FindCoordinator: locates the coordinator of a group, a transactional id or a share partition.

Source: Kafka's `KafkaApis.getCoordinator` (KIP-699 for batches of keys).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from ottla._protocol.messages.find_coordinator import Coordinator, FindCoordinatorRequest, FindCoordinatorResponse
from ottla.broker.coordinator.coordinated_topic import TopicCoordinator
from ottla.broker.metadata.endpoints import BrokerEndpoints
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.time_slices import pause
from ottla.errors import ErrorCode, KafkaError

KEY_TYPE_SHARE: Final = 2
"""The key type of `SharePartition.coordinator_key`."""
_BATCHED_KEYS_VERSION: Final = 4
_SHARE_KEYS_VERSION: Final = 6


@dataclass(slots=True)
class FindCoordinatorApi:
    metadata: MetadataPublisher
    endpoints: BrokerEndpoints
    coordinators: Sequence[TopicCoordinator]
    """By key type: groups, transactions, share partitions."""
    is_share_key: Callable[[str], bool]

    async def handle_find_coordinator(
        self, context: RequestContext, request: FindCoordinatorRequest
    ) -> FindCoordinatorResponse:
        if context.version >= _BATCHED_KEYS_VERSION:
            found = [await self._find(context, request.key_type, key) for key in request.coordinator_keys]
            return FindCoordinatorResponse(coordinators=tuple(found))
        one = await self._find(context, request.key_type, request.key)
        return FindCoordinatorResponse(
            error_code=one.error_code,
            # Kafka sets the error message even on success, except in batched responses.
            error_message=one.error_code.name if one.error_code is ErrorCode.NONE else one.error_message,
            node_id=one.node_id,
            host=one.host,
            port=one.port,
        )

    async def _find(self, context: RequestContext, key_type: int, key: str) -> Coordinator:
        def failed(error: ErrorCode, reason: str = "") -> Coordinator:
            return Coordinator(key=key, node_id=-1, port=-1, error_code=error, error_message=reason)

        await pause()
        if key_type == KEY_TYPE_SHARE and _BATCHED_KEYS_VERSION <= context.version < _SHARE_KEYS_VERSION:
            return failed(ErrorCode.INVALID_REQUEST)
        if key_type not in range(len(self.coordinators)):
            return failed(ErrorCode.INVALID_REQUEST, f"there is no coordinator for keys of type {key_type}")
        if key_type == KEY_TYPE_SHARE and not self.is_share_key(key):
            return failed(ErrorCode.INVALID_REQUEST, "the key of a share partition is group:topic id:partition")
        coordinator = self.coordinators[key_type]
        try:
            await coordinator.ensure_topic()
            partition = coordinator.topic.partition_for(key)
            leader = coordinator.topic.leader_of(partition)
        except KafkaError as error:
            return failed(error.code, "the coordinator's topic cannot be created now")
        address = self.endpoints.of(leader, context.connection)
        if address is None or (coordinator.topic.name, partition) in self.metadata.in_offline_dirs:
            return failed(ErrorCode.COORDINATOR_NOT_AVAILABLE, "the key's partition has no leader")
        host, port = address
        return Coordinator(key=key, node_id=leader, host=host, port=port, error_message="")
