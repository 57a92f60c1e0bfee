"""Settings by which an operator relies on a protection, or on data elsewhere, that there is none of here: refused.

Kafka's `authorizer.class.name` with a broker that has no authorizer would let everybody do everything.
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
    "remote.log.storage.system.enable": "tiered storage",
}
"""What a key needs, if it says anything but its default."""
AUTHORIZER: Final = "authorizer.class.name"
STANDARD_AUTHORIZER: Final = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
"""Kafka's own authorizer; its rules are in `ottla.broker.security.core.authorizer`."""
_ASK_FOR_NOTHING: Final[Mapping[str, str]] = {"super.users": "", "allow.everyone.if.no.acl.found": "true"}
"""Of an authorizer's own keys, which are none of the broker's."""
_LISTENER_PREFIX: Final = re.compile(r"listener\.name\.[^.]+\.")


def is_authorizer(name: str) -> bool:
    """Whether `authorizer.class.name` asks for an authorizer. Raises: InvalidConfig for one that there is none of."""
    if name.strip() and name.strip() != STANDARD_AUTHORIZER:
        raise InvalidConfig(f"{AUTHORIZER} is {name.strip()}; there is only {STANDARD_AUTHORIZER}.")
    return bool(name.strip())


def super_users(settings: Mapping[str, str]) -> frozenset[str]:
    """The principals of `super.users`, which are separated by semicolons."""
    return frozenset(filter(None, (user.strip() for user in settings.get("super.users", "").split(";"))))


def allows_without_acl(settings: Mapping[str, str]) -> bool:
    """Whether a resource that no ACL names is open to all principals."""
    return settings.get("allow.everyone.if.no.acl.found", "").strip().lower() == "true"


def check_protection(settings: Mapping[str, str]) -> None:
    """Raises: InvalidConfig for a setting that asks for what is not there, which it names."""
    has_authorizer = is_authorizer(settings.get(AUTHORIZER, ""))
    for given, text in settings.items():
        name = _LISTENER_PREFIX.sub("", given)
        if name in _ASK_FOR_NOTHING and not has_authorizer and text.strip().lower() != _ASK_FOR_NOTHING[name]:
            raise InvalidConfig(
                f"{given}={text.strip()} is for an authorizer, and {AUTHORIZER} names none: "
                f"the broker would serve everybody without. Remove the setting if that is meant."
            )
        if name not in _MISSING:
            continue
        key = BROKER_KEYS.get(name)
        if key is not None and not key.is_default(text):
            raise InvalidConfig(
                f"{given}={text.strip()} needs {_MISSING[name]}, which Ottla does not have so far: "
                f"the broker would serve everybody without. Remove the setting if that is meant."
            )
