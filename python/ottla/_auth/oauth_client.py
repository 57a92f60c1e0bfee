"""Tokens for OAUTHBEARER from an OAuth 2 server, for a client that has an id and a secret (RFC 6749, 4.4)."""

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
USED_SHARE: Final = 0.8
"""Of its lifetime; then a new one is fetched."""


class ClientCredentials:
    """Call it for a token that is valid. Blocks."""

    def __init__(self, url: str, client_id: str, client_secret: str, *, scope: str | None = None) -> None:
        """Raises: ValueError."""
        if not url.startswith(("https://", "http://")):
            raise ValueError(f"sasl_token_endpoint_url={url!r}: it is a URL, https://...")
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
        """Raises: KafkaError, with what the server said."""
        with self._lock:
            if time.monotonic() >= self._good_until_s:
                self._token, lifetime_s = self._fetch()
                self._good_until_s = time.monotonic() + USED_SHARE * lifetime_s
            return self._token

    def _fetch(self) -> tuple[str, float]:
        try:
            with urlopen(self._request, timeout=TIMEOUT_S) as response:
                answer = json.load(response)
            return str(answer["access_token"]), float(answer.get("expires_in", 0))
        except urllib.error.HTTPError as error:
            with error:
                said = error.read(500).decode(errors="replace")
            text = f"{self._url} gives no token: {error.code} {error.reason} {said}"
            may_pass = error.code >= 500 or error.code in (408, 429)
            code = ErrorCode.NETWORK_EXCEPTION if may_pass else ErrorCode.SASL_AUTHENTICATION_FAILED
            raise KafkaError(code, text.strip()) from None
        except OSError as error:
            text = f"{self._url} cannot be asked for a token: {getattr(error, 'reason', error)}"
            raise KafkaError(ErrorCode.NETWORK_EXCEPTION, text) from None
        except (ValueError, KeyError, TypeError) as error:
            text = f"{self._url} gives an answer without a token"
            raise KafkaError(ErrorCode.SASL_AUTHENTICATION_FAILED, text) from error
