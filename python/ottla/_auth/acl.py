"""ACLs, and what they allow: the rules of Apache Kafka's StandardAuthorizer.

An ACL allows or denies a principal an operation on resources, by name (LITERAL; `*` is any name) or by the beginning of
the name (PREFIXED). Super users may do everything. Else an ACL that denies wins over any that allows, and what no ACL
allows is denied; only a resource that no ACL names at all may be open to everybody
(`allow.everyone.if.no.acl.found`).

Source of the rules: Kafka's `StandardAuthorizerData`, `ResourcePatternFilter` and `Authorizer.authorizeByResourceType`.
"""

from __future__ import annotations

import ipaddress
import uuid
from collections.abc import Collection, Iterable, Iterator, Mapping
from enum import IntEnum
from functools import lru_cache
from typing import Final

from ottla._common.frozen import frozen
from ottla.broker.metadata.core.held_records import AccessControlEntryRecord as Acl


class ResourceType(IntEnum):
    """What an operation is on, numbered as on the wire."""

    UNKNOWN = 0
    ANY = 1
    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class PatternType(IntEnum):
    """How a resource is named, numbered as on the wire. ANY and MATCH are for filters only."""

    UNKNOWN = 0
    ANY = 1
    MATCH = 2
    LITERAL = 3
    PREFIXED = 4


class Operation(IntEnum):
    """What is done, numbered as on the wire."""

    UNKNOWN = 0
    ANY = 1
    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


class Permission(IntEnum):
    """Whether an ACL allows or denies, numbered as on the wire."""

    UNKNOWN = 0
    ANY = 1
    DENY = 2
    ALLOW = 3


NO_ID: Final = uuid.UUID(int=0)
"""Of an ACL that is told of outside of the metadata."""
CLUSTER_NAME: Final = "kafka-cluster"
"""The only resource of type CLUSTER."""
WILDCARD: Final = "*"
ANY_PRINCIPAL: Final = "User:*"

SUPPORTED_OPERATIONS: Final[Mapping[ResourceType, tuple[Operation, ...]]] = {
    ResourceType.TOPIC: (
        Operation.READ,
        Operation.WRITE,
        Operation.CREATE,
        Operation.DESCRIBE,
        Operation.DELETE,
        Operation.ALTER,
        Operation.DESCRIBE_CONFIGS,
        Operation.ALTER_CONFIGS,
    ),
    ResourceType.GROUP: (
        Operation.READ,
        Operation.DESCRIBE,
        Operation.DELETE,
        Operation.DESCRIBE_CONFIGS,
        Operation.ALTER_CONFIGS,
    ),
    ResourceType.CLUSTER: (
        Operation.CREATE,
        Operation.CLUSTER_ACTION,
        Operation.DESCRIBE_CONFIGS,
        Operation.ALTER_CONFIGS,
        Operation.IDEMPOTENT_WRITE,
        Operation.ALTER,
        Operation.DESCRIBE,
    ),
    ResourceType.TRANSACTIONAL_ID: (Operation.DESCRIBE, Operation.WRITE, Operation.TWO_PHASE_COMMIT),
    ResourceType.DELEGATION_TOKEN: (Operation.DESCRIBE,),
    ResourceType.USER: (Operation.CREATE_TOKENS, Operation.DESCRIBE_TOKENS),
}
"""What can be done to a resource (Kafka: `AclEntry.supportedOperations`)."""

_IMPLY: Final[Mapping[int, frozenset[int]]] = {
    Operation.DESCRIBE: frozenset(
        {Operation.DESCRIBE, Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER}
    ),
    Operation.DESCRIBE_CONFIGS: frozenset({Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS}),
}
"""An operation, and those whose ALLOW allows it, too."""


def describe_acl(acl: Acl) -> str:
    """An ACL in a line, as people read it."""
    resource = f"{name_of(ResourceType, acl.resource_type)} {acl.resource_name}"
    if acl.pattern_type == PatternType.PREFIXED:
        resource += "*"
    permission = "allows" if acl.permission_type == Permission.ALLOW else "denies"
    host = "" if acl.host == WILDCARD else f" from {acl.host}"
    return f"{permission} {acl.principal}{host} {name_of(Operation, acl.operation)} on {resource}"


def name_of(kind: type[IntEnum], number: int) -> str:
    """The name of a number of the wire, or the number where it has none."""
    return kind(number).name if number in kind._value2member_map_ else str(number)


@lru_cache(maxsize=4096)
def plain_address(host: str) -> str:
    """One text for each address, however it is written; other texts as they are."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host
    mapped = getattr(address, "ipv4_mapped", None)
    return str(mapped or address)


@frozen
class AclFilter:
    """Which ACLs are meant; None, and ANY, are all."""

    resource_type: int = ResourceType.ANY
    resource_name: str | None = None
    pattern_type: int = PatternType.ANY
    principal: str | None = None
    host: str | None = None
    operation: int = Operation.ANY
    permission_type: int = Permission.ANY

    def matches(self, acl: Acl) -> bool:
        return (
            self.resource_type in (ResourceType.ANY, acl.resource_type)
            and self._names(acl)
            and self.principal in (None, acl.principal)
            and self.host in (None, acl.host)
            and self.operation in (Operation.ANY, acl.operation)
            and self.permission_type in (Permission.ANY, acl.permission_type)
        )

    def _names(self, acl: Acl) -> bool:
        if self.pattern_type not in (PatternType.ANY, PatternType.MATCH, acl.pattern_type):
            return False
        if self.resource_name is None:
            return True
        if self.pattern_type != PatternType.MATCH:
            return self.resource_name == acl.resource_name
        if acl.pattern_type == PatternType.PREFIXED:
            return self.resource_name.startswith(acl.resource_name)
        return acl.resource_name in (self.resource_name, WILDCARD)


@frozen
class Decision:
    """Whether something is allowed, and why: an ACL, or one of the rules around them."""

    is_allowed: bool
    acl: Acl | None = None
    rule: str = ""

    def __str__(self) -> str:
        return self.rule if self.acl is None else describe_acl(self.acl)


SUPER_USER: Final = Decision(is_allowed=True, rule="the principal is one of super.users")
NO_ACL_OPEN: Final = Decision(
    is_allowed=True, rule="no ACL names the resource, and allow.everyone.if.no.acl.found is true"
)
NO_ACL: Final = Decision(is_allowed=False, rule="no ACL names the resource")
NOT_ALLOWED: Final = Decision(is_allowed=False, rule="no ACL of the resource allows it to the principal")


class Authorizer:
    """Decides by a fixed set of ACLs. A lookup costs as much as there are ACLs of the name and lengths of prefixes."""

    def __init__(
        self,
        acls: Iterable[Acl] = (),
        *,
        super_users: Collection[str] = (),
        allow_everyone_if_no_acl_found: bool = False,
    ) -> None:
        """
        Args:
            super_users: Principals, `User:name`.
        """
        self.acls: Final = tuple(acls)
        self._super_users = frozenset(super_users)
        self._without_acl = NO_ACL_OPEN if allow_everyone_if_no_acl_found else NO_ACL
        self._literal: dict[tuple[int, str], list[Acl]] = {}
        self._prefixed: dict[tuple[int, str], list[Acl]] = {}
        lengths: dict[int, set[int]] = {}
        for acl in self.acls:
            by_name = self._literal
            if acl.pattern_type == PatternType.PREFIXED:
                by_name = self._prefixed
                lengths.setdefault(acl.resource_type, set()).add(len(acl.resource_name))
            by_name.setdefault((acl.resource_type, acl.resource_name), []).append(acl)
        self._lengths = {kind: sorted(found) for kind, found in lengths.items()}

    def is_super_user(self, principal: str) -> bool:
        return principal in self._super_users

    def decide(self, principal: str, host: str, operation: int, resource_type: int, name: str) -> Decision:
        """
        Args:
            principal: `User:name`.
            host: The address that the client connects from.
            name: Of one resource; no pattern.
        """
        if principal in self._super_users:
            return SUPER_USER
        allowing, has_acls = None, False
        for acl in self._naming(resource_type, name):
            has_acls = True
            if not _is_about(acl, principal, host, operation):
                continue
            if acl.permission_type == Permission.DENY:
                return Decision(is_allowed=False, acl=acl)
            allowing = allowing or acl
        if allowing is not None:
            return Decision(is_allowed=True, acl=allowing)
        return NOT_ALLOWED if has_acls else self._without_acl

    def allows_any(self, principal: str, host: str, operation: int, resource_type: int) -> bool:
        """Whether there is any resource of the type on which the operation is allowed."""
        if self.decide(principal, host, operation, resource_type, "hardcode").is_allowed:
            return True
        allowed: list[Acl] = []
        denied: list[Acl] = []
        for acl in self.acls:
            if acl.resource_type == resource_type and _is_about(acl, principal, host, operation, implied=False):
                (allowed if acl.permission_type == Permission.ALLOW else denied).append(acl)
        if any(_is_wildcard(acl) for acl in denied):
            return False
        prefixes = tuple(acl.resource_name for acl in denied if acl.pattern_type == PatternType.PREFIXED)
        literals = {acl.resource_name for acl in denied if acl.pattern_type == PatternType.LITERAL}
        return any(
            _is_wildcard(acl)
            or not (
                acl.resource_name.startswith(prefixes)
                or (acl.pattern_type == PatternType.LITERAL and acl.resource_name in literals)
            )
            for acl in allowed
        )

    def _naming(self, resource_type: int, name: str) -> Iterator[Acl]:
        yield from self._literal.get((resource_type, name), ())
        if name != WILDCARD:
            yield from self._literal.get((resource_type, WILDCARD), ())
        for length in self._lengths.get(resource_type, ()):
            if length > len(name):
                break
            yield from self._prefixed.get((resource_type, name[:length]), ())


def _is_wildcard(acl: Acl) -> bool:
    return acl.resource_name == WILDCARD and acl.pattern_type == PatternType.LITERAL


def _is_about(acl: Acl, principal: str, host: str, operation: int, *, implied: bool = True) -> bool:
    if acl.principal not in (principal, ANY_PRINCIPAL):
        return False
    if acl.host != WILDCARD and plain_address(acl.host) != plain_address(host):
        return False
    if acl.operation in (Operation.ALL, operation):
        return True
    return implied and acl.permission_type == Permission.ALLOW and acl.operation in _IMPLY.get(operation, ())
