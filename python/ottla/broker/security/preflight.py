"""Validation of a broker's changed security settings on that broker, before the controller commits them.

Only the broker has the files that the settings name. Kafka's clients therefore send such changes to that broker.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from ottla.broker.config import BrokerConfig, InvalidConfig
from ottla.broker.security.core.oauth import OAUTHBEARER
from ottla.broker.security.listener_security import ListenerSecurity, protocol_map


def check_listeners(before: BrokerConfig, dynamic: Mapping[str, str], listeners: Iterable[str]) -> None:
    """Raise `InvalidConfig` unless the listeners work with `dynamic` as the broker's dynamic settings. Blocking."""
    after = before.with_dynamic(default=before.dynamic_default, broker=dynamic)
    protocols = protocol_map(before.with_dynamic())
    for name in listeners:
        security = ListenerSecurity(name=name, protocol=protocols[name])
        security.check(after)
        if security.has_sasl and OAUTHBEARER in set(security.mechanisms(after)) - set(security.mechanisms(before)):
            raise InvalidConfig(f"Enabling {OAUTHBEARER} on listener {name} needs a restart.")
        if security.has_tls:
            from ottla.broker.security.tls import ListenerTls

            ListenerTls(security, after)
