"""The identity provider of a listener, from the `sasl.oauthbearer.*` settings."""

from __future__ import annotations

from typing import Any

from ottla._auth.identity_provider import IdentityProvider
from ottla._auth.tokens import TokenRules
from ottla.broker.config import BrokerConfig
from ottla.broker.observability.event_log import EventLog
from ottla.broker.security.listener_security import ListenerSecurity
from ottla.broker.threads import in_thread

log = EventLog("oauth")


def identity_provider(security: ListenerSecurity, config: BrokerConfig) -> IdentityProvider:
    def value(key: str) -> Any:
        return security.value(config, key, "OAUTHBEARER")

    rules = TokenRules(
        audiences=value("sasl.oauthbearer.expected.audience"),
        issuer=value("sasl.oauthbearer.expected.issuer"),
        subject_claim=value("sasl.oauthbearer.sub.claim.name"),
        any_audience=value("sasl.oauthbearer.allow.unverified.audience"),
        scope_claim=value("sasl.oauthbearer.scope.claim.name"),
        scopes=value("ottla.sasl.oauthbearer.required.scopes"),
        clock_skew_s=value("sasl.oauthbearer.clock.skew.seconds"),
    )
    return IdentityProvider(
        rules,
        value("sasl.oauthbearer.jwks.endpoint.url"),
        on_error=lambda error: log.warning("keys_not_fetched", listener=security.name, reason=str(error)),
        refresh_s=value("sasl.oauthbearer.jwks.endpoint.refresh.ms") / 1000,
        retry_s=value("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms") / 1000,
        retry_max_s=value("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms") / 1000,
        in_thread=in_thread,
    )
