"""Delegation tokens (KIP-48), which let a client act as their owner until they expire. Times are Unix ms."""

from __future__ import annotations

import base64
import hmac
import uuid
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from ottla._auth.principals import split_principal
from ottla._protocol.messages.create_delegation_token import CreateDelegationTokenRequest, CreateDelegationTokenResponse
from ottla._protocol.messages.expire_delegation_token import ExpireDelegationTokenRequest, ExpireDelegationTokenResponse
from ottla._protocol.messages.renew_delegation_token import RenewDelegationTokenRequest, RenewDelegationTokenResponse
from ottla.broker.config import BrokerConfig
from ottla.broker.controller.core.result import ControllerResult, RandomSource
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.held_records import DelegationTokenRecord, RemoveDelegationTokenRecord
from ottla.broker.metadata.core.records import MetadataRecord
from ottla.broker.security.core.configured_users import configured_users, impersonates_node
from ottla.broker.security.core.tokens import hmac_of
from ottla.errors import ErrorCode

SECRET: Final = "delegation.token.secret.key"


class TokenRequest(Struct, frozen=True, kw_only=True):
    """A request to create, renew or expire a token, with its sender.

    Attributes:
        requester: The sender's principal, as `type:name`.
        wall_ms: The time at which the request arrived.
    """

    requester: str
    wall_ms: int
    create: CreateDelegationTokenRequest | None = None
    renew: RenewDelegationTokenRequest | None = None
    expire: ExpireDelegationTokenRequest | None = None


class TokenResponse(Struct, frozen=True, kw_only=True):
    """The response to a `TokenRequest`."""

    create: CreateDelegationTokenResponse | None = None
    renew: RenewDelegationTokenResponse | None = None
    expire: ExpireDelegationTokenResponse | None = None


class ExpireTokensRequest(Struct, frozen=True, kw_only=True):
    """An internal request to remove the expired tokens."""

    wall_ms: int


class ExpireTokensResponse(Struct, frozen=True, kw_only=True):
    """The response to an `ExpireTokensRequest`."""


def owner_of(request: CreateDelegationTokenRequest, requester: str) -> str:
    """Return the owner of the requested token, by default the requester."""
    if request.owner_principal_type and request.owner_principal_name:
        return f"{request.owner_principal_type}:{request.owner_principal_name}"
    return requester


class TokenControl:
    """Handler that creates, renews and expires tokens."""

    def __init__(self, metadata: MetadataDelta, config: BrokerConfig, random: RandomSource) -> None:
        self._metadata = metadata
        self._config = config
        self._random = random

    def handle(self, request: TokenRequest) -> ControllerResult[TokenResponse]:
        if request.create is not None:
            created = self._create(request.create, request.requester, request.wall_ms)
            return ControllerResult(response=TokenResponse(create=created.response), records=created.records)
        changed = self._change(request.renew or request.expire, request.requester, request.wall_ms)
        reply: Any = changed.response
        response = TokenResponse(renew=reply) if request.renew is not None else TokenResponse(expire=reply)
        return ControllerResult(response=response, records=changed.records)

    def expire(self, request: ExpireTokensRequest) -> ControllerResult[ExpireTokensResponse]:
        """Remove the expired tokens."""
        expired = [
            t for t in self._metadata.records_of_type(DelegationTokenRecord) if t.expiration_timestamp < request.wall_ms
        ]
        return ControllerResult(
            response=ExpireTokensResponse(),
            records=[RemoveDelegationTokenRecord(token_id=token.token_id) for token in expired],
        )

    def _create(
        self, request: CreateDelegationTokenRequest, requester: str, wall_ms: int
    ) -> ControllerResult[CreateDelegationTokenResponse]:
        owner = owner_of(request, requester)
        reply = CreateDelegationTokenResponse(
            principal_type=split_principal(owner)[0],
            principal_name=split_principal(owner)[1],
            token_requester_principal_type=split_principal(requester)[0],
            token_requester_principal_name=split_principal(requester)[1],
        )
        secret = self._config.text(SECRET)
        if not secret:
            return ControllerResult(response=replace(reply, error_code=ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED))
        if impersonates_node(configured_users(self._config), owner=owner, requester=requester):
            return ControllerResult(response=replace(reply, error_code=ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED))
        lifetime_ms = self._config.integer("delegation.token.max.lifetime.ms")
        if request.max_lifetime_ms > 0:
            lifetime_ms = min(lifetime_ms, request.max_lifetime_ms)
        max_timestamp = wall_ms + lifetime_ms
        id_bytes = uuid.UUID(int=self._random.getrandbits(128), version=4).bytes
        token = DelegationTokenRecord(
            owner=owner,
            requester=requester,
            renewers=tuple(f"{r.principal_type}:{r.principal_name}" for r in request.renewers),
            issue_timestamp=wall_ms,
            max_timestamp=max_timestamp,
            expiration_timestamp=min(max_timestamp, wall_ms + self._config.integer("delegation.token.expiry.time.ms")),
            token_id=base64.urlsafe_b64encode(id_bytes).rstrip(b"=").decode(),
        )
        reply = replace(
            reply,
            issue_timestamp_ms=token.issue_timestamp,
            expiry_timestamp_ms=token.expiration_timestamp,
            max_timestamp_ms=token.max_timestamp,
            token_id=token.token_id,
            hmac=hmac_of(token.token_id, secret),
        )
        return ControllerResult(response=reply, records=[token])

    def _change(
        self, request: RenewDelegationTokenRequest | ExpireDelegationTokenRequest | None, requester: str, wall_ms: int
    ) -> ControllerResult[object]:
        assert request is not None
        renews = isinstance(request, RenewDelegationTokenRequest)
        response = RenewDelegationTokenResponse if renews else ExpireDelegationTokenResponse
        secret = self._config.text(SECRET)
        if not secret:
            return ControllerResult(
                response=response(error_code=ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED, expiry_timestamp_ms=0)
            )
        token = self._token(request.hmac, secret)
        if token is None:
            return ControllerResult(
                response=response(error_code=ErrorCode.DELEGATION_TOKEN_NOT_FOUND, expiry_timestamp_ms=0)
            )
        is_expired = min(token.max_timestamp, token.expiration_timestamp) < wall_ms
        is_allowed = requester in (token.owner, *token.renewers)
        if isinstance(request, RenewDelegationTokenRequest):
            if is_expired:
                return ControllerResult(
                    response=response(error_code=ErrorCode.DELEGATION_TOKEN_EXPIRED, expiry_timestamp_ms=0)
                )
            if not is_allowed:
                return ControllerResult(
                    response=response(error_code=ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH, expiry_timestamp_ms=0)
                )
            more_ms = self._config.integer("delegation.token.expiry.time.ms")
            if request.renew_period_ms > 0:
                more_ms = min(more_ms, request.renew_period_ms)
        else:
            if not is_allowed:
                return ControllerResult(
                    response=response(error_code=ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH, expiry_timestamp_ms=0)
                )
            more_ms = request.expiry_time_period_ms
            if more_ms < 0:
                records: list[MetadataRecord] = [RemoveDelegationTokenRecord(token_id=token.token_id)]
                return ControllerResult(response=response(expiry_timestamp_ms=wall_ms), records=records)
            if is_expired:
                return ControllerResult(
                    response=response(error_code=ErrorCode.DELEGATION_TOKEN_EXPIRED, expiry_timestamp_ms=0)
                )
        expiry = min(token.max_timestamp, wall_ms + more_ms)
        return ControllerResult(
            response=response(expiry_timestamp_ms=expiry), records=[replace(token, expiration_timestamp=expiry)]
        )

    def _token(self, given: bytes, secret: str) -> DelegationTokenRecord | None:
        """Return the token that has this HMAC."""
        found = None
        for token in self._metadata.records_of_type(DelegationTokenRecord):
            if hmac.compare_digest(hmac_of(token.token_id, secret), given):
                found = token
        return found
