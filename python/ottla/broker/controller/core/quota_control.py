"""Setting and removing client quotas (KIP-546). `ottla.broker.security.core.quotas` enforces them."""

from __future__ import annotations

import ipaddress

from ottla._protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasRequestEntryData,
    AlterClientQuotasResponse,
    AlterClientQuotasResponseEntityData,
    AlterClientQuotasResponseEntryData,
)
from ottla.broker.controller.core.result import ControllerResult, Rejected
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.held_records import ClientQuotaRecord, QuotaEntity
from ottla.broker.metadata.core.records import MetadataRecord
from ottla.broker.security.core.quotas import ENTITY_TYPES, IP, KEYS_OF_CLIENTS, KEYS_OF_IPS, WHOLE_NUMBERS
from ottla.errors import ErrorCode


class QuotaControl:
    """Handler of AlterClientQuotas."""

    def __init__(self, metadata: MetadataDelta) -> None:
        self._metadata = metadata

    def alter(self, request: AlterClientQuotasRequest) -> ControllerResult[AlterClientQuotasResponse]:
        """Apply the changes and return one result per entity. A rejected entry changes nothing."""
        known = {quota.subject(): quota.value for quota in self._metadata.records_of_type(ClientQuotaRecord)}
        records: list[MetadataRecord] = []
        entries = []
        seen: set[frozenset[tuple[str, str | None]]] = set()
        for entry in request.entries:
            code, message = ErrorCode.NONE, None
            try:
                entity = frozenset((part.entity_type, part.entity_name) for part in entry.entity)
                if entity in seen:
                    raise _invalid_request("The entity is named more than once.")
                seen.add(entity)
                _check_entity(entry)
                records += [
                    record
                    for record in _records(entry)
                    if (record.subject() in known if record.remove else known.get(record.subject()) != record.value)
                ]
            except Rejected as rejected:
                code, message = rejected.code, rejected.message
            entries.append(
                AlterClientQuotasResponseEntryData(
                    error_code=code,
                    error_message=message,
                    entity=tuple(
                        AlterClientQuotasResponseEntityData(entity_type=e.entity_type, entity_name=e.entity_name)
                        for e in entry.entity
                    ),
                )
            )
        response = AlterClientQuotasResponse(entries=tuple(entries))
        return ControllerResult(response=response, records=() if request.validate_only else records)


def _invalid_request(why: str) -> Rejected:
    return Rejected(ErrorCode.INVALID_REQUEST, why)


def _check_entity(entry: AlterClientQuotasRequestEntryData) -> None:
    """Raise `Rejected` if the entity is invalid."""
    kinds = [part.entity_type for part in entry.entity]
    if not kinds:
        raise _invalid_request("The quota entity is empty.")
    if len(set(kinds)) != len(kinds):
        raise _invalid_request("An entity type appears more than once.")
    for part in entry.entity:
        if part.entity_type not in ENTITY_TYPES:
            raise _invalid_request(f"There is no entity type {part.entity_type!r}.")
        if part.entity_name == "":
            raise _invalid_request(f"The {part.entity_type} has no name.")
        if part.entity_type == IP and part.entity_name is not None:
            _check_address(part.entity_name)
    if IP in kinds and len(kinds) > 1:
        raise _invalid_request("Entity type 'ip' cannot be combined with another type.")


def _check_address(text: str) -> None:
    """Raise `Rejected` unless `text` is an IP address. Kafka also resolves host names, but their addresses change."""
    try:
        ipaddress.ip_address(text)
    except ValueError:
        raise _invalid_request(f"{text!r} is not an IP address.") from None


def _records(entry: AlterClientQuotasRequestEntryData) -> list[ClientQuotaRecord]:
    """Return the records for one entry, or raise `Rejected`."""
    keys = KEYS_OF_IPS if entry.entity[0].entity_type == IP else KEYS_OF_CLIENTS
    if len({op.key for op in entry.ops}) != len(entry.ops):
        raise _invalid_request("A quota is named more than once.")
    for op in entry.ops:
        if op.remove:
            continue
        if op.key not in keys:
            raise _invalid_request(f"There is no quota {op.key!r} for this entity; there are {', '.join(keys)}.")
        if not op.value > 0:
            raise _invalid_request(f"{op.key} must be above 0.")
        if op.key in WHOLE_NUMBERS and (op.value % 1 or op.value > 2**63 - 1):
            raise _invalid_request(f"{op.key} must be a whole number.")
    entity = tuple(QuotaEntity(entity_type=e.entity_type, entity_name=e.entity_name) for e in entry.entity)
    return [
        ClientQuotaRecord(entity=entity, key=op.key, value=0.0 if op.remove else op.value, remove=op.remove)
        for op in entry.ops
    ]
