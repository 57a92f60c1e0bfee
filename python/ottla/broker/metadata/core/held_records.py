"""Records that the image stores unchanged, by key: quotas, credentials, ACLs and delegation tokens.

`ottla.broker.security.core` reads them from the image.
"""

import uuid
from collections.abc import Hashable
from typing import ClassVar

from msgspec import Struct

from ottla._auth.acl import Acl, acl_of
from ottla._protocol.schema import Int8, Int32, Int64
from ottla.broker.metadata.core.layout import MetadataRecord


class KeyedRecord(MetadataRecord, frozen=True):
    """A record that the image stores unchanged, under the key that `subject` returns."""

    __holds__: ClassVar[str]
    """The name of the collection that stores records of this type."""

    def subject(self) -> Hashable:
        """Return the record's key in its collection. A later record with the same key replaces this one."""
        raise NotImplementedError

    @property
    def removes(self) -> bool:
        """Whether the record removes its key from the collection."""
        return False


class QuotaEntity(Struct, frozen=True, kw_only=True):
    """A user, client id or IP address. A name of None is the default entity."""

    entity_type: str
    entity_name: str | None


class ClientQuotaRecord(KeyedRecord, frozen=True, kw_only=True):
    """One quota of one combination of entities (KIP-546)."""

    __api_key__: ClassVar[int] = 14
    __holds__: ClassVar[str] = "client quotas"
    entity: tuple[QuotaEntity, ...]
    key: str
    value: float
    remove: bool

    def subject(self) -> Hashable:
        return frozenset((part.entity_type, part.entity_name) for part in self.entity), self.key

    @property
    def removes(self) -> bool:
        return self.remove


class UserScramCredentialRecord(KeyedRecord, frozen=True, kw_only=True):
    """A user's SCRAM credential (KIP-554)."""

    __api_key__: ClassVar[int] = 11
    __holds__: ClassVar[str] = "SCRAM credentials"
    name: str
    mechanism: Int8
    salt: bytes
    stored_key: bytes
    server_key: bytes
    iterations: Int32

    def subject(self) -> Hashable:
        return self.name, self.mechanism


class RemoveUserScramCredentialRecord(KeyedRecord, frozen=True, kw_only=True):
    """The removal of a SCRAM credential."""

    __api_key__: ClassVar[int] = 22
    __holds__: ClassVar[str] = UserScramCredentialRecord.__holds__
    name: str
    mechanism: Int8

    def subject(self) -> Hashable:
        return self.name, self.mechanism

    @property
    def removes(self) -> bool:
        return True


class AccessControlEntryRecord(KeyedRecord, frozen=True, kw_only=True):
    """An ACL."""

    __api_key__: ClassVar[int] = 18
    __holds__: ClassVar[str] = "ACLs"
    id: uuid.UUID
    resource_type: Int8
    resource_name: str
    pattern_type: Int8
    principal: str
    host: str
    operation: Int8
    permission_type: Int8

    def subject(self) -> Hashable:
        return self.id

    def as_acl(self) -> Acl:
        """Return the rule that this record stores."""
        resource = self.resource_type, self.resource_name, self.pattern_type
        return acl_of(*resource, self.principal, self.host, self.operation, self.permission_type)


class RemoveAccessControlEntryRecord(KeyedRecord, frozen=True, kw_only=True):
    """The removal of an ACL."""

    __api_key__: ClassVar[int] = 19
    __holds__: ClassVar[str] = AccessControlEntryRecord.__holds__
    id: uuid.UUID

    def subject(self) -> Hashable:
        return self.id

    @property
    def removes(self) -> bool:
        return True


class DelegationTokenRecord(KeyedRecord, frozen=True, kw_only=True):
    """A delegation token (KIP-48)."""

    __api_key__: ClassVar[int] = 10
    __holds__: ClassVar[str] = "delegation tokens"
    owner: str
    requester: str
    renewers: tuple[str, ...]
    issue_timestamp: Int64
    max_timestamp: Int64
    expiration_timestamp: Int64
    token_id: str

    def subject(self) -> Hashable:
        return self.token_id


class RemoveDelegationTokenRecord(KeyedRecord, frozen=True, kw_only=True):
    """The removal of a delegation token."""

    __api_key__: ClassVar[int] = 26
    __holds__: ClassVar[str] = DelegationTokenRecord.__holds__
    token_id: str

    def subject(self) -> Hashable:
        return self.token_id

    @property
    def removes(self) -> bool:
        return True
