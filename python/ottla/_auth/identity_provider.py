"""An OAuth provider's signing keys (JWKS), fetched at startup, periodically, and after a rejected token."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final
from urllib.parse import urlsplit

import trio

from ottla._auth.scram import AuthenticationFailed, AuthenticationUnavailable
from ottla._auth.tls import urlopen  # noqa: TID251
from ottla._auth.tokens import Bearer, TokenRules, check_token, read_keys
from ottla._common.backoff import backoff
from ottla._common.urls import redacted

_DISCOVERY: Final = "/.well-known/openid-configuration"
_TIMEOUT_S: Final = 10.0
_BYTES_MAX: Final = 1024 * 1024
_PAUSE_S: Final = 10.0
"""Minimum time between fetches that rejected tokens trigger."""
_IN_THREAD: Final = partial(trio.to_thread.run_sync, abandon_on_cancel=True)


class IdentityProvider:
    """Validates tokens with the current keys of one provider.

    Args:
        rules: The required claims.
        url: The JWKS URL. Without it, the URL is discovered from `rules.issuer` (OpenID Connect Discovery).
        on_error: Called when a fetch fails. The previous keys stay in use.
        refresh_s: The time between fetches.
        retry_s: The initial delay after a failed fetch.
        retry_max_s: The maximum delay after a failed fetch.
        in_thread: Runs a blocking function.
    """

    def __init__(
        self,
        rules: TokenRules,
        url: str | None,
        *,
        on_error: Callable[[Exception], None],
        refresh_s: float = 3600,
        retry_s: float = 0.1,
        retry_max_s: float = 10,
        in_thread: Callable[[Callable[[], Any]], Awaitable[Any]] = _IN_THREAD,
    ) -> None:
        self._rules, self._url, self._on_error, self._in_thread = rules, url, on_error, in_thread
        self._refresh_s, self._retry_s, self._retry_max_s = refresh_s, retry_s, retry_max_s
        self._keys: Any = None
        self.has_tried = trio.Event()
        """Set when the first attempt to fetch the keys has ended."""
        self._is_wanted = trio.Event()

    def check(self, token: str, *, now_s: int) -> Bearer:
        """Validate a bearer token, or raise `AuthenticationFailed`. Without keys, raise `AuthenticationUnavailable`."""
        if self._keys is None:
            raise AuthenticationUnavailable("the identity provider's keys are not known yet")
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
                data = await self._in_thread(self._fetch)
                self._keys = read_keys(data)
                wait_s, delays_s = self._refresh_s, backoff(self._retry_s, self._retry_max_s)
            except Exception as error:  # a bad response from the provider must never crash the server
                self._on_error(error)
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
        raise ValueError(f"the JWKS URL {redacted(url)} must use https, http or file")
    with urlopen(url, timeout=_TIMEOUT_S) as response:
        return json.loads(response.read(_BYTES_MAX))
