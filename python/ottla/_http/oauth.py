"""Access tokens for OAUTHBEARER: the token request, and the client credentials grant (RFC 6749, section 4.4)."""

from __future__ import annotations

import math
import ssl
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import quote_plus

from ottla._common.urls import redacted
from ottla._http.client import request
from ottla.errors import ErrorCode, KafkaError

TIMEOUT_S: Final = 10.0
REFRESH_AFTER: Final = 0.8
"""The fraction of a token's lifetime after which a new token is fetched."""
REPLACEMENT_PAUSE_S: Final = 10.0
"""The time after the replacement of a rejected token during which another rejection is final."""


@dataclass(slots=True)
class _Token:
    text: str = field(default="", repr=False)
    refresh_at_s: float = -math.inf
    keep_until_s: float = -math.inf
    is_discarded: bool = False


class ClientCredentials:
    """A blocking callable that returns a valid token.

    Raises:
        ValueError: `url` is not an HTTP or HTTPS URL.
    """

    def __init__(self, url: str, client_id: str, client_secret: str, *, scope: str | None = None) -> None:
        if not url.startswith(("https://", "http://")):
            problem = "it must be a URL that begins with https:// or http://"
            raise ValueError(f"sasl_token_endpoint_url={redacted(url)!r}: {problem}")
        self._url, self._auth = url, (quote_plus(client_id), quote_plus(client_secret))
        self._form = {"grant_type": "client_credentials"} | ({"scope": scope} if scope else {})
        self._lock = threading.Lock()
        self._token = _Token()

    def __call__(self) -> str:
        """Return the cached token, or fetch a new one.

        Raises:
            KafkaError: The token endpoint is unreachable or returned no token.
        """
        with self._lock:
            old = self._token
            if old.is_discarded or time.monotonic() >= old.refresh_at_s:
                response = request_token(self._url, self._form, auth=self._auth)
                now_s = time.monotonic()
                self._token = _Token(
                    text=response["access_token"],
                    refresh_at_s=now_s + REFRESH_AFTER * response["expires_in"],
                    keep_until_s=now_s + REPLACEMENT_PAUSE_S if old.is_discarded else old.keep_until_s,
                )
            return self._token.text

    def discard(self, rejected: str) -> bool:
        """Drop a token that a server has rejected, and return whether a retry gets another one. Does not block.

        A token can become invalid before it expires, for example when the provider replaces its signing key.
        """
        token = self._token  # without the lock, which is held during a fetch
        if token.text == rejected and time.monotonic() >= token.keep_until_s:
            token.is_discarded = True
        return token.is_discarded or token.text != rejected


def request_token(
    url: str, form: Mapping[str, str], *, auth: tuple[str, str] | None, context: ssl.SSLContext | None = None
) -> dict[str, Any]:
    """Send a grant to a token endpoint. Blocking.

    Returns:
        The response's fields. `access_token` is a string, and `expires_in` a number of seconds, or 0 if it is missing.

    Raises:
        KafkaError: The endpoint is unreachable (retriable), or returned no token.
    """
    headers, shown = {"Accept": "application/json"}, redacted(url)
    try:
        response = request("POST", url, timeout_s=TIMEOUT_S, context=context, data=form, auth=auth, headers=headers)
    except OSError as error:
        raise KafkaError(ErrorCode.NETWORK_EXCEPTION, f"cannot request a token from {shown}: {error}") from None
    if not response.is_success:
        text = f"{shown} returned no token: {response.status_code} {response.reason_phrase} {response.text[:500]}"
        is_retriable = response.status_code >= 500 or response.status_code in (408, 429)
        code = ErrorCode.NETWORK_EXCEPTION if is_retriable else ErrorCode.SASL_AUTHENTICATION_FAILED
        raise KafkaError(code, text.strip())
    try:
        body = response.json()
        return {**body, "access_token": str(body["access_token"]), "expires_in": float(body.get("expires_in", 0))}
    except (ValueError, KeyError, TypeError, RecursionError) as error:
        raise KafkaError(ErrorCode.SASL_AUTHENTICATION_FAILED, f"the response of {shown} has no token") from error
