"""Authorization decisions by the rules of Apache Kafka's StandardAuthorizer.

Super users may do everything. Otherwise a DENY takes precedence over any ALLOW, and whatever no ACL allows is denied.
Only a resource without any ACL can be open to all users (`allow.everyone.if.no.acl.found`).

Source of the rules: Kafka's `StandardAuthorizerData` and `Authorizer.authorizeByResourceType`.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Final

from msgspec import Struct

from ottla._auth.acl import ANY_PRINCIPAL, WILDCARD, Acl, Operation, PatternType, Permission, ResourceType, describe_acl
from ottla._common.queues import DELAY_SUFFIX

_IMPLY: Final[Mapping[int, frozenset[int]]] = {
    Operation.DESCRIBE: frozenset(
        {Operation.DESCRIBE, Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER}
    ),
    Operation.DESCRIBE_CONFIGS: frozenset({Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS}),
}
"""For each operation, the operations whose ALLOW implies it."""


@lru_cache(maxsize=4096)
def plain_address(host: str) -> str:
    """Return the canonical form of an IP address. Other strings are returned unchanged."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host
    mapped = getattr(address, "ipv4_mapped", None)
    return str(mapped or address)


class Decision(Struct, frozen=True, kw_only=True):
    """An authorization result and its reason: the matching ACL, or a default rule."""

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
    """An authorizer for a fixed set of ACLs. Lookup is linear in the matching ACLs and the distinct prefix lengths."""

    def __init__(
        self,
        acls: Iterable[Acl] = (),
        *,
        super_users: Collection[str] = (),
        allow_everyone_if_no_acl_found: bool = False,
        is_delay_topic: Callable[[str], bool] = lambda _topic: False,
    ) -> None:
        """Index the ACLs. `super_users` are principals such as `User:name`."""
        self._is_delay_topic = is_delay_topic
        self.acls: Final = tuple(acls)
        self._super_users = frozenset(super_users)
        self._without_acl = NO_ACL_OPEN if allow_everyone_if_no_acl_found else NO_ACL
        self._literal: dict[tuple[int, str], list[Acl]] = {}
        self._prefixed: dict[tuple[int, str], list[Acl]] = {}
        lengths: dict[int, set[int]] = {}
        for acl in self.acls:
            by_name = self._literal
            if acl.pattern == PatternType.PREFIXED:
                by_name = self._prefixed
                lengths.setdefault(acl.resource, set()).add(len(acl.name))
            by_name.setdefault((acl.resource, acl.name), []).append(acl)
        self._lengths = {kind: sorted(found) for kind, found in lengths.items()}

    def is_super_user(self, principal: str) -> bool:
        return principal in self._super_users

    def decide(self, principal: str, host: str, operation: int, resource_type: int, name: str) -> Decision:
        """Authorize an operation on one resource. `host` is the client's IP address, and `name` is not a pattern."""
        if principal in self._super_users:
            return SUPER_USER
        if name.endswith(DELAY_SUFFIX) and resource_type == ResourceType.TOPIC and self._is_delay_topic(name):
            # The broker moves this topic's records to the queue, so only the queue's ACLs can allow a write.
            of_queue = self._by_acls(principal, host, operation, resource_type, name.removesuffix(DELAY_SUFFIX))
            if operation == Operation.WRITE or (operation == Operation.DESCRIBE and of_queue.is_allowed):
                return of_queue
        return self._by_acls(principal, host, operation, resource_type, name)

    def _by_acls(self, principal: str, host: str, operation: int, resource_type: int, name: str) -> Decision:
        allowing, has_acls = None, False
        for acl in self._naming(resource_type, name):
            has_acls = True
            if not _is_about(acl, principal, host, operation):
                continue
            if acl.permission == Permission.DENY:
                return Decision(is_allowed=False, acl=acl)
            allowing = allowing or acl
        if allowing is not None:
            return Decision(is_allowed=True, acl=allowing)
        return NOT_ALLOWED if has_acls else self._without_acl

    def allows_any(self, principal: str, host: str, operation: int, resource_type: int) -> bool:
        """Return whether the operation is allowed on at least one resource of the type."""
        if self.decide(principal, host, operation, resource_type, "hardcode").is_allowed:
            return True
        allowed: list[Acl] = []
        denied: list[Acl] = []
        for acl in self.acls:
            if acl.resource == resource_type and _is_about(acl, principal, host, operation, implied=False):
                (allowed if acl.permission == Permission.ALLOW else denied).append(acl)
        if any(_is_wildcard(acl) for acl in denied):
            return False
        prefixes = tuple(acl.name for acl in denied if acl.pattern == PatternType.PREFIXED)
        literals = {acl.name for acl in denied if acl.pattern == PatternType.LITERAL}
        return any(
            _is_wildcard(acl)
            or not (acl.name.startswith(prefixes) or (acl.pattern == PatternType.LITERAL and acl.name in literals))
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
    return acl.name == WILDCARD and acl.pattern == PatternType.LITERAL


def _is_about(acl: Acl, principal: str, host: str, operation: int, *, implied: bool = True) -> bool:
    if acl.principal not in (principal, ANY_PRINCIPAL):
        return False
    if acl.host != WILDCARD and plain_address(acl.host) != plain_address(host):
        return False
    if acl.operation in (Operation.ALL, operation):
        return True
    return implied and acl.permission == Permission.ALLOW and acl.operation in _IMPLY.get(operation, ())
