"""Rejects settings that rely on a protection that Ottla does not provide.

Ignoring them is unsafe: a broker that ignored `authorizer.class.name`, for example, would allow every request.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from ottla.broker.config import BROKER_KEYS, BrokerConfig, InvalidConfig
from ottla.broker.config.effective import listener_key

_MISSING: Final[Mapping[str, str]] = {
    "principal.builder.class": "principal builders",
    "client.quota.callback.class": "callbacks for client quotas",
    "create.topic.policy.class.name": "policies",
    "alter.config.policy.class.name": "policies",
    "sasl.server.callback.handler.class": "custom callback handlers",
    "sasl.oauthbearer.jwt.validator.class": "custom token validators",
    "ssl.engine.factory.class": "custom TLS engines",
    "ssl.provider": "Java's security providers",
    "security.providers": "Java's security providers",
    "ssl.trustmanager.algorithm": "custom trust managers",
}
"""Keys that must keep their default value, each with the unsupported feature that another value would need."""
_BUILT_IN: Final = re.compile(r"org\.apache\.kafka\.common\.security\.[\w.$]+|SunX509|X509|SunJSSE")
"""The values of those keys that check nothing more than Ottla does."""
AUTHORIZER: Final = "authorizer.class.name"
STANDARD_AUTHORIZER: Final = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
"""Kafka's built-in authorizer. Its rules are in `ottla.broker.security.core.authorizer`."""
ZOOKEEPER_AUTHORIZERS: Final = ("kafka.security.authorizer.AclAuthorizer", "kafka.security.auth.SimpleAclAuthorizer")
"""Its predecessors, which have the same rules and settings, but keep their ACLs in ZooKeeper."""
_WITHOUT_AUTHORIZER: Final[Mapping[str, str]] = {"super.users": "", "allow.everyone.if.no.acl.found": "true"}
"""The authorizer's keys, each with the only value that is accepted without an authorizer."""
_RESTRICTIONS: Final = (
    AUTHORIZER,
    "ssl.client.auth",
    "ssl.enabled.protocols",
    "ssl.cipher.suites",
    "connections.max.reauth.ms",
    "sasl.oauthbearer.expected.issuer",
    "ottla.sasl.oauthbearer.required.scopes",
    "ottla.http.password.file",
    "ottla.http.oauthbearer.expected.issuer",
)
"""Keys without which a broker starts, and admits more."""
_LISTENER_PREFIX: Final = re.compile(r"listener\.name\.[^.]+\.")


def is_authorizer(name: str) -> bool:
    """Return whether `authorizer.class.name` enables an authorizer; raise `InvalidConfig` for an unsupported one."""
    if name.strip() not in ("", STANDARD_AUTHORIZER, *ZOOKEEPER_AUTHORIZERS):
        raise InvalidConfig(
            f"{AUTHORIZER} is {name.strip()}, but only {STANDARD_AUTHORIZER} is supported: "
            "use that one, and grant access with `ottla acls add`."
        )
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
        key = BROKER_KEYS.get(given) or listener_key(given)
        if key is None or key.name not in _MISSING or not text.strip() or _BUILT_IN.fullmatch(text.strip()):
            continue
        if not key.is_default(text):
            raise InvalidConfig(
                f"{given}={text.strip()} needs {_MISSING[key.name]}, which Ottla does not support yet. "
                "Remove the setting to run without that feature."
            )


def check_misplaced(config: BrokerConfig) -> None:
    """Raise `InvalidConfig` if a misspelt static key would leave the broker more open than its operator intends."""
    lists = ("listeners", "listener.security.protocol.map", "controller.listener.names", "ottla.http.listeners")
    listeners = {
        part.partition(":")[0].strip().lower() for key in lists for part in (config.text(key) or "").split(",")
    }
    unknown = config.unknown()
    for given, text in config.static.items():
        name = _LISTENER_PREFIX.sub("", given)
        if text.strip().lower() in ("", "none"):
            continue
        if name in _RESTRICTIONS and name != given and given.split(".")[2] not in listeners:
            raise InvalidConfig(f"{given} would not be enforced: it must name one of the listeners, in lowercase.")
        if given in unknown:
            from difflib import get_close_matches

            for meant in get_close_matches(name, _RESTRICTIONS, n=1, cutoff=0.85):
                step = f"did you mean {meant}?" if meant != name else "remove its prefix."
                raise InvalidConfig(f"{given} is unknown and would not be enforced: {step}")
