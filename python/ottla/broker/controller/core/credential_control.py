"""Creation, update and deletion of SCRAM credentials (KIP-554)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from ottla._auth.scram import ITERATIONS_MAX, ITERATIONS_MIN, NAMES, credential_of
from ottla._protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from ottla.broker.config import BrokerConfig
from ottla.broker.controller.core.result import ControllerResult, Rejected
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.held_records import RemoveUserScramCredentialRecord, UserScramCredentialRecord
from ottla.broker.metadata.core.records import MetadataRecord
from ottla.broker.security.core.configured_users import rejected_upsertions
from ottla.errors import ErrorCode


class CredentialControl:
    """Handler of AlterUserScramCredentials."""

    def __init__(self, metadata: MetadataDelta, config: BrokerConfig) -> None:
        self._metadata = metadata
        self._config = config

    def alter(self, request: AlterUserScramCredentialsRequest) -> ControllerResult[AlterUserScramCredentialsResponse]:
        """Apply the changes and return one result per user. A user may appear only once in a request."""
        named = Counter([*(deletion.name for deletion in request.deletions), *(new.name for new in request.upsertions)])
        known = {(c.name, c.mechanism) for c in self._metadata.records_of_type(UserScramCredentialRecord)}
        reserved = rejected_upsertions(request, self._config)
        records: list[MetadataRecord] = []
        results: dict[str, AlterUserScramCredentialsResult] = {}
        changes: Sequence[ScramCredentialDeletion | ScramCredentialUpsertion] = (
            *request.deletions,
            *request.upsertions,
        )
        for change in changes:
            if change.name in results:
                continue
            try:
                if named[change.name] > 1:
                    raise Rejected(ErrorCode.DUPLICATE_RESOURCE, "A user can be changed only once in a request.")
                if change.name in reserved:
                    raise Rejected(ErrorCode.UNACCEPTABLE_CREDENTIAL, reserved[change.name])
                records.append(_record(change, known))
            except Rejected as rejected:
                results[change.name] = AlterUserScramCredentialsResult(
                    user=change.name, error_code=rejected.code, error_message=rejected.message
                )
            else:
                results[change.name] = AlterUserScramCredentialsResult(user=change.name)
        response = AlterUserScramCredentialsResponse(results=tuple(results.values()))
        return ControllerResult(response=response, records=records)


def _record(change: ScramCredentialDeletion | ScramCredentialUpsertion, known: set[tuple[str, int]]) -> MetadataRecord:
    """Return the record for one change, or raise `Rejected`."""
    if not change.name:
        raise Rejected(ErrorCode.UNACCEPTABLE_CREDENTIAL, "The user name must not be empty.")
    mechanism = NAMES.get(change.mechanism)
    if mechanism is None:
        raise Rejected(ErrorCode.UNSUPPORTED_SASL_MECHANISM, f"There is no SCRAM mechanism {change.mechanism}.")
    if isinstance(change, ScramCredentialDeletion):
        if (change.name, change.mechanism) not in known:
            raise Rejected(ErrorCode.RESOURCE_NOT_FOUND, "There is no such credential.")
        return RemoveUserScramCredentialRecord(name=change.name, mechanism=change.mechanism)
    if not ITERATIONS_MIN <= change.iterations <= ITERATIONS_MAX:
        text = f"{change.iterations} iterations; there must be {ITERATIONS_MIN} to {ITERATIONS_MAX}."
        raise Rejected(ErrorCode.UNACCEPTABLE_CREDENTIAL, text)
    credential = credential_of(mechanism, change.salted_password, salt=change.salt, iterations=change.iterations)
    return UserScramCredentialRecord(
        name=change.name,
        mechanism=change.mechanism,
        salt=credential.salt,
        stored_key=credential.stored_key,
        server_key=credential.server_key,
        iterations=credential.iterations,
    )
