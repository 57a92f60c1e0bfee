"""The broker's lifecycle with the controller: registration, heartbeats, unfencing and controlled shutdown."""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from typing import Final

import trio
from msgspec.structs import replace

from ottla._protocol.messages.allocate_producer_ids import AllocateProducerIdsRequest, AllocateProducerIdsResponse
from ottla._protocol.messages.assign_replicas_to_dirs import (
    AssignReplicasToDirsRequest,
    AssignReplicasToDirsRequestDirectoryData,
    AssignReplicasToDirsRequestPartitionData,
    AssignReplicasToDirsRequestTopicData,
    AssignReplicasToDirsResponse,
)
from ottla._protocol.messages.broker_heartbeat import BrokerHeartbeatRequest, BrokerHeartbeatResponse
from ottla._protocol.messages.broker_registration import (
    BrokerRegistrationRequest,
    BrokerRegistrationResponse,
    Feature,
    Listener,
)
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core.features import supported_feature_ranges
from ottla.broker.metadata.core.image import Replica
from ottla.broker.metadata.core.records import Endpoint
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.observability.event_log import EventLog
from ottla.errors import ErrorCode, KafkaError

log = EventLog("lifecycle")

RETRY_S: Final = 0.1
"""Retry delay while the controller is unavailable or has not yet accepted or unfenced the broker."""
LEAVING_S: Final = 0.05
"""Heartbeat interval during a controlled shutdown."""


_REJECTION_REASONS: Final = {
    ErrorCode.DUPLICATE_BROKER_REGISTRATION: "another broker with this node.id is running, or has just ended",
    ErrorCode.INCONSISTENT_CLUSTER_ID: "the log directories or the controllers belong to another cluster",
    ErrorCode.INVALID_REGISTRATION: "see the controller's log; a log directory may belong to another broker",
    ErrorCode.UNSUPPORTED_VERSION: "the cluster runs at feature levels that this release does not know",
}
"""Explanations of registration errors, because the response has an error code but no message."""


class BrokerLifecycle:
    """Registers the broker and keeps it registered. `broker_epoch` is -1 before `register`."""

    def __init__(
        self,
        controller: ControllerChannel,
        metadata: MetadataPublisher,
        *,
        node_id: int,
        incarnation_id: uuid.UUID,
        cluster_id: str,
        directory_ids: Sequence[uuid.UUID],
        endpoints: Sequence[Endpoint],
        rack: str | None,
        heartbeat_interval_ms: int,
    ) -> None:
        self.broker_epoch = -1
        self.last_response_s = 0.0
        """The time of the last heartbeat response, on Trio's clock."""
        self._responded = trio.Event()
        self._wants_shut_down = False
        self._controller = controller
        self._metadata = metadata
        self._heartbeat_interval_s = heartbeat_interval_ms / 1000
        self.node_id = node_id
        self._registration = BrokerRegistrationRequest(
            broker_id=node_id,
            cluster_id=cluster_id,
            incarnation_id=incarnation_id,
            listeners=tuple(
                Listener(name=at.name, host=at.host, port=at.port, security_protocol=at.security_protocol)
                for at in endpoints
            ),
            features=tuple(
                Feature(
                    name=feature.name,
                    min_supported_version=feature.min_supported_version,
                    max_supported_version=feature.max_supported_version,
                )
                for feature in supported_feature_ranges()
            ),
            rack=rack,
            log_dirs=tuple(directory_ids),
        )

    async def register(self, *, previous_broker_epoch: int = -1) -> None:
        """Register, and wait until the broker has opened its logs. It is still fenced.

        Args:
            previous_broker_epoch: The epoch of the previous run if it lost no acknowledged records, else -1.

        Raises:
            KafkaError: The controller rejected the broker with a non-retriable error.
        """
        self._registration = replace(self._registration, previous_broker_epoch=previous_broker_epoch)
        await self._register()
        await self._metadata.wait_published(self.broker_epoch)

    async def unfence(self) -> None:
        """Wait until the broker is unfenced and its partitions are served. Raises as `register` does."""
        while True:
            response = await self._heartbeat(is_starting=True)
            if response is not None and not response.is_fenced:
                break
            await trio.sleep(RETRY_S)
        log.info("unfenced", broker_epoch=self.broker_epoch)

    async def run(self) -> None:
        """Send heartbeats until cancelled. Raises as `register` if the broker must register again and is rejected."""
        while True:
            await trio.sleep(self._heartbeat_interval_s)
            await self._heartbeat()

    async def leave(self) -> None:
        """Request a controlled shutdown, and serve until all brokers know the new leaders of this one's partitions."""
        self._wants_shut_down = True
        while True:
            response = await self._heartbeat()
            if response is not None and (response.should_shut_down or response.error_code is not ErrorCode.NONE):
                log.info("controlled_shutdown_complete", broker_epoch=self.broker_epoch)
                return
            await trio.sleep(LEAVING_S)

    async def wait_response(self) -> None:
        """Wait for the next heartbeat response."""
        await self._responded.wait()

    async def allocate_producer_ids(self) -> range:
        """Get a block of producer ids from the controller, or raise `KafkaError`."""
        request = AllocateProducerIdsRequest(broker_id=self.node_id, broker_epoch=self.broker_epoch)
        response: AllocateProducerIdsResponse = await self._controller.handle(request)
        if response.error_code is not ErrorCode.NONE:
            raise KafkaError(response.error_code)
        return range(response.producer_id_start, response.producer_id_start + response.producer_id_len)

    async def assign_replicas_to_dirs(self, assignments: Mapping[Replica, uuid.UUID]) -> None:
        """Report the log directories of this broker's replicas. The controller ignores unknown replicas.

        Raises:
            KafkaError: The request failed as a whole.
        """
        directories: dict[uuid.UUID, dict[uuid.UUID, list[int]]] = {}
        for (topic_id, index), directory in assignments.items():
            directories.setdefault(directory, {}).setdefault(topic_id, []).append(index)
        request = AssignReplicasToDirsRequest(
            broker_id=self.node_id,
            broker_epoch=self.broker_epoch,
            directories=tuple(
                AssignReplicasToDirsRequestDirectoryData(
                    id_=directory,
                    topics=tuple(
                        AssignReplicasToDirsRequestTopicData(
                            topic_id=topic_id,
                            partitions=tuple(map(_partition, indexes)),
                        )
                        for topic_id, indexes in topics.items()
                    ),
                )
                for directory, topics in directories.items()
            ),
        )
        response: AssignReplicasToDirsResponse = await self._controller.handle(request)
        if response.error_code is not ErrorCode.NONE:
            raise KafkaError(response.error_code)

    async def _register(self) -> None:
        logged = None
        while True:
            try:
                response: BrokerRegistrationResponse = await self._controller.handle(self._registration)
                if response.error_code is ErrorCode.NONE:
                    self.broker_epoch = response.broker_epoch
                    return
                raise KafkaError(response.error_code, _REJECTION_REASONS.get(response.error_code))
            except KafkaError as rejected:
                if not _is_retriable(rejected.code):
                    raise
                if str(rejected) != logged:
                    logged = str(rejected)
                    log.warning("registration_rejected", reason=logged, retry_s=RETRY_S)
            await trio.sleep(RETRY_S)

    async def _heartbeat(self, *, is_starting: bool = False) -> BrokerHeartbeatResponse | None:
        """Send a heartbeat, and register again if the registration was lost. Return None if the request failed."""
        request = BrokerHeartbeatRequest(
            broker_id=self.node_id,
            broker_epoch=self.broker_epoch,
            current_metadata_offset=self._metadata.image.offset,
            want_shut_down=self._wants_shut_down,
        )
        try:
            response: BrokerHeartbeatResponse = await self._controller.handle(request)
        except KafkaError as error:
            if is_starting and not _is_retriable(error.code):
                raise
            log.warning("heartbeat_failed", reason=str(error))
            return None
        self.last_response_s = trio.current_time()
        self._responded.set()
        self._responded = trio.Event()
        if response.error_code in (ErrorCode.STALE_BROKER_EPOCH, ErrorCode.BROKER_ID_NOT_REGISTERED):
            log.warning("registration_lost", reason=response.error_code.name)
            await self._register()
        return response


def _partition(index: int) -> AssignReplicasToDirsRequestPartitionData:
    return AssignReplicasToDirsRequestPartitionData(partition_index=index)


def _is_retriable(code: ErrorCode) -> bool:
    """Return whether a retry may succeed, because a duplicate broker may exit or another controller take over."""
    return code.retriable or code is ErrorCode.DUPLICATE_BROKER_REGISTRATION
