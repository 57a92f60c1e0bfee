"""UpdateFeatures and UnregisterBroker: the controller decides."""

from __future__ import annotations

from typing import Final

from ottla._protocol.messages.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from ottla._protocol.messages.update_features import UpdateFeaturesRequest, UpdateFeaturesResponse
from ottla._protocol.versions import ApiKey
from ottla.broker.network.context import RequestContext


async def handle_update_features(context: RequestContext, request: UpdateFeaturesRequest) -> UpdateFeaturesResponse:
    """Kafka's controller does not look at the timeout either."""
    response: UpdateFeaturesResponse = await context.broker.controller.handle(request)
    return response


async def handle_unregister_broker(
    context: RequestContext, request: UnregisterBrokerRequest
) -> UnregisterBrokerResponse:
    response: UnregisterBrokerResponse = await context.broker.controller.handle(request)
    return response


HANDLERS: Final = {
    ApiKey.UPDATE_FEATURES: handle_update_features,
    ApiKey.UNREGISTER_BROKER: handle_unregister_broker,
}
