"""SHELL. Who may do what, and how much of it: ACLs, SCRAM users and quotas, as an administrator handles them."""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from ottla._auth.acl import NO_ID, AclFilter
from ottla._auth.acl import Operation as AclOperation
from ottla._auth.acl import PatternType as AclPattern
from ottla._auth.acl import Permission as AclPermission
from ottla._auth.acl import ResourceType as AclResource
from ottla._auth.sasl import SCRAM_HASHES
from ottla._protocol.messages import alter_client_quotas as altering
from ottla._protocol.messages import describe_client_quotas as describing
from ottla._protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from ottla._protocol.messages.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    UserName,
)
from ottla._protocol.versions import ApiKey
from ottla.broker.metadata.core.held_records import AccessControlEntryRecord
from ottla.client._admin.acls import AclsClient
from ottla.client._network.network import Network
from ottla.client._results import check_each
from ottla.errors import ErrorCode, KafkaError

MECHANISMS: Final = {"SCRAM-SHA-256": 1, "SCRAM-SHA-512": 2}
ITERATIONS: Final = 8192


@dataclass(frozen=True, slots=True, kw_only=True)
class Acl:
    """`principal` is `User:ann`, or `User:*` for everybody."""

    resource: AclResource
    name: str
    principal: str
    operation: AclOperation
    permission: AclPermission = AclPermission.ALLOW
    host: str = "*"
    pattern: AclPattern = AclPattern.LITERAL


class AccessClient:
    def __init__(self, network: Network) -> None:
        self._network, self._acls = network, AclsClient(network)

    async def acls(
        self,
        *,
        resource: AclResource | None = None,
        name: str | None = None,
        principal: str | None = None,
        operation: AclOperation | None = None,
    ) -> list[Acl]:
        """Those that fit; None fits all. Raises KafkaError (SECURITY_DISABLED: the brokers have no authorizer)."""
        found = await self._acls.describe(
            AclFilter(
                resource_type=resource or AclResource.ANY,
                resource_name=name,
                principal=principal,
                operation=operation or AclOperation.ANY,
            )
        )
        return [
            Acl(
                resource=AclResource(acl.resource_type),
                name=acl.resource_name,
                pattern=AclPattern(acl.pattern_type),
                principal=acl.principal,
                host=acl.host,
                operation=AclOperation(acl.operation),
                permission=AclPermission(acl.permission_type),
            )
            for acl in found
        ]

    async def create_acls(self, acls: Sequence[Acl]) -> None:
        """Raises KafkaError, whose `errors` has the refused ACLs by their index; the others were created."""
        await self._acls.create([AccessControlEntryRecord(id=NO_ID, **_fields(acl)) for acl in acls])

    async def delete_acls(self, acls: Sequence[Acl]) -> int:
        """Returns how many there were. Raises KafkaError, as `create_acls`."""
        return sum([await self._acls.delete(AclFilter(**_fields(acl))) for acl in acls])

    async def users(self, *names: str) -> dict[str, dict[str, int]]:
        """The mechanisms of SCRAM users, or of these, with the iterations of each."""
        wanted = tuple(UserName(name=name) for name in names) or None
        response: DescribeUserScramCredentialsResponse = await self._network.send_any(
            ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, DescribeUserScramCredentialsRequest(users=wanted)
        )
        _check(response.error_code, response.error_message, "DescribeUserScramCredentials")
        by_number = {number: name for name, number in MECHANISMS.items()}
        check_each({result.user: result for result in response.results}, "user")
        return {r.user: {by_number[i.mechanism]: i.iterations for i in r.credential_infos} for r in response.results}

    async def set_password(self, user: str, password: str, *, mechanism: str = "SCRAM-SHA-512") -> None:
        """Create a SCRAM user, or change the password. It is not sent: the broker keeps what proves it."""
        salt = secrets.token_bytes(24)
        salted = hashlib.pbkdf2_hmac(SCRAM_HASHES[mechanism], password.encode(), salt, ITERATIONS)
        upsertion = ScramCredentialUpsertion(
            name=user, mechanism=MECHANISMS[mechanism], iterations=ITERATIONS, salt=salt, salted_password=salted
        )
        await self._alter_users(AlterUserScramCredentialsRequest(upsertions=(upsertion,)))

    async def delete_user(self, user: str, *, mechanism: str = "SCRAM-SHA-512") -> None:
        deletion = ScramCredentialDeletion(name=user, mechanism=MECHANISMS[mechanism])
        await self._alter_users(AlterUserScramCredentialsRequest(deletions=(deletion,)))

    async def _alter_users(self, request: AlterUserScramCredentialsRequest) -> None:
        response: AlterUserScramCredentialsResponse = await self._network.send_any(
            ApiKey.ALTER_USER_SCRAM_CREDENTIALS, request
        )
        for result in response.results:
            _check(result.error_code, result.error_message, f"user {result.user!r}")

    async def quotas(self) -> dict[tuple[tuple[str, str | None], ...], dict[str, float]]:
        """All quotas by whose they are: `(("user", "ann"), ("client-id", None))`; None is the default of that kind."""
        response: describing.DescribeClientQuotasResponse = await self._network.send_any(
            ApiKey.DESCRIBE_CLIENT_QUOTAS, describing.DescribeClientQuotasRequest()
        )
        _check(response.error_code, response.error_message, "DescribeClientQuotas")
        return {
            tuple((one.entity_type, one.entity_name) for one in entry.entity): {v.key: v.value for v in entry.values}
            for entry in response.entries or ()
        }

    async def set_quotas(self, whose: Mapping[str, str | None], quotas: Mapping[str, float | None]) -> None:
        """`set_quotas({"user": "ann"}, {"producer_byte_rate": 1e6})`; None takes a quota back. Raises KafkaError."""
        entry = altering.AlterClientQuotasRequestEntryData(
            entity=tuple(
                altering.AlterClientQuotasRequestEntityData(entity_type=kind, entity_name=name)
                for kind, name in whose.items()
            ),
            ops=tuple(altering.OpData(key=key, value=v or 0.0, remove=v is None) for key, v in quotas.items()),
        )
        response: altering.AlterClientQuotasResponse = await self._network.send_any(
            ApiKey.ALTER_CLIENT_QUOTAS, altering.AlterClientQuotasRequest(entries=(entry,))
        )
        for result in response.entries:
            _check(result.error_code, result.error_message, f"quotas of {dict(whose)}")


def _fields(acl: Acl) -> dict[str, Any]:
    """Its fields by the names of the metadata."""
    return {
        "resource_type": acl.resource,
        "resource_name": acl.name,
        "pattern_type": acl.pattern,
        "principal": acl.principal,
        "host": acl.host,
        "operation": acl.operation,
        "permission_type": acl.permission,
    }


def _check(code: ErrorCode, message: str | None, what: str) -> None:
    if code is not ErrorCode.NONE:
        raise KafkaError(code, f"{what}: {message or code.name}")
