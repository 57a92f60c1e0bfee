"""An OAuth provider's signing keys (JWKS), fetched at startup, periodically, and after a rejected token."""

from __future__ import annotations

import json
from functools import partial
from typing import Any, Final
from urllib.parse import urlsplit

import trio

from ottla._auth.scram import AuthenticationFailed
from ottla._auth.tls import urlopen  # noqa: TID251
from ottla._common.backoff import backoff
from ottla.broker.config import BrokerConfig
from ottla.broker.observability.event_log import EventLog
from ottla.broker.security.core.oauth import Bearer, TokenRules, check_token, read_keys
from ottla.broker.security.listener_security import ListenerSecurity
from ottla.broker.threads import in_thread

log = EventLog("oauth")

KEYS_URL: Final = "sasl.oauthbearer.jwks.endpoint.url"
ISSUER: Final = "sasl.oauthbearer.expected.issuer"
_DISCOVERY: Final = "/.well-known/openid-configuration"
_TIMEOUT_S: Final = 10.0
_BYTES_MAX: Final = 1024 * 1024
_PAUSE_S: Final = 10.0
"""Minimum time between fetches that rejected tokens trigger."""


class IdentityProvider:
    """The identity provider of one listener."""

    def __init__(self, security: ListenerSecurity, config: BrokerConfig) -> None:
        def value(key: str) -> Any:
            return security.value(config, key, "OAUTHBEARER")

        self._name = security.name
        self._url: str | None = value(KEYS_URL)
        self._refresh_s = value("sasl.oauthbearer.jwks.endpoint.refresh.ms") / 1000
        self._retry_s = value("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms") / 1000
        self._retry_max_s = value("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms") / 1000
        self._rules = TokenRules(
            audiences=value("sasl.oauthbearer.expected.audience"),
            issuer=value(ISSUER),
            subject_claim=value("sasl.oauthbearer.sub.claim.name"),
            any_audience=value("sasl.oauthbearer.allow.unverified.audience"),
            scope_claim=value("sasl.oauthbearer.scope.claim.name"),
            scopes=value("ottla.sasl.oauthbearer.required.scopes"),
            clock_skew_s=value("sasl.oauthbearer.clock.skew.seconds"),
        )
        self._keys: Any = None
        self.has_tried = trio.Event()
        """Set when the first attempt to fetch the keys has ended."""
        self._is_wanted = trio.Event()

    def check(self, token: str, *, now_s: int) -> Bearer:
        """Validate a bearer token, or raise `AuthenticationFailed`."""
        if self._keys is None:
            raise AuthenticationFailed("the identity provider's keys are not known yet")
        try:
            return check_token(token, self._keys, self._rules, now_s=now_s)
        except AuthenticationFailed:
            self._is_wanted.set()  # refresh the keys: the token may be signed by a new one
            raise

    async def run(self) -> None:
        """Refresh the keys until cancelled."""
        delays_s = backoff(self._retry_s, self._retry_max_s)
        while True:
            self._is_wanted = trio.Event()
            try:
                data = await in_thread(partial(self._fetch))
                self._keys = read_keys(data)
                wait_s, delays_s = self._refresh_s, backoff(self._retry_s, self._retry_max_s)
            except Exception as error:  # a bad response from the provider must never crash the broker
                log.warning("keys_not_fetched", listener=self._name, reason=str(error))
                wait_s = next(delays_s)
            self.has_tried.set()
            with trio.move_on_after(wait_s):
                await trio.sleep(min(_PAUSE_S, wait_s))
                await self._is_wanted.wait()

    def _fetch(self) -> Any:
        """Download the JWKS. Blocking. May raise OSError or ValueError."""
        url = self._url
        if url is None:
            url = _get(f"{(self._rules.issuer or '').rstrip('/')}{_DISCOVERY}")["jwks_uri"]
        return _get(url)


def _get(url: str) -> Any:
    """Download a JSON document. Blocking. May raise OSError or ValueError."""
    if urlsplit(url).scheme not in ("https", "http", "file"):
        raise ValueError(f"the JWKS URL {url} must use https, http or file")
    with urlopen(url, timeout=_TIMEOUT_S) as response:
        return json.loads(response.read(_BYTES_MAX))
