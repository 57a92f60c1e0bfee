"""OAUTHBEARER tokens from an OAuth 2 server, using the client credentials grant (RFC 6749, section 4.4)."""

from __future__ import annotations

import base64
import json
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
from typing import Final

from ottla._auth.tls import urlopen
from ottla.errors import ErrorCode, KafkaError

TIMEOUT_S: Final = 10.0
REFRESH_FRACTION: Final = 0.8
"""The fraction of a token's lifetime after which a new one is fetched."""


class ClientCredentials:
    """A callable that returns a valid token, fetching one when needed. Blocking."""

    def __init__(self, url: str, client_id: str, client_secret: str, *, scope: str | None = None) -> None:
        """Create a token provider, or raise `ValueError` if `url` is not an HTTP(S) URL."""
        if not url.startswith(("https://", "http://")):
            raise ValueError(f"sasl_token_endpoint_url={url!r}: it must be a URL, https://...")
        self._url = url
        form = {"grant_type": "client_credentials"} | ({"scope": scope} if scope else {})
        pair = f"{urllib.parse.quote_plus(client_id)}:{urllib.parse.quote_plus(client_secret)}"
        self._request = urllib.request.Request(
            url,
            data=urllib.parse.urlencode(form).encode(),
            headers={
                "Authorization": f"Basic {base64.b64encode(pair.encode()).decode()}",
                "Accept": "application/json",
            },
        )
        self._lock = threading.Lock()
        self._token, self._good_until_s = "", 0.0

    def __call__(self) -> str:
        """Return a valid token, or raise `KafkaError` with the server's error."""
        with self._lock:
            if time.monotonic() >= self._good_until_s:
                self._token, lifetime_s = self._fetch()
                self._good_until_s = time.monotonic() + REFRESH_FRACTION * lifetime_s
            return self._token

    def _fetch(self) -> tuple[str, float]:
        try:
            with urlopen(self._request, timeout=TIMEOUT_S) as response:
                payload = json.load(response)
            return str(payload["access_token"]), float(payload.get("expires_in", 0))
        except urllib.error.HTTPError as error:
            with error:
                body = error.read(500).decode(errors="replace")
            text = f"{self._url} returned no token: {error.code} {error.reason} {body}"
            is_transient = error.code >= 500 or error.code in (408, 429)
            code = ErrorCode.NETWORK_EXCEPTION if is_transient else ErrorCode.SASL_AUTHENTICATION_FAILED
            raise KafkaError(code, text.strip()) from None
        except OSError as error:
            text = f"Cannot request a token from {self._url}: {getattr(error, 'reason', error)}"
            raise KafkaError(ErrorCode.NETWORK_EXCEPTION, text) from None
        except (ValueError, KeyError, TypeError) as error:
            text = f"{self._url} returned a response without a token"
            raise KafkaError(ErrorCode.SASL_AUTHENTICATION_FAILED, text) from error
