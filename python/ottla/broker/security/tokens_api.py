"""Delegation token APIs (KIP-48). Clients must be authenticated, and not with a delegation token.

Source of the checks and their order: Kafka's `KafkaApis` (handleCreateTokenRequest and related handlers).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from ottla._auth.acl import Operation, ResourceType
from ottla._auth.principals import ANONYMOUS, USER, split_principal
from ottla._protocol.messages.create_delegation_token import CreateDelegationTokenRequest, CreateDelegationTokenResponse
from ottla._protocol.messages.describe_delegation_token import (
    DescribedDelegationToken,
    DescribedDelegationTokenRenewer,
    DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse,
)
from ottla._protocol.messages.expire_delegation_token import ExpireDelegationTokenRequest, ExpireDelegationTokenResponse
from ottla._protocol.messages.renew_delegation_token import RenewDelegationTokenRequest, RenewDelegationTokenResponse
from ottla.broker.controller.core.token_control import SECRET, TokenRequest, owner_of
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core.held_records import DelegationTokenRecord
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.observability.event_log import EventLog
from ottla.broker.security.core.configured_users import configured_users, impersonates_node
from ottla.broker.security.core.tokens import hmac_of
from ottla.broker.security.runtime import AccessControl
from ottla.errors import ErrorCode, KafkaError

log = EventLog("authorizer")


@dataclass(slots=True)
class TokenApi:
    metadata: MetadataPublisher
    controller: ControllerChannel
    access: AccessControl

    def _allows(self, context: RequestContext, operation: Operation, kind: ResourceType, name: str) -> bool:
        connection = context.connection
        return self.access.allows(connection.principal, connection.peer[0], operation, kind, name)

    def _audit(self, context: RequestContext, error: ErrorCode, names: str = "") -> None:
        """Log the outcome of a change. No ACL guards these APIs, so only a success escapes the rate limit."""
        if self.access.authorizer is None:
            return
        requester = context.requester()
        fields = {"principal": requester.principal, "host": requester.host, "api": requester.api.name}
        if error is ErrorCode.NONE:
            log.audit("administered", **fields, names=names)
        else:
            log.info("denied", **fields, reason=error.name)

    async def _decide(self, context: RequestContext, kind: str, request: Any) -> Any:
        """Forward a request to the controller, in the `TokenRequest` field named `kind`. May raise `KafkaError`."""
        requested = TokenRequest(requester=context.connection.principal, wall_ms=context.now.wall_ms, **{kind: request})
        return getattr(await self.controller.handle(requested), kind)

    async def handle_create_delegation_token(
        self, context: RequestContext, request: CreateDelegationTokenRequest
    ) -> CreateDelegationTokenResponse:
        requester = context.connection.principal
        owner = owner_of(request, requester)
        error = ErrorCode.NONE
        if not _may_use_token_apis(context):
            error = ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED
        elif owner != requester and (
            not self._allows(context, Operation.CREATE_TOKENS, ResourceType.USER, owner)
            or impersonates_node(configured_users(self.metadata.broker_config), owner=owner, requester=requester)
        ):
            error = ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED
        elif any(renewer.principal_type != USER for renewer in request.renewers):
            error = ErrorCode.INVALID_PRINCIPAL_TYPE
        else:
            try:
                response: CreateDelegationTokenResponse = await self._decide(context, "create", request)
                self._audit(context, response.error_code, f"{owner},{response.token_id}")
                return response
            except KafkaError as failure:
                error = failure.code
        self._audit(context, error)
        kind, name = split_principal(owner)
        requester_kind, requester_name = split_principal(requester)
        return CreateDelegationTokenResponse(
            error_code=error,
            principal_type=kind,
            principal_name=name,
            token_requester_principal_type=requester_kind,
            token_requester_principal_name=requester_name,
        )

    async def handle_renew_delegation_token(
        self, context: RequestContext, request: RenewDelegationTokenRequest
    ) -> RenewDelegationTokenResponse:
        response = RenewDelegationTokenResponse(error_code=ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED)
        if _may_use_token_apis(context):
            response = await self._decide(context, "renew", request)
        self._audit(context, response.error_code)
        return response

    async def handle_expire_delegation_token(
        self, context: RequestContext, request: ExpireDelegationTokenRequest
    ) -> ExpireDelegationTokenResponse:
        response = ExpireDelegationTokenResponse(error_code=ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED)
        if _may_use_token_apis(context):
            response = await self._decide(context, "expire", request)
        self._audit(context, response.error_code)
        return response

    async def handle_describe_delegation_token(
        self, context: RequestContext, request: DescribeDelegationTokenRequest
    ) -> DescribeDelegationTokenResponse:
        secret = self.metadata.config.text(SECRET)
        if not _may_use_token_apis(context):
            return DescribeDelegationTokenResponse(error_code=ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED)
        if not secret:
            return DescribeDelegationTokenResponse(error_code=ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED)
        owners = None if request.owners is None else {f"{o.principal_type}:{o.principal_name}" for o in request.owners}
        principal = context.connection.principal
        found = []
        for token in self.metadata.image.records_of_type(DelegationTokenRecord):
            parties = (token.owner, token.requester, *token.renewers)
            if owners is not None and owners.isdisjoint(parties):
                continue
            if (
                principal not in parties
                and not self._allows(context, Operation.DESCRIBE, ResourceType.DELEGATION_TOKEN, token.token_id)
                and not self._allows(context, Operation.DESCRIBE_TOKENS, ResourceType.USER, token.owner)
            ):
                continue
            found.append(_described(token, secret))
        return DescribeDelegationTokenResponse(tokens=tuple(found))


def _may_use_token_apis(context: RequestContext) -> bool:
    connection = context.connection
    return connection.principal != ANONYMOUS and not (connection.identity and connection.identity.by_token)


def _described(token: DelegationTokenRecord, secret: str) -> DescribedDelegationToken:
    owner, requester = split_principal(token.owner), split_principal(token.requester)
    return DescribedDelegationToken(
        principal_type=owner[0],
        principal_name=owner[1],
        issue_timestamp=token.issue_timestamp,
        expiry_timestamp=token.expiration_timestamp,
        max_timestamp=token.max_timestamp,
        token_id=token.token_id,
        hmac=hmac_of(token.token_id, secret),
        renewers=tuple(
            DescribedDelegationTokenRenewer(principal_type=kind, principal_name=name)
            for kind, name in map(split_principal, token.renewers)
        ),
        token_requester_principal_type=requester[0],
        token_requester_principal_name=requester[1],
    )
