"""The browser login at an OpenID Connect provider: the authorization code flow with PKCE (RFC 6749, RFC 7636).

The console only obtains the user's access token. The brokers validate it when the session logs in by OAUTHBEARER.
"""

from __future__ import annotations

import base64
import hashlib
import json
import ssl
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote_plus, urlencode, urlsplit

from ottla._common.urls import redacted
from ottla._http.client import request
from ottla._http.oauth import REFRESH_AFTER, TIMEOUT_S, request_token
from ottla._http.origin import is_loopback
from ottla.errors import ErrorCode, KafkaError

LIFETIME_DEFAULT_S: Final = 300.0
"""The assumed lifetime of a token whose response has no `expires_in`."""


def is_protected(url: str) -> bool:
    """Return whether secrets may be sent to a URL: it uses HTTPS, or HTTP on loopback."""
    with suppress(ValueError):
        parts = urlsplit(url)
        if parts.scheme == "https":
            return bool(parts.hostname)
        return parts.scheme == "http" and is_loopback(parts.hostname or "")
    return False


class Provider:
    """An identity provider at which the console is registered as a client. Its methods block and raise `KafkaError`."""

    def __init__(
        self, issuer: str, *, client_id: str, client_secret: str | None, scope: str, context: ssl.SSLContext | None
    ) -> None:
        self.name = urlsplit(issuer).hostname
        self._issuer, self._client_id, self._scope, self._context = issuer.rstrip("/"), client_id, scope, context
        self._auth = (quote_plus(client_id), quote_plus(client_secret)) if client_secret else None
        self._endpoints: dict[str, str] = {}

    def authorization_url(self, redirect_uri: str, *, state: str, verifier: str) -> str:
        """Return the address of the provider's login page."""
        challenge = base64.urlsafe_b64encode(hashlib.sha256(verifier.encode()).digest()).decode().rstrip("=")
        query = {
            "response_type": "code",
            "client_id": self._client_id,
            "redirect_uri": redirect_uri,
            "scope": self._scope,
            "state": state,
            "code_challenge": challenge,
            "code_challenge_method": "S256",
        }
        endpoint = self._endpoint("authorization_endpoint")
        return f"{endpoint}{'&' if '?' in endpoint else '?'}{urlencode(query)}"

    def redeem(self, code: str, *, redirect_uri: str, verifier: str) -> Tokens:
        """Exchange an authorization code for the user's tokens."""
        form = {"code": code, "redirect_uri": redirect_uri, "code_verifier": verifier}
        return Tokens(self, self.grant("authorization_code", form))

    def grant(self, grant_type: str, form: Mapping[str, str]) -> dict[str, Any]:
        """Return the token endpoint's response to a grant."""
        form = {"grant_type": grant_type, **form} | ({} if self._auth else {"client_id": self._client_id})
        return request_token(self._endpoint("token_endpoint"), form, auth=self._auth, context=self._context)

    def _endpoint(self, name: str) -> str:
        """Return an endpoint from the discovery document, which is read at the first login."""
        if not self._endpoints:
            url = f"{self._issuer}/.well-known/openid-configuration"
            try:
                response = request("GET", url, timeout_s=TIMEOUT_S, context=self._context)
                if not response.is_success:
                    raise ValueError(f"the status is {response.status_code}")
                document = response.json()
                endpoints = {key: str(document[key]) for key in ("authorization_endpoint", "token_endpoint")}
                if str(document["issuer"]).rstrip("/") != self._issuer:
                    raise ValueError(f"it names the issuer {document['issuer']!r}")
                if not all(map(is_protected, endpoints.values())):
                    raise ValueError("its endpoints do not use HTTPS")
            except (OSError, ValueError, KeyError, TypeError, RecursionError) as error:
                text = f"Cannot use {redacted(url)}: {error}. Check oidc.issuer."
                raise KafkaError(ErrorCode.NETWORK_EXCEPTION, text) from error
            self._endpoints = endpoints
        return self._endpoints[name]


class Tokens:
    """A user's tokens. Calling it returns the access token, which is refreshed shortly before it expires."""

    def __init__(self, provider: Provider, response: Mapping[str, Any]) -> None:
        self._provider, self._lock = provider, threading.Lock()
        self._refresh_token: str | None = None
        self._accept(response)

    def _accept(self, response: Mapping[str, Any]) -> None:
        self._access_token: str = response["access_token"]
        self._refresh_token = response.get("refresh_token") or self._refresh_token
        self._refresh_at_s = time.monotonic() + REFRESH_AFTER * (response["expires_in"] or LIFETIME_DEFAULT_S)

    def __call__(self) -> str:
        """Return the access token. Blocking. If the provider rejects the refresh, raise `KafkaError`."""
        with self._lock:
            if self._refresh_token is not None and time.monotonic() >= self._refresh_at_s:
                self._accept(self._provider.grant("refresh_token", {"refresh_token": self._refresh_token}))
            return self._access_token

    @property
    def subject(self) -> str:
        """The access token's claim `sub`, unverified. It labels the session, and grants nothing."""
        try:
            return str(json.loads(base64.urlsafe_b64decode(self._access_token.split(".")[1] + "=="))["sub"])
        except (ValueError, LookupError, TypeError):  # an opaque token
            return f"token {hashlib.sha256(self._access_token.encode()).hexdigest()[:8]}"
