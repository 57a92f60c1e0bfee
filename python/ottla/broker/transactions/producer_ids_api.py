"""InitProducerId: an id for an idempotent producer, or the next epoch for a transactional one.

Source: Kafka's `KafkaApis.handleInitProducerIdRequest`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from ottla._protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from ottla.broker.network.context import RequestContext
from ottla.broker.transactions.producer_ids import ProducerIds
from ottla.broker.transactions.runtime import TransactionCoordinator
from ottla.errors import ErrorCode, KafkaError

NONE: Final = -1
_OWN_IDS_FROM_VERSION: Final = 3
_FENCED_KNOWN_FROM_VERSION: Final = 4


@dataclass(slots=True)
class ProducerIdApi:
    transactions: TransactionCoordinator
    producer_ids: ProducerIds

    async def handle_init_producer_id(
        self, context: RequestContext, request: InitProducerIdRequest
    ) -> InitProducerIdResponse:
        """Initialize a producer. Without a transactional id, it always gets a new id, even if it already has one."""
        if context.version < _OWN_IDS_FROM_VERSION:
            request = replace(request, producer_id=NONE, producer_epoch=NONE)
        if (request.producer_id == NONE) != (request.producer_epoch == NONE):
            return _failed(ErrorCode.INVALID_REQUEST)
        try:
            if request.transactional_id is None:
                producer_id = await self.producer_ids.take()
                return InitProducerIdResponse(producer_id=producer_id, producer_epoch=0)
            if not request.transactional_id:
                return _failed(ErrorCode.INVALID_REQUEST)
            response = await self.transactions.init_producer_id(request)
        except KafkaError as error:
            return _failed(error.code)
        if response.error_code is ErrorCode.PRODUCER_FENCED and context.version < _FENCED_KNOWN_FROM_VERSION:
            return _failed(ErrorCode.INVALID_PRODUCER_EPOCH)
        return response


def _failed(code: ErrorCode) -> InitProducerIdResponse:
    return InitProducerIdResponse(error_code=code, producer_id=NONE, producer_epoch=NONE)
