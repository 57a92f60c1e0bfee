"""Rejects settings that rely on a protection that Ottla does not provide.

Ignoring them is unsafe: a broker that ignored `authorizer.class.name`, for example, would allow every request.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from ottla.broker.config import BROKER_KEYS, InvalidConfig

_MISSING: Final[Mapping[str, str]] = {
    "principal.builder.class": "principal builders",
    "client.quota.callback.class": "callbacks for client quotas",
    "create.topic.policy.class.name": "policies",
    "alter.config.policy.class.name": "policies",
}
"""Keys that must keep their default value, each with the unsupported feature that another value would need."""
AUTHORIZER: Final = "authorizer.class.name"
STANDARD_AUTHORIZER: Final = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
"""Kafka's built-in authorizer. Its rules are in `ottla.broker.security.core.authorizer`."""
_WITHOUT_AUTHORIZER: Final[Mapping[str, str]] = {"super.users": "", "allow.everyone.if.no.acl.found": "true"}
"""The authorizer's keys, each with the only value that is accepted without an authorizer."""
_LISTENER_PREFIX: Final = re.compile(r"listener\.name\.[^.]+\.")


def is_authorizer(name: str) -> bool:
    """Return whether `authorizer.class.name` enables an authorizer; raise `InvalidConfig` for an unsupported one."""
    if name.strip() and name.strip() != STANDARD_AUTHORIZER:
        raise InvalidConfig(f"{AUTHORIZER} is {name.strip()}, but only {STANDARD_AUTHORIZER} is supported.")
    return bool(name.strip())


def super_users(settings: Mapping[str, str]) -> frozenset[str]:
    """Return the principals in `super.users`, which are separated by semicolons."""
    return frozenset(filter(None, (user.strip() for user in settings.get("super.users", "").split(";"))))


def allows_without_acl(settings: Mapping[str, str]) -> bool:
    """Return whether a resource without ACLs is open to all principals."""
    return settings.get("allow.everyone.if.no.acl.found", "").strip().lower() == "true"


def check_protection(settings: Mapping[str, str]) -> None:
    """Raise `InvalidConfig` for a setting that requires an unsupported or disabled feature."""
    has_authorizer = is_authorizer(settings.get(AUTHORIZER, ""))
    for given, text in settings.items():
        name = _LISTENER_PREFIX.sub("", given)
        if name in _WITHOUT_AUTHORIZER and not has_authorizer and text.strip().lower() != _WITHOUT_AUTHORIZER[name]:
            raise InvalidConfig(
                f"{given}={text.strip()} requires an authorizer, but {AUTHORIZER} is not set: "
                "the broker would allow every request. Set it, or remove this setting."
            )
        if name not in _MISSING:
            continue
        key = BROKER_KEYS.get(name)
        if key is not None and not key.is_default(text):
            raise InvalidConfig(
                f"{given}={text.strip()} needs {_MISSING[name]}, which Ottla does not support yet. "
                "Remove the setting to run without that feature."
            )
