"""Records that the image stores unchanged, by key: quotas, credentials, ACLs and delegation tokens.

`ottla.broker.security.core` reads them from the image.
"""

import uuid
from collections.abc import Hashable
from typing import ClassVar

from ottla._auth.acl import Acl, acl_of
from ottla._common.frozen import frozen
from ottla.broker.metadata.core.layout import Flexible, MetadataRecord, of


class KeyedRecord(MetadataRecord):
    """A record that the image stores unchanged, under the key that `subject` returns."""

    __slots__ = ()
    __holds__: ClassVar[str]
    """The name of the collection that stores records of this type."""

    def subject(self) -> Hashable:
        """Return the record's key in its collection. A later record with the same key replaces this one."""
        raise NotImplementedError

    @property
    def removes(self) -> bool:
        """Whether the record removes its key from the collection."""
        return False


@frozen
class QuotaEntity(Flexible):
    """A user, client id or IP address. A name of None is the default entity."""

    entity_type: str = of("string")
    entity_name: str | None = of("string")


@frozen
class ClientQuotaRecord(KeyedRecord):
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
class UserScramCredentialRecord(KeyedRecord):
    """A user's SCRAM credential (KIP-554)."""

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
class RemoveUserScramCredentialRecord(KeyedRecord):
    """The removal of a SCRAM credential."""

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
class AccessControlEntryRecord(KeyedRecord):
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
class RemoveAccessControlEntryRecord(KeyedRecord):
    """The removal of an ACL."""

    __api_key__: ClassVar[int] = 19
    __holds__: ClassVar[str] = AccessControlEntryRecord.__holds__
    id: uuid.UUID = of("uuid")

    def subject(self) -> Hashable:
        return self.id

    @property
    def removes(self) -> bool:
        return True


@frozen
class DelegationTokenRecord(KeyedRecord):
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
class RemoveDelegationTokenRecord(KeyedRecord):
    """The removal of a delegation token."""

    __api_key__: ClassVar[int] = 26
    __holds__: ClassVar[str] = DelegationTokenRecord.__holds__
    token_id: str = of("string")

    def subject(self) -> Hashable:
        return self.token_id

    @property
    def removes(self) -> bool:
        return True
