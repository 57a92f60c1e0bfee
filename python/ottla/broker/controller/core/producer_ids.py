"""Allocation of producer id blocks. An id is never reused within a cluster."""

from __future__ import annotations

from typing import Final

from ottla._protocol.messages.allocate_producer_ids import AllocateProducerIdsRequest, AllocateProducerIdsResponse
from ottla.broker.controller.core.cluster_control import ClusterControl
from ottla.broker.controller.core.result import ControllerResult
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.records import ProducerIdsRecord
from ottla.errors import ErrorCode, KafkaError

BLOCK_LENGTH: Final = 1000
_PRODUCER_ID_MAX: Final = 2**63 - 1


class ProducerIdControl:
    """Allocator of blocks of `BLOCK_LENGTH` ids."""

    def __init__(self, metadata: MetadataDelta, cluster: ClusterControl) -> None:
        self._metadata = metadata
        self._cluster = cluster
        self.id_min = 0
        """The next block starts here, or later."""

    def allocate(self, request: AllocateProducerIdsRequest) -> ControllerResult[AllocateProducerIdsResponse]:
        try:
            self._cluster.check_broker_epoch(request.broker_id, request.broker_epoch)
        except KafkaError as rejected:
            return ControllerResult(response=AllocateProducerIdsResponse(error_code=rejected.code))
        start = max(self._metadata.next_producer_id, self.id_min)
        if start > _PRODUCER_ID_MAX - BLOCK_LENGTH:
            return ControllerResult(response=AllocateProducerIdsResponse(error_code=ErrorCode.UNKNOWN_SERVER_ERROR))
        record = ProducerIdsRecord(
            broker_id=request.broker_id,
            broker_epoch=request.broker_epoch,
            next_producer_id=start + BLOCK_LENGTH,
        )
        response = AllocateProducerIdsResponse(producer_id_start=start, producer_id_len=BLOCK_LENGTH)
        return ControllerResult(response=response, records=[record])
