"""Records that are kept as they are, by what each is about: quotas, credentials, ACLs, delegation tokens.

Who serves them (`ottla.broker.security.core`) reads them in the image.
"""

import uuid
from collections.abc import Hashable
from typing import ClassVar

from ottla._auth.acl import Acl, acl_of
from ottla._common.frozen import frozen
from ottla.broker.metadata.core.layout import Flexible, MetadataRecord, of


class HeldRecord(MetadataRecord):
    """See the module."""

    __slots__ = ()
    __holds__: ClassVar[str]
    """What such records are, in words."""

    def subject(self) -> Hashable:
        """What the record is about, among those with the same `__holds__`: a later one takes its place."""
        raise NotImplementedError

    @property
    def removes(self) -> bool:
        """Whether there is nothing to keep any more about the subject."""
        return False


@frozen
class QuotaEntity(Flexible):
    """A user, a client id or an address; a null name stands for all that have no quota of their own."""

    entity_type: str = of("string")
    entity_name: str | None = of("string")


@frozen
class ClientQuotaRecord(HeldRecord):
    """One quota of one combination of entities (KIP-546)."""

    __api_key__: ClassVar[int] = 14
    __holds__: ClassVar[str] = "client quotas"
    entity: tuple[QuotaEntity, ...] = of("struct")
    key: str = of("string")
    value: float = of("float64")
    remove: bool = of("bool")

    def subject(self) -> Hashable:
        return frozenset((part.entity_type, part.entity_name) for part in self.entity), self.key

    @property
    def removes(self) -> bool:
        return self.remove


@frozen
class UserScramCredentialRecord(HeldRecord):
    """What a user's password is checked with (KIP-554)."""

    __api_key__: ClassVar[int] = 11
    __holds__: ClassVar[str] = "SCRAM credentials"
    name: str = of("string")
    mechanism: int = of("int8")
    salt: bytes = of("bytes")
    stored_key: bytes = of("bytes")
    server_key: bytes = of("bytes")
    iterations: int = of("int32")

    def subject(self) -> Hashable:
        return self.name, self.mechanism


@frozen
class RemoveUserScramCredentialRecord(HeldRecord):
    """A user has no such credential any more."""

    __api_key__: ClassVar[int] = 22
    __holds__: ClassVar[str] = UserScramCredentialRecord.__holds__
    name: str = of("string")
    mechanism: int = of("int8")

    def subject(self) -> Hashable:
        return self.name, self.mechanism

    @property
    def removes(self) -> bool:
        return True


@frozen
class AccessControlEntryRecord(HeldRecord):
    """An ACL."""

    __api_key__: ClassVar[int] = 18
    __holds__: ClassVar[str] = "ACLs"
    id: uuid.UUID = of("uuid")
    resource_type: int = of("int8")
    resource_name: str = of("string")
    pattern_type: int = of("int8")
    principal: str = of("string")
    host: str = of("string")
    operation: int = of("int8")
    permission_type: int = of("int8")

    def subject(self) -> Hashable:
        return self.id

    def as_acl(self) -> Acl:
        """Return the rule that this record stores."""
        resource = self.resource_type, self.resource_name, self.pattern_type
        return acl_of(*resource, self.principal, self.host, self.operation, self.permission_type)


@frozen
class RemoveAccessControlEntryRecord(HeldRecord):
    """An ACL is gone."""

    __api_key__: ClassVar[int] = 19
    __holds__: ClassVar[str] = AccessControlEntryRecord.__holds__
    id: uuid.UUID = of("uuid")

    def subject(self) -> Hashable:
        return self.id

    @property
    def removes(self) -> bool:
        return True


@frozen
class DelegationTokenRecord(HeldRecord):
    """A delegation token (KIP-48)."""

    __api_key__: ClassVar[int] = 10
    __holds__: ClassVar[str] = "delegation tokens"
    owner: str = of("string")
    requester: str = of("string")
    renewers: tuple[str, ...] = of("string")
    issue_timestamp: int = of("int64")
    max_timestamp: int = of("int64")
    expiration_timestamp: int = of("int64")
    token_id: str = of("string")

    def subject(self) -> Hashable:
        return self.token_id


@frozen
class RemoveDelegationTokenRecord(HeldRecord):
    """A delegation token is gone."""

    __api_key__: ClassVar[int] = 26
    __holds__: ClassVar[str] = DelegationTokenRecord.__holds__
    token_id: str = of("string")

    def subject(self) -> Hashable:
        return self.token_id

    @property
    def removes(self) -> bool:
        return True
