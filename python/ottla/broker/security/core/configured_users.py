"""The users that a node's configuration defines. No credential in the metadata may replace or impersonate one."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Final

from msgspec import Struct

from ottla._auth.jaas import SASL_MECHANISMS, SCRAM_USER_OPTION, InvalidLogin
from ottla._auth.principals import user
from ottla._auth.scram import (
    ITERATIONS_MAX,
    ITERATIONS_MIN,
    MECHANISMS,
    NAMES,
    ScramCredential,
    credential_of,
    salted_password,
)
from ottla._protocol.messages.alter_user_scram_credentials import AlterUserScramCredentialsRequest
from ottla.broker.config import BrokerConfig
from ottla.broker.config.endpoints import parse_endpoints
from ottla.broker.config.protection import super_users
from ottla.broker.security.core.plain import PLAIN, users_of
from ottla.broker.security.listener_security import ListenerSecurity, controller_listener_names, protocol_map

_WITHOUT_PASSWORD: Final = re.compile(r"User:(ANONYMOUS|(?:CN|OU?|DC|UID|C|L|ST)=.*)")
"""The principals of a plaintext listener and of certificates."""


class ConfiguredUser(Struct, frozen=True, kw_only=True):
    """A reserved name.

    Attributes:
        setting: The setting that defines it.
        passwords: Its configured passwords. Empty if it logs in without one.
        is_node: Whether nodes may log in under this name.
    """

    setting: str
    passwords: tuple[str, ...] = ()
    is_node: bool = False

    def has(self, mechanism: str, credential: ScramCredential) -> bool:
        """Return whether a credential is that of a configured password. Kafka needs such a copy in the metadata."""
        salt, iterations = credential.salt, credential.iterations
        return any(credential == password_credential(mechanism, one, salt, iterations) for one in self.passwords)


@lru_cache(maxsize=1024)
def password_credential(mechanism: str, password: str, salt: bytes, iterations: int) -> ScramCredential:
    """Derive a password's credential. Cached, because it takes several milliseconds."""
    salted = salted_password(mechanism, password, salt, iterations)
    return credential_of(mechanism, salted, salt=salt, iterations=iterations)


def listener_users(security: ListenerSecurity, config: BrokerConfig, mechanism: str) -> dict[str, ConfiguredUser]:
    """Return the reserved names in the JAAS entry of a listener's mechanism, or raise `InvalidLogin`.

    An ordinary PLAIN user is not reserved, so that it can move to SCRAM.
    """
    if (login := security.login(config, mechanism)) is None:
        return {}
    options, setting = login.options, f"the sasl.jaas.config of listener {security.name}"
    passwords = users_of(options, SCRAM_USER_OPTION) if mechanism in MECHANISMS else {}
    if mechanism == PLAIN:
        passwords = {name: text for name, text in users_of(options).items() if user(name) in super_users(config.static)}
    found = {name: ConfiguredUser(setting=setting, passwords=(text,)) for name, text in passwords.items() if text}
    key = security.node_mechanism_key(config)
    own = options.get("username") or re.split("[/@]", options.get("principal", ""))[0] or options.get("clientId")
    if own and key and config.text(key) == mechanism:
        both = dict.fromkeys(filter(None, (options.get("password"), passwords.get(own))))
        found[own] = ConfiguredUser(setting=setting, passwords=tuple(both), is_node=True)
    return found


def configured_users(config: BrokerConfig) -> dict[str, ConfiguredUser]:
    """Return the reserved names of all listeners."""
    matches = filter(None, map(_WITHOUT_PASSWORD.fullmatch, super_users(config.static)))
    found = {match[1]: ConfiguredUser(setting="super.users", is_node=True) for match in matches}
    protocols = protocol_map(config.with_dynamic())
    names = [*(one.name for one in parse_endpoints(config.text("listeners") or "")), *controller_listener_names(config)]
    for listener in dict.fromkeys(names):
        security = ListenerSecurity(name=listener, protocol=protocols.get(listener, ""))
        for mechanism in SASL_MECHANISMS if security.has_sasl else ():
            with suppress(InvalidLogin):  # the listener has not enabled this mechanism, or it would not have started
                for name, new in listener_users(security, config, mechanism).items():
                    old = found.get(name, new)
                    passwords = tuple(dict.fromkeys(old.passwords + new.passwords))
                    is_node = old.is_node or new.is_node
                    found[name] = ConfiguredUser(setting=old.setting, passwords=passwords, is_node=is_node)
    return found


def impersonates_node(users: Mapping[str, ConfiguredUser], *, owner: str, requester: str) -> bool:
    """Return whether a delegation token would let another principal act as a node."""
    return owner != requester and any(found.is_node and user(name) == owner for name, found in users.items())


def rejected_upsertions(request: AlterUserScramCredentialsRequest, config: BrokerConfig) -> dict[str, str]:
    """Return an error message for each configured user to whom the request would give another password.

    Entries that the controller rejects as malformed or repeated are skipped, which bounds the work.
    """
    users, counts, found = configured_users(config), Counter(new.name for new in request.upsertions), {}
    for new in request.upsertions:
        mechanism, reserved = NAMES.get(new.mechanism), users.get(new.name)
        if reserved and mechanism and counts[new.name] == 1 and ITERATIONS_MIN <= new.iterations <= ITERATIONS_MAX:
            credential = credential_of(mechanism, new.salted_password, salt=new.salt, iterations=new.iterations)
            if not reserved.has(mechanism, credential):
                step = ", or change its password there and restart the nodes" * bool(reserved.passwords)
                found[new.name] = (
                    f"The user {new.name} is reserved, because {reserved.setting} defines it: use another name{step}."
                )
    return found
