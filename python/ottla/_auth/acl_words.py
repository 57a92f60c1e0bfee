"""The words for ACLs in commands and in `ottla.toml`: `alice`, `read`, `topic:clicks`."""

from __future__ import annotations

import shlex
from difflib import get_close_matches
from typing import Final

from ottla._auth.acl import CLUSTER_NAME, WILDCARD, Acl, Operation, PatternType, Permission, ResourceType
from ottla._auth.principals import USER


def word_of(member: Operation | ResourceType) -> str:
    return member.name.lower().replace("_", "-")


KINDS: Final = {word_of(kind): kind for kind in ResourceType if kind > ResourceType.ANY}
OPERATIONS: Final = {word_of(operation): operation for operation in Operation if operation > Operation.ANY}


def principal_of(user: str) -> str:
    """Return the principal for a user name: `alice` becomes `User:alice`."""
    return user if user.startswith(f"{USER}:") else f"{USER}:{user}"


def operation_of(word: str) -> Operation:
    """Parse an operation, or raise `ValueError`."""
    found = OPERATIONS.get(word.lower().replace("_", "-"))
    if found is None:
        near = "".join(f" (did you mean {one!r}?)" for one in get_close_matches(word, OPERATIONS, 1))
        raise ValueError(f"{word!r} is not an operation{near}; use one of {', '.join(OPERATIONS)}")
    return found


def resource_of(text: str) -> tuple[ResourceType, PatternType, str]:
    """Parse `topic:clicks`, `topic:click*`, `topic:*` or `cluster` into resource type, pattern type and name.

    Raises:
        ValueError: The text has none of these forms.
    """
    word, colon, name = text.partition(":")
    kind = KINDS.get(word.lower().replace("_", "-"))
    if kind is ResourceType.CLUSTER and name in ("", CLUSTER_NAME):
        return kind, PatternType.LITERAL, CLUSTER_NAME
    if kind is None or not colon or not name:
        raise ValueError(f"{text!r} is not one of cluster, {', '.join(f'{k}:NAME' for k in KINDS)}")
    if name != WILDCARD and name.endswith(WILDCARD):
        return kind, PatternType.PREFIXED, name.removesuffix(WILDCARD)
    return kind, PatternType.LITERAL, name


def resource_text(acl: Acl) -> str:
    """Return an ACL's resources as `resource_of` reads them."""
    return f"{word_of(acl.resource)}:{acl.name}{WILDCARD if acl.pattern == PatternType.PREFIXED else ''}"


def removal_command(acl: Acl) -> str:
    """Return the shell command that removes this ACL of a user, and no other."""
    user = acl.principal.removeprefix(f"{USER}:")
    if user.startswith("-") or principal_of(user) != acl.principal:
        user = acl.principal  # the bare name would be read as an option, or as another user
    words = ["ottla", "acls", "remove", user, word_of(acl.operation), resource_text(acl)]
    if acl.permission is Permission.DENY:
        words.append("--deny")
    if acl.host != WILDCARD:
        words += ["--host", acl.host]
    if acl.pattern is PatternType.LITERAL and acl.name != WILDCARD and acl.name.endswith(WILDCARD):
        words.append("--literal")
    return shlex.join(words)
