"""Access tokens for OAUTHBEARER, obtained with the client credentials grant (RFC 6749, section 4.4)."""

from __future__ import annotations

import threading
import time
from typing import Final
from urllib.parse import quote_plus

from ottla._http.client import request
from ottla.errors import ErrorCode, KafkaError

TIMEOUT_S: Final = 10.0
REFRESH_AFTER: Final = 0.8
"""The fraction of a token's lifetime after which a new token is fetched."""


class ClientCredentials:
    """A blocking callable that returns a valid token.

    Raises:
        ValueError: `url` is not an HTTP or HTTPS URL.
    """

    def __init__(self, url: str, client_id: str, client_secret: str, *, scope: str | None = None) -> None:
        if not url.startswith(("https://", "http://")):
            raise ValueError(f"sasl_token_endpoint_url={url!r}: it must be a URL that begins with https:// or http://")
        self._url, self._auth = url, (quote_plus(client_id), quote_plus(client_secret))
        self._form = {"grant_type": "client_credentials"} | ({"scope": scope} if scope else {})
        self._lock = threading.Lock()
        self._token, self._refresh_at_s = "", 0.0

    def __call__(self) -> str:
        """Return the cached token, or fetch a new one.

        Raises:
            KafkaError: The token endpoint is unreachable or returned no token.
        """
        with self._lock:
            if time.monotonic() >= self._refresh_at_s:
                self._token, lifetime_s = self._fetch()
                self._refresh_at_s = time.monotonic() + REFRESH_AFTER * lifetime_s
            return self._token

    def _fetch(self) -> tuple[str, float]:
        url, headers = self._url, {"Accept": "application/json"}
        try:
            response = request("POST", url, timeout_s=TIMEOUT_S, data=self._form, auth=self._auth, headers=headers)
        except OSError as error:
            raise KafkaError(ErrorCode.NETWORK_EXCEPTION, f"cannot request a token from {url}: {error}") from None
        if not response.is_success:
            text = f"{url} returned no token: {response.status_code} {response.reason_phrase} {response.text[:500]}"
            is_retriable = response.status_code >= 500 or response.status_code in (408, 429)
            code = ErrorCode.NETWORK_EXCEPTION if is_retriable else ErrorCode.SASL_AUTHENTICATION_FAILED
            raise KafkaError(code, text.strip())
        try:
            body = response.json()
            return str(body["access_token"]), float(body.get("expires_in", 0))
        except (ValueError, KeyError, TypeError) as error:
            raise KafkaError(ErrorCode.SASL_AUTHENTICATION_FAILED, f"the response of {url} has no token") from error
