"""SCRAM credential APIs (KIP-554), and the rejection of SASL requests outside of an authentication exchange."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from msgspec.structs import replace

from ottla._protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
)
from ottla._protocol.messages.describe_user_scram_credentials import (
    CredentialInfo,
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
)
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core.held_records import UserScramCredentialRecord
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.time_slices import pause
from ottla.broker.security.core.configured_users import rejected_upsertions
from ottla.errors import ErrorCode, KafkaError


@dataclass(slots=True)
class UserApi:
    metadata: MetadataPublisher
    controller: ControllerChannel

    async def handle_describe_user_scram_credentials(
        self, context: RequestContext, request: DescribeUserScramCredentialsRequest
    ) -> DescribeUserScramCredentialsResponse:
        known: dict[str, list[CredentialInfo]] = {}
        for credential in self.metadata.image.records_of_type(UserScramCredentialRecord):
            found = CredentialInfo(mechanism=credential.mechanism, iterations=credential.iterations)
            known.setdefault(credential.name, []).append(found)
        names = [user.name for user in request.users or ()] or list(known)
        results = []
        for name, count in Counter(names).items():
            await pause()
            code, message = ErrorCode.NONE, None
            if count > 1:
                code, message = ErrorCode.DUPLICATE_RESOURCE, f"user {name!r} is named more than once"
            elif name not in known:
                code, message = ErrorCode.RESOURCE_NOT_FOUND, f"user {name!r} has no SCRAM credentials"
            results.append(
                DescribeUserScramCredentialsResult(
                    user=name,
                    error_code=code,
                    error_message=message,
                    credential_infos=() if code is not ErrorCode.NONE else tuple(known[name]),
                )
            )
        return DescribeUserScramCredentialsResponse(error_message="", results=tuple(results))

    async def handle_alter_user_scram_credentials(
        self, context: RequestContext, request: AlterUserScramCredentialsRequest
    ) -> AlterUserScramCredentialsResponse:
        """Forward the request without this broker's configured users, which a separate controller does not know."""
        reserved = rejected_upsertions(request, self.metadata.broker_config)
        deletions = tuple(gone for gone in request.deletions if gone.name not in reserved)
        upsertions = tuple(new for new in request.upsertions if new.name not in reserved)
        response = await self._forward(replace(request, deletions=deletions, upsertions=upsertions))
        rejected = (
            AlterUserScramCredentialsResult(user=name, error_code=ErrorCode.UNACCEPTABLE_CREDENTIAL, error_message=text)
            for name, text in reserved.items()
        )
        return replace(response, results=(*response.results, *rejected))

    async def _forward(self, request: AlterUserScramCredentialsRequest) -> AlterUserScramCredentialsResponse:
        try:
            response: AlterUserScramCredentialsResponse = await self.controller.handle(request)
            return response
        except KafkaError as error:
            names = dict.fromkeys(
                [*(gone.name for gone in request.deletions), *(new.name for new in request.upsertions)]
            )
            return AlterUserScramCredentialsResponse(
                results=tuple(
                    AlterUserScramCredentialsResult(user=name, error_code=error.code, error_message=error.message)
                    for name in names
                )
            )

    def handle_sasl_handshake(self, _context: RequestContext, _request: SaslHandshakeRequest) -> SaslHandshakeResponse:
        """Reject the request. A valid handshake is handled by `ottla.broker.security.authentication`."""
        return SaslHandshakeResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE)

    def handle_sasl_authenticate(
        self, _context: RequestContext, _request: SaslAuthenticateRequest
    ) -> SaslAuthenticateResponse:
        text = "SaslAuthenticate is valid only during a SASL exchange."
        return SaslAuthenticateResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE, error_message=text)
