"""ACL creation and deletion. `Authorizer` evaluates ACLs."""

from __future__ import annotations

import uuid
from collections.abc import Sequence

from ottla._auth.acl import CLUSTER_NAME, AclFilter, Operation, PatternType, Permission, ResourceType
from ottla._protocol.messages.create_acls import AclCreation, AclCreationResult, CreateAclsRequest, CreateAclsResponse
from ottla._protocol.messages.delete_acls import (
    DeleteAclsFilterResult,
    DeleteAclsMatchingAcl,
    DeleteAclsRequest,
    DeleteAclsResponse,
)
from ottla.broker.controller.core.result import RECORDS_MAX, ControllerResult, RandomSource, Rejected
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.held_records import AccessControlEntryRecord, RemoveAccessControlEntryRecord
from ottla.broker.metadata.core.records import MetadataRecord
from ottla.errors import ErrorCode, KafkaError

_ANY_OR_UNKNOWN = (0, 1)


class AclControl:
    """Handler of CreateAcls and DeleteAcls."""

    def __init__(self, metadata: MetadataDelta, random: RandomSource) -> None:
        self._metadata = metadata
        self._random = random

    def create(self, request: CreateAclsRequest) -> ControllerResult[CreateAclsResponse]:
        """Create the requested ACLs that do not exist yet."""
        known = {_content(acl) for acl in self._metadata.records_of_type(AccessControlEntryRecord)}
        records: list[MetadataRecord] = []
        results = []
        for wanted in request.creations:
            try:
                _check(wanted)
            except Rejected as rejected:
                results.append(AclCreationResult(error_code=rejected.code, error_message=rejected.message))
                continue
            acl = AccessControlEntryRecord(
                id=uuid.UUID(int=self._random.getrandbits(128), version=4),
                resource_type=wanted.resource_type,
                resource_name=wanted.resource_name,
                pattern_type=wanted.resource_pattern_type,
                principal=wanted.principal,
                host=wanted.host,
                operation=wanted.operation,
                permission_type=wanted.permission_type,
            )
            if _content(acl) not in known:
                known.add(_content(acl))
                records.append(acl)
            results.append(AclCreationResult())
        _check_count(records)
        return ControllerResult(response=CreateAclsResponse(results=tuple(results)), records=records)

    def delete(self, request: DeleteAclsRequest) -> ControllerResult[DeleteAclsResponse]:
        """Delete the ACLs that match a filter. An ACL that matches several is reported for each and deleted once."""
        acls = [(record, record.as_acl()) for record in self._metadata.records_of_type(AccessControlEntryRecord)]
        gone: dict[uuid.UUID, MetadataRecord] = {}
        results = []
        for wanted in request.filters:
            acl_filter = AclFilter(
                resource_type=wanted.resource_type_filter,
                resource_name=wanted.resource_name_filter,
                pattern_type=wanted.pattern_type_filter,
                principal=wanted.principal_filter,
                host=wanted.host_filter,
                operation=wanted.operation,
                permission_type=wanted.permission_type,
            )
            matching = [record for record, acl in acls if acl_filter.matches(acl)]
            gone.update((acl.id, RemoveAccessControlEntryRecord(id=acl.id)) for acl in matching)
            results.append(
                DeleteAclsFilterResult(
                    matching_acls=tuple(
                        DeleteAclsMatchingAcl(
                            resource_type=acl.resource_type,
                            resource_name=acl.resource_name,
                            pattern_type=acl.pattern_type,
                            principal=acl.principal,
                            host=acl.host,
                            operation=acl.operation,
                            permission_type=acl.permission_type,
                        )
                        for acl in matching
                    )
                )
            )
        _check_count(list(gone.values()))
        response = DeleteAclsResponse(filter_results=tuple(results))
        return ControllerResult(response=response, records=list(gone.values()))


def _content(acl: AccessControlEntryRecord) -> tuple[object, ...]:
    return (
        acl.resource_type,
        acl.resource_name,
        acl.pattern_type,
        acl.principal,
        acl.host,
        acl.operation,
        acl.permission_type,
    )


def _check(acl: AclCreation) -> None:
    """Raise `Rejected` if the ACL is invalid."""

    def invalid(why: str) -> Rejected:
        return Rejected(ErrorCode.INVALID_REQUEST, why)

    if acl.resource_type == ResourceType.CLUSTER and acl.resource_name != CLUSTER_NAME:
        raise invalid(f"The only resource of type CLUSTER is {CLUSTER_NAME}.")
    if not acl.resource_name:
        raise invalid("The resource has no name.")
    if acl.resource_type in _ANY_OR_UNKNOWN:
        raise invalid("The resource type of an ACL cannot be ANY or UNKNOWN.")
    if acl.resource_pattern_type not in (PatternType.LITERAL, PatternType.PREFIXED):
        raise invalid("The pattern type of an ACL must be LITERAL or PREFIXED.")
    if acl.operation in _ANY_OR_UNKNOWN or acl.operation not in Operation._value2member_map_:
        raise invalid("The operation of an ACL must be a specific operation or ALL.")
    if acl.permission_type not in (Permission.ALLOW, Permission.DENY):
        raise invalid("The permission type of an ACL must be ALLOW or DENY.")
    if ":" not in acl.principal:
        raise invalid("A principal must have the form User:name.")


def _check_count(records: Sequence[MetadataRecord]) -> None:
    """Raise `KafkaError` if one request would write too many records."""
    if len(records) > RECORDS_MAX:
        raise KafkaError(ErrorCode.POLICY_VIOLATION, f"One request may change at most {RECORDS_MAX} ACLs.")
