"""Delegation tokens (KIP-48): by them somebody acts for their owner until they expire. Times are Unix ms."""

from __future__ import annotations

import base64
import hmac
import uuid
from dataclasses import replace
from typing import Any, Final

from ottla._auth.principals import split_principal
from ottla._common.frozen import frozen
from ottla._protocol.messages.create_delegation_token import CreateDelegationTokenRequest, CreateDelegationTokenResponse
from ottla._protocol.messages.expire_delegation_token import ExpireDelegationTokenRequest, ExpireDelegationTokenResponse
from ottla._protocol.messages.renew_delegation_token import RenewDelegationTokenRequest, RenewDelegationTokenResponse
from ottla.broker.config import BrokerConfig
from ottla.broker.controller.core.result import ControllerResult, RandomSource
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.held_records import DelegationTokenRecord, RemoveDelegationTokenRecord
from ottla.broker.metadata.core.records import MetadataRecord
from ottla.broker.security.core.tokens import hmac_of
from ottla.errors import ErrorCode

SECRET: Final = "delegation.token.secret.key"


@frozen
class TokenRequest:
    """One of three requests about tokens, and whose it is.

    Attributes:
        requester: A principal, `type:name`.
        wall_ms: When it came.
    """

    requester: str
    wall_ms: int
    create: CreateDelegationTokenRequest | None = None
    renew: RenewDelegationTokenRequest | None = None
    expire: ExpireDelegationTokenRequest | None = None


@frozen
class TokenResponse:
    """The answer to it."""

    create: CreateDelegationTokenResponse | None = None
    renew: RenewDelegationTokenResponse | None = None
    expire: ExpireDelegationTokenResponse | None = None


@frozen
class ExpireTokensRequest:
    """Time to forget tokens that are over."""

    wall_ms: int


@frozen
class ExpireTokensResponse:
    """They are forgotten."""


def owner_of(request: CreateDelegationTokenRequest, requester: str) -> str:
    """For whom a token is asked."""
    if request.owner_principal_type and request.owner_principal_name:
        return f"{request.owner_principal_type}:{request.owner_principal_name}"
    return requester


class TokenControl:
    """Makes tokens, renews them and lets them expire."""

    def __init__(self, metadata: MetadataDelta, config: BrokerConfig, random: RandomSource) -> None:
        self._metadata = metadata
        self._config = config
        self._random = random

    def handle(self, asked: TokenRequest) -> ControllerResult[TokenResponse]:
        if asked.create is not None:
            created = self._create(asked.create, asked.requester, asked.wall_ms)
            return ControllerResult(response=TokenResponse(create=created.response), records=created.records)
        changed = self._change(asked.renew or asked.expire, asked.requester, asked.wall_ms)
        answer: Any = changed.response
        response = TokenResponse(renew=answer) if asked.renew is not None else TokenResponse(expire=answer)
        return ControllerResult(response=response, records=changed.records)

    def expire(self, asked: ExpireTokensRequest) -> ControllerResult[ExpireTokensResponse]:
        """Delete the tokens that are over."""
        over = [t for t in self._metadata.held_by(DelegationTokenRecord) if t.expiration_timestamp < asked.wall_ms]
        return ControllerResult(
            response=ExpireTokensResponse(),
            records=[RemoveDelegationTokenRecord(token_id=token.token_id) for token in over],
        )

    def _create(
        self, request: CreateDelegationTokenRequest, requester: str, wall_ms: int
    ) -> ControllerResult[CreateDelegationTokenResponse]:
        owner = owner_of(request, requester)
        answer = CreateDelegationTokenResponse(
            principal_type=split_principal(owner)[0],
            principal_name=split_principal(owner)[1],
            token_requester_principal_type=split_principal(requester)[0],
            token_requester_principal_name=split_principal(requester)[1],
        )
        secret = self._config.text(SECRET)
        if not secret:
            return ControllerResult(response=replace(answer, error_code=ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED))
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
        answer = replace(
            answer,
            issue_timestamp_ms=token.issue_timestamp,
            expiry_timestamp_ms=token.expiration_timestamp,
            max_timestamp_ms=token.max_timestamp,
            token_id=token.token_id,
            hmac=hmac_of(token.token_id, secret),
        )
        return ControllerResult(response=answer, records=[token])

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
        is_over = min(token.max_timestamp, token.expiration_timestamp) < wall_ms
        is_allowed = requester in (token.owner, *token.renewers)
        if isinstance(request, RenewDelegationTokenRequest):
            if is_over:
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
            if is_over:
                return ControllerResult(
                    response=response(error_code=ErrorCode.DELEGATION_TOKEN_EXPIRED, expiry_timestamp_ms=0)
                )
        expiry = min(token.max_timestamp, wall_ms + more_ms)
        return ControllerResult(
            response=response(expiry_timestamp_ms=expiry), records=[replace(token, expiration_timestamp=expiry)]
        )

    def _token(self, given: bytes, secret: str) -> DelegationTokenRecord | None:
        """The token of an HMAC."""
        found = None
        for token in self._metadata.held_by(DelegationTokenRecord):
            if hmac.compare_digest(hmac_of(token.token_id, secret), given):
                found = token
        return found
