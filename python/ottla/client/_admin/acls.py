"""SHELL. ACLs as the metadata has them, found by filters."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ottla._auth.acl import NO_ID, AclFilter
from ottla._protocol.messages.create_acls import AclCreation, CreateAclsRequest, CreateAclsResponse
from ottla._protocol.messages.delete_acls import DeleteAclsFilter, DeleteAclsRequest, DeleteAclsResponse
from ottla._protocol.messages.describe_acls import DescribeAclsRequest, DescribeAclsResponse
from ottla._protocol.versions import ApiKey
from ottla.broker.metadata.core.held_records import AccessControlEntryRecord as Acl
from ottla.client._network.network import BOOTSTRAP_NODE, Network
from ottla.client._results import check_each
from ottla.errors import ErrorCode, KafkaError


class AclsClient:
    """Changes are made by any broker; raise KafkaError where one is refused."""

    def __init__(self, network: Network) -> None:
        self._network = network

    async def _send(self, api: ApiKey, request: Any) -> Any:
        return await self._network.retrying(lambda: self._network.send(BOOTSTRAP_NODE, api, request))

    async def describe(self, meant: AclFilter | None = None) -> list[Acl]:
        """Those that a filter names, or all. Their ids are not told."""
        meant = meant or AclFilter()
        request = DescribeAclsRequest(
            resource_type_filter=meant.resource_type,
            resource_name_filter=meant.resource_name,
            pattern_type_filter=meant.pattern_type,
            principal_filter=meant.principal,
            host_filter=meant.host,
            operation=meant.operation,
            permission_type=meant.permission_type,
        )
        response: DescribeAclsResponse = await self._send(ApiKey.DESCRIBE_ACLS, request)
        _check(response.error_code, response.error_message)
        return [
            Acl(
                id=NO_ID,
                resource_type=resource.resource_type,
                resource_name=resource.resource_name,
                pattern_type=resource.pattern_type,
                principal=acl.principal,
                host=acl.host,
                operation=acl.operation,
                permission_type=acl.permission_type,
            )
            for resource in response.resources
            for acl in resource.acls
        ]

    async def create(self, acls: Sequence[Acl]) -> None:
        """Make ACLs; those that there are already stay."""
        request = CreateAclsRequest(
            creations=tuple(
                AclCreation(
                    resource_type=acl.resource_type,
                    resource_name=acl.resource_name,
                    resource_pattern_type=acl.pattern_type,
                    principal=acl.principal,
                    host=acl.host,
                    operation=acl.operation,
                    permission_type=acl.permission_type,
                )
                for acl in acls
            )
        )
        response: CreateAclsResponse = await self._send(ApiKey.CREATE_ACLS, request)
        check_each(dict(enumerate(response.results)), "ACL")

    async def delete(self, meant: AclFilter) -> int:
        """Delete those that a filter names; returns how many there were."""
        request = DeleteAclsRequest(
            filters=(
                DeleteAclsFilter(
                    resource_type_filter=meant.resource_type,
                    resource_name_filter=meant.resource_name,
                    pattern_type_filter=meant.pattern_type,
                    principal_filter=meant.principal,
                    host_filter=meant.host,
                    operation=meant.operation,
                    permission_type=meant.permission_type,
                ),
            )
        )
        response: DeleteAclsResponse = await self._send(ApiKey.DELETE_ACLS, request)
        (result,) = response.filter_results
        _check(result.error_code, result.error_message)
        return len(result.matching_acls)


def _check(code: ErrorCode, message: str | None) -> None:
    if code is not ErrorCode.NONE:
        raise KafkaError(code, message)
