"""DescribeAcls, CreateAcls and DeleteAcls. Like all APIs, they are authorized in the dispatcher."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from ottla._auth.acl import AclFilter, Operation, PatternType, Permission, ResourceType
from ottla._protocol.messages.create_acls import AclCreationResult, CreateAclsRequest, CreateAclsResponse
from ottla._protocol.messages.delete_acls import DeleteAclsFilterResult, DeleteAclsRequest, DeleteAclsResponse
from ottla._protocol.messages.describe_acls import (
    AclDescription,
    DescribeAclsRequest,
    DescribeAclsResource,
    DescribeAclsResponse,
)
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core.held_records import AccessControlEntryRecord
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.connection import CloseConnection
from ottla.broker.network.context import RequestContext
from ottla.broker.security.runtime import AccessControl
from ottla.errors import ErrorCode, KafkaError

NO_AUTHORIZER: Final = "no authorizer is configured"


@dataclass(slots=True)
class AclApi:
    metadata: MetadataPublisher
    controller: ControllerChannel
    access: AccessControl

    def _is_known(self, resource_type: int, pattern_type: int, operation: int, permission_type: int) -> bool:
        """Return whether all enum values are valid. Kafka cannot even respond to a request that has a 0 (UNKNOWN)."""
        kinds: tuple[tuple[type[Any], int], ...] = (
            (ResourceType, resource_type),
            (PatternType, pattern_type),
            (Operation, operation),
            (Permission, permission_type),
        )
        is_off = self.access.authorizer is None  # without an authorizer, the values are never used
        return all(number and (is_off or number in kind._value2member_map_) for kind, number in kinds)

    async def handle_describe_acls(
        self, context: RequestContext, request: DescribeAclsRequest
    ) -> DescribeAclsResponse | CloseConnection:
        if not self._is_known(
            request.resource_type_filter, request.pattern_type_filter, request.operation, request.permission_type
        ):
            return CloseConnection("DESCRIBE_ACLS has an unknown enum value")
        if self.access.authorizer is None:
            return DescribeAclsResponse(error_code=ErrorCode.SECURITY_DISABLED, error_message=NO_AUTHORIZER)
        meant = AclFilter(
            resource_type=request.resource_type_filter,
            resource_name=request.resource_name_filter,
            pattern_type=request.pattern_type_filter,
            principal=request.principal_filter,
            host=request.host_filter,
            operation=request.operation,
            permission_type=request.permission_type,
        )
        resources: dict[tuple[int, str, int], list[AclDescription]] = {}
        for acl in self.metadata.image.records_of_type(AccessControlEntryRecord):
            if meant.matches(acl.as_acl()):
                resources.setdefault((acl.resource_type, acl.resource_name, acl.pattern_type), []).append(
                    AclDescription(
                        principal=acl.principal,
                        host=acl.host,
                        operation=acl.operation,
                        permission_type=acl.permission_type,
                    )
                )
        return DescribeAclsResponse(
            resources=tuple(
                DescribeAclsResource(resource_type=kind, resource_name=name, pattern_type=pattern, acls=tuple(acls))
                for (kind, name, pattern), acls in resources.items()
            )
        )

    async def handle_create_acls(
        self, context: RequestContext, request: CreateAclsRequest
    ) -> CreateAclsResponse | CloseConnection:
        for new in request.creations:
            if not self._is_known(new.resource_type, new.resource_pattern_type, new.operation, new.permission_type):
                return CloseConnection("CREATE_ACLS has an unknown enum value")
        try:
            if self.access.authorizer is None:
                raise KafkaError(ErrorCode.SECURITY_DISABLED, NO_AUTHORIZER)
            response: CreateAclsResponse = await self.controller.handle(request)
            return response
        except KafkaError as error:
            rejected = AclCreationResult(error_code=error.code, error_message=error.message)
            return CreateAclsResponse(results=(rejected,) * len(request.creations))

    async def handle_delete_acls(
        self, context: RequestContext, request: DeleteAclsRequest
    ) -> DeleteAclsResponse | CloseConnection:
        for some in request.filters:
            if not self._is_known(
                some.resource_type_filter, some.pattern_type_filter, some.operation, some.permission_type
            ):
                return CloseConnection("DELETE_ACLS has an unknown enum value")
        try:
            if self.access.authorizer is None:
                raise KafkaError(ErrorCode.SECURITY_DISABLED, NO_AUTHORIZER)
            response: DeleteAclsResponse = await self.controller.handle(request)
            return response
        except KafkaError as error:
            rejected = DeleteAclsFilterResult(error_code=error.code, error_message=error.message)
            return DeleteAclsResponse(filter_results=(rejected,) * len(request.filters))
