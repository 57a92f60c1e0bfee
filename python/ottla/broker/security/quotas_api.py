"""DescribeClientQuotas and AlterClientQuotas (KIP-546)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from ottla._protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterClientQuotasResponseEntityData,
    AlterClientQuotasResponseEntryData,
)
from ottla._protocol.messages.describe_client_quotas import (
    ComponentData,
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    EntityData,
    EntryData,
    ValueData,
)
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core.held_records import ClientQuotaRecord
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.security.core.quotas import ENTITY_TYPES, IP
from ottla.errors import ErrorCode, KafkaError

MATCH_EXACT: Final = 0
MATCH_DEFAULT: Final = 1
MATCH_ANY: Final = 2


@dataclass(slots=True)
class QuotaApi:
    metadata: MetadataPublisher
    controller: ControllerChannel

    async def handle_describe_client_quotas(
        self, context: RequestContext, request: DescribeClientQuotasRequest
    ) -> DescribeClientQuotasResponse:
        try:
            _check(request)
        except KafkaError as error:
            return DescribeClientQuotasResponse(error_code=error.code, error_message=error.message, entries=None)
        entries: dict[frozenset[tuple[str, str | None]], list[ValueData]] = {}
        for quota in self.metadata.image.records_of_type(ClientQuotaRecord):
            entity = {part.entity_type: part.entity_name for part in quota.entity}
            if request.strict and len(entity) != len(request.components):
                continue
            if all(_matches(component, entity) for component in request.components):
                entries.setdefault(frozenset(entity.items()), []).append(ValueData(key=quota.key, value=quota.value))
        return DescribeClientQuotasResponse(
            error_message="",
            entries=tuple(
                EntryData(
                    entity=tuple(
                        EntityData(entity_type=kind, entity_name=name) for kind, name in sorted(entity, key=str)
                    ),
                    values=tuple(values),
                )
                for entity, values in entries.items()
            ),
        )

    async def handle_alter_client_quotas(
        self, context: RequestContext, request: AlterClientQuotasRequest
    ) -> AlterClientQuotasResponse:
        try:
            response: AlterClientQuotasResponse = await self.controller.handle(request)
            return response
        except KafkaError as error:
            return AlterClientQuotasResponse(
                entries=tuple(
                    AlterClientQuotasResponseEntryData(
                        error_code=error.code,
                        error_message=error.message,
                        entity=tuple(
                            AlterClientQuotasResponseEntityData(entity_type=e.entity_type, entity_name=e.entity_name)
                            for e in entry.entity
                        ),
                    )
                    for entry in request.entries
                )
            )


def _check(request: DescribeClientQuotasRequest) -> None:
    """Raise `KafkaError` if the filter is invalid."""
    seen: set[str] = set()
    for component in request.components:
        kind = component.entity_type
        if not kind:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "an entity type is missing")
        if kind not in ENTITY_TYPES:
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"entity type {kind!r} is not supported")
        if component.match_type not in (MATCH_EXACT, MATCH_DEFAULT, MATCH_ANY):
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"match type {component.match_type} is unknown")
        if (component.match is None) == (component.match_type == MATCH_EXACT):
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, "an exact match requires a name, and other match types forbid one"
            )
        if kind in seen:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"entity type {kind!r} appears more than once")
        seen.add(kind)
    if IP in seen and len(seen) > 1:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "entity type 'ip' cannot be combined with other types")


def _matches(component: ComponentData, entity: Mapping[str, str | None]) -> bool:
    if component.entity_type not in entity:
        return False
    return component.match_type == MATCH_ANY or entity[component.entity_type] == component.match
