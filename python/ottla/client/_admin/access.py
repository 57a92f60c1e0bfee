"""Administration of ACLs, SCRAM users and client quotas."""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Final

from ottla._auth.acl import Acl, AclFilter, acl_of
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
from ottla._protocol.messages.create_acls import AclCreation, CreateAclsRequest
from ottla._protocol.messages.delete_acls import DeleteAclsFilter, DeleteAclsRequest, DeleteAclsResponse
from ottla._protocol.messages.describe_acls import DescribeAclsRequest, DescribeAclsResponse
from ottla._protocol.messages.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    UserName,
)
from ottla._protocol.versions import ApiKey
from ottla.client._admin.arguments import checks_names, for_each, names_of, several
from ottla.client._network.network import Network
from ottla.client._results import check, check_each
from ottla.errors import AuthorizationError, ErrorCode, KafkaError

__all__ = ["AccessClient", "AclOperation", "AclPattern", "AclPermission", "AclResource"]

MECHANISMS: Final = {"SCRAM-SHA-256": 1, "SCRAM-SHA-512": 2}
ITERATIONS: Final = 8192


@checks_names
class AccessClient:
    """`admin.access`: ACLs (KIP-140), SCRAM users (KIP-554) and client quotas (KIP-546)."""

    def __init__(self, network: Network) -> None:
        self._network = network

    async def acls(
        self,
        *,
        resource: AclResource | None = None,
        name: str | None = None,
        pattern: AclPattern | None = None,
        principal: str | None = None,
        operation: AclOperation | None = None,
    ) -> list[Acl]:
        """List the ACLs that match all given filters (DescribeAcls). `None` matches every value.

        Args:
            resource: The resource type.
            name: The resource name or prefix, as the ACL states it.
            pattern: The pattern type. `MATCH` selects every ACL that applies to `name`, including wildcards and
                prefixes.
            principal: Such as `User:ann`.
            operation: The operation.

        Raises:
            KafkaError: `SECURITY_DISABLED` if the brokers have no authorizer.
        """
        request = DescribeAclsRequest(
            resource_type_filter=resource or AclResource.ANY,
            resource_name_filter=name,
            pattern_type_filter=pattern or AclPattern.ANY,
            principal_filter=principal,
            host_filter=None,
            operation=operation or AclOperation.ANY,
            permission_type=AclPermission.ANY,
        )
        response: DescribeAclsResponse = await self._network.send_any(ApiKey.DESCRIBE_ACLS, request)
        if response.error_code is not ErrorCode.NONE:
            raise KafkaError(response.error_code, response.error_message)
        return [
            acl_of(
                r.resource_type, r.resource_name, r.pattern_type, a.principal, a.host, a.operation, a.permission_type
            )
            for r in response.resources
            for a in r.acls
        ]

    async def create_acls(self, acls: Acl | Sequence[Acl]) -> None:
        """Create ACLs (CreateAcls). Existing ones are left unchanged.

        Raises:
            KafkaError: `errors` maps the index of each rejected ACL to its error. The others were created.
        """
        creations = tuple(
            AclCreation(
                resource_type=acl.resource,
                resource_name=acl.name,
                resource_pattern_type=acl.pattern,
                principal=acl.principal,
                host=acl.host,
                operation=acl.operation,
                permission_type=acl.permission,
            )
            for acl in several(acls, Acl, "create_acls")
        )
        response = await self._network.send_any(ApiKey.CREATE_ACLS, CreateAclsRequest(creations=creations))
        check_each(dict(enumerate(response.results)), "ACL")

    async def delete_acls(self, acls: Acl | AclFilter | Sequence[Acl | AclFilter]) -> int:
        """Delete the given ACLs, and all that match the given filters (DeleteAcls).

        Returns:
            The number of deleted ACLs.

        Raises:
            KafkaError: `errors` maps the index of each rejected entry to its error. The others were applied.
        """
        given: list[Acl | AclFilter] = several(acls, Acl | AclFilter, "delete_acls")
        request = DeleteAclsRequest(filters=tuple(map(_deletion, given)))
        response: DeleteAclsResponse = await self._network.send_any(ApiKey.DELETE_ACLS, request)
        check_each(dict(enumerate(response.filter_results)), "ACL")
        return len({acl for result in response.filter_results for acl in result.matching_acls})

    async def users(self, names: str | Collection[str] | None = None) -> dict[str, dict[str, int]]:
        """List the SCRAM credentials of the named users, or of all users (DescribeUserScramCredentials).

        Returns:
            The iteration count by user and mechanism, such as `{"ann": {"SCRAM-SHA-512": 8192}}`.

        Raises:
            KafkaError: `RESOURCE_NOT_FOUND` if a named user has no credentials.
        """
        wanted = tuple(UserName(name=name) for name in names_of(() if names is None else names, "users"))
        if not wanted and names is not None:
            return {}  # in the request, empty means all
        response: DescribeUserScramCredentialsResponse = await self._network.send_any(
            ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, DescribeUserScramCredentialsRequest(users=wanted)
        )
        check(response, "DescribeUserScramCredentials")
        by_number = {number: name for name, number in MECHANISMS.items()}
        check_each({result.user: result for result in response.results}, "user")
        return {r.user: {by_number[i.mechanism]: i.iterations for i in r.credential_infos} for r in response.results}

    async def set_password(self, user: str, password: str, *, mechanism: str = "SCRAM-SHA-512") -> list[str]:
        """Create a SCRAM user, or replace its password for all mechanisms (AlterUserScramCredentials).

        Brokers change one credential of a user per request. If the call fails or is cancelled, repeat it.

        Args:
            user: The user name, without `User:`.
            password: The new password. Only salted hashes are sent.
            mechanism: `SCRAM-SHA-256` or `SCRAM-SHA-512`. The user gets it in addition to those that it has.

        Returns:
            The mechanisms by which the user now logs in.

        Raises:
            KafkaError: The broker rejected a change. The message says if another one was made before.
            ValueError: `mechanism` is not a SCRAM mechanism.
        """
        _check_mechanism(mechanism)
        listed = await self._listed_mechanisms(user)
        others = [other for other in MECHANISMS if other != mechanism]
        # A broker's list can lag behind the controller. Deleting what it lacks reveals a credential that it missed.
        existing = [other for other in others if other in listed or await self._delete_credential(user, other)]
        # `mechanism` follows the others, so a caller that can log in by it knows that the change is complete.
        mechanisms = self._own_last([*existing, mechanism])
        for done, each in enumerate(mechanisms):
            try:
                await self._set_credential(user, password, each)
            except KafkaError as error:
                if not done:
                    raise
                text = f"{user} has the new password for {mechanisms[0]}, but the old one may still log in by {each}"
                raise KafkaError(error.code, f"{error}. {text}: set the password again") from error
        return sorted(mechanisms)

    async def delete_user(self, users: str | Collection[str], *, mechanism: str | None = None) -> None:
        """Delete the SCRAM credentials of one or more users (AlterUserScramCredentials).

        Brokers delete one credential of a user per request. If the call fails or is cancelled, repeat it.

        Args:
            users: The user names, without `User:`.
            mechanism: Delete only the credential of this mechanism. The default is all.

        Raises:
            KafkaError: `RESOURCE_NOT_FOUND` if there is no such credential. `errors` has the error of each such user.
            ValueError: `mechanism` is not a SCRAM mechanism.
        """
        if mechanism is not None:
            _check_mechanism(mechanism)
        await for_each(users, "delete_user", partial(self._delete_user, mechanism=mechanism))

    async def _delete_user(self, user: str, *, mechanism: str | None) -> None:
        mechanisms = list(MECHANISMS) if mechanism is None else [mechanism]
        deleted = [each for each in self._own_last(mechanisms) if await self._delete_credential(user, each)]
        if not deleted:
            raise KafkaError(ErrorCode.RESOURCE_NOT_FOUND, f"user {user!r} has no {mechanism or 'SCRAM'} credential")

    def _own_last(self, mechanisms: Sequence[str]) -> list[str]:
        """Move this client's mechanism to the end, so that it can reconnect while it changes its own user."""
        return sorted(mechanisms, key=lambda mechanism: mechanism == self._network.sasl_mechanism)

    async def _listed_mechanisms(self, user: str) -> Collection[str]:
        try:
            return (await self.users(user)).get(user, {})
        except AuthorizationError:
            return ()  # a change needs only Alter, and its own denial names that ACL
        except KafkaError as error:
            if error.code is not ErrorCode.RESOURCE_NOT_FOUND:
                raise
            return ()

    async def _set_credential(self, user: str, password: str, mechanism: str) -> None:
        salt = secrets.token_bytes(24)
        salted = hashlib.pbkdf2_hmac(SCRAM_HASHES[mechanism], password.encode(), salt, ITERATIONS)
        upsertion = ScramCredentialUpsertion(
            name=user, mechanism=MECHANISMS[mechanism], iterations=ITERATIONS, salt=salt, salted_password=salted
        )
        await self._alter_users(AlterUserScramCredentialsRequest(upsertions=(upsertion,)))

    async def _delete_credential(self, user: str, mechanism: str) -> bool:
        """Delete a credential, and return whether it existed."""
        deletion = ScramCredentialDeletion(name=user, mechanism=MECHANISMS[mechanism])
        try:
            await self._alter_users(AlterUserScramCredentialsRequest(deletions=(deletion,)))
        except KafkaError as error:
            if error.code is not ErrorCode.RESOURCE_NOT_FOUND:
                raise
            return False
        return True

    async def _alter_users(self, request: AlterUserScramCredentialsRequest) -> None:
        response: AlterUserScramCredentialsResponse = await self._network.send_any(
            ApiKey.ALTER_USER_SCRAM_CREDENTIALS, request
        )
        for result in response.results:
            check(result, f"user {result.user!r}")

    async def quotas(self) -> dict[tuple[tuple[str, str | None], ...], dict[str, float]]:
        """List all client quotas (DescribeClientQuotas).

        Returns:
            The quota values by entity. An entity is a tuple of (type, name) pairs, such as `(("user", "ann"),
            ("client-id", None))`, where `None` is the default of that type.

        Raises:
            KafkaError: The broker rejected the request.
        """
        response: describing.DescribeClientQuotasResponse = await self._network.send_any(
            ApiKey.DESCRIBE_CLIENT_QUOTAS, describing.DescribeClientQuotasRequest()
        )
        check(response, "DescribeClientQuotas")
        return {
            tuple((one.entity_type, one.entity_name) for one in entry.entity): {v.key: v.value for v in entry.values}
            for entry in response.entries or ()
        }

    async def set_quotas(self, entity: Mapping[str, str | None], quotas: Mapping[str, float | None]) -> None:
        """Set or remove quotas of one entity (AlterClientQuotas).

        Args:
            entity: Names by entity type, such as `{"user": "ann"}`. `None` names the default of that type.
            quotas: Values by quota name, such as `{"producer_byte_rate": 1e6}` (bytes/s). `None` removes a quota.

        Raises:
            KafkaError: The entity, a name or a value is invalid.
        """
        entry = altering.AlterClientQuotasRequestEntryData(
            entity=tuple(
                altering.AlterClientQuotasRequestEntityData(entity_type=kind, entity_name=name)
                for kind, name in entity.items()
            ),
            ops=tuple(altering.OpData(key=key, value=v or 0.0, remove=v is None) for key, v in quotas.items()),
        )
        response: altering.AlterClientQuotasResponse = await self._network.send_any(
            ApiKey.ALTER_CLIENT_QUOTAS, altering.AlterClientQuotasRequest(entries=(entry,))
        )
        for result in response.entries:
            check(result, f"quotas of {dict(entity)}")


def _check_mechanism(mechanism: str) -> None:
    if mechanism not in MECHANISMS:
        raise ValueError(f"mechanism={mechanism!r}: use {' or '.join(MECHANISMS)}")


def _deletion(acl: Acl | AclFilter) -> DeleteAclsFilter:
    return DeleteAclsFilter(
        resource_type_filter=acl.resource if isinstance(acl, Acl) else acl.resource_type,
        resource_name_filter=acl.name if isinstance(acl, Acl) else acl.resource_name,
        pattern_type_filter=acl.pattern if isinstance(acl, Acl) else acl.pattern_type,
        principal_filter=acl.principal,
        host_filter=acl.host,
        operation=acl.operation,
        permission_type=acl.permission if isinstance(acl, Acl) else acl.permission_type,
    )
