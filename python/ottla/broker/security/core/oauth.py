"""Server side of SASL/OAUTHBEARER (RFC 7628): the client presents a token signed by an identity provider.

The reason for rejecting a token goes only to the log. The exchange follows Kafka's `OAuthBearerSaslServer`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct

from ottla._auth.scram import AuthenticationFailed

OAUTHBEARER: Final = "OAUTHBEARER"
_FIRST: Final = re.compile(rb"n,(?:a=(?P<authzid>[^,]*))?,\x01(?P<pairs>(?:[A-Za-z]+=[^\x01]*\x01)+)\x01")
_BEARER: Final = re.compile(rb"[Bb]earer +([A-Za-z0-9\-._~+/]+=*)")
_INVALID_TOKEN: Final = json.dumps({"status": "invalid_token"}).encode()
_ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
"""Asymmetric algorithms only: never `none`, and no signature that the broker could create itself."""
_HEADER_BYTES_MAX: Final = 16 << 10


class TokenRules(Struct, frozen=True, kw_only=True):
    """The required claims of a token (Kafka's `sasl.oauthbearer.expected.*` and related settings)."""

    audiences: tuple[str, ...] = ()
    issuer: str | None = None
    subject_claim: str = "sub"
    clock_skew_s: int = 30
    any_audience: bool = False
    """Whether to accept any audience if `audiences` is empty, even though the token may be for another service."""
    scope_claim: str = "scope"
    scopes: tuple[str, ...] = ()
    """The required scopes. A token must have all of them."""


class Bearer(Struct, frozen=True, kw_only=True):
    """The subject of a token, and its expiry time in Unix ms."""

    name: str
    expires_wall_ms: int


def read_keys(data: Mapping[str, Any]) -> Any:
    """Parse an identity provider's JWKS, skipping unusable keys (RFC 7517, section 5).

    Raises:
        ValueError: There is no usable key.
    """
    from joserfc.errors import JoseError
    from joserfc.jwk import KeySet

    keys = []
    for key in data.get("keys", ()):
        with suppress(JoseError, KeyError, TypeError, ValueError):
            keys += KeySet.import_key_set({"keys": [key]}).keys
    if not keys:
        raise ValueError("the response contains no usable key")
    return KeySet(keys)


def check_token(token: str, keys: Any, rules: TokenRules, *, now_s: int) -> Bearer:
    """Verify a token's signature and claims, or raise `AuthenticationFailed`."""
    from joserfc import jws, jwt

    # Providers add custom header fields, which RFC 7515 says to ignore, and whole certificate chains.
    registry = jws.JWSRegistry(algorithms=list(_ALGORITHMS), strict_check_header=False)
    registry.max_header_length = _HEADER_BYTES_MAX
    wanted: dict[str, Any] = {"exp": {"essential": True}, rules.subject_claim: {"essential": True}}
    if rules.issuer:
        wanted["iss"] = {"essential": True, "value": rules.issuer}
    if rules.audiences:
        wanted["aud"] = {"essential": True, "values": list(rules.audiences)}
    try:
        claims = jwt.decode(token, keys, registry=registry).claims
        jwt.JWTClaimsRegistry(now=now_s, leeway=rules.clock_skew_s, **wanted).validate(claims)
        name = claims[rules.subject_claim]
        if not isinstance(name, str) or not name:
            raise AuthenticationFailed(f"the token's {rules.subject_claim} claim is not a non-empty string")
        if claims.get("aud") and not rules.audiences and not rules.any_audience:
            raise AuthenticationFailed("the token names an audience, and sasl.oauthbearer.expected.audience is not set")
        scopes = claims.get(rules.scope_claim) or ()
        if missing := set(rules.scopes).difference(scopes.split() if isinstance(scopes, str) else scopes):
            raise AuthenticationFailed(f"the token of {name!r} lacks the scope {', '.join(sorted(missing))}")
        return Bearer(name=name, expires_wall_ms=int(claims["exp"]) * 1000)
    except Exception as error:  # a token is untrusted input: any exception fails the login
        raise AuthenticationFailed(f"the token is rejected: {error}") from None


class OauthServer:
    """The server side of one exchange."""

    def __init__(self, check: Callable[[str], Bearer]) -> None:
        """Create a server. `check` validates a token and returns its subject, or raises `AuthenticationFailed`."""
        self._check = check
        self.failure: AuthenticationFailed | None = None
        """Why the token was rejected. The exchange has one more client message, which some clients do not send."""
        self.name = ""
        """The authenticated user, once `is_complete` is set."""
        self.expires_wall_ms = 0
        self.is_complete = False

    def respond(self, message: bytes) -> bytes:
        """Process a client message and return the server's.

        Raises:
            AuthenticationFailed: The message is malformed, or the client has acknowledged its token's rejection.
        """
        if self.failure is not None:
            raise self.failure
        found = _FIRST.fullmatch(message)
        if found is None:
            raise AuthenticationFailed("the OAUTHBEARER message is malformed")
        pairs = dict(pair.split(b"=", 1) for pair in found["pairs"].rstrip(b"\x01").split(b"\x01"))
        bearer = _BEARER.fullmatch(pairs.get(b"auth", b""))
        if bearer is None:
            raise AuthenticationFailed("the OAUTHBEARER message has no token")
        try:
            token = self._check(bearer[1].decode())
            if found["authzid"] and found["authzid"] != token.name.encode():
                raise AuthenticationFailed(f"{token.name!r} requested a different authorization id")
        except AuthenticationFailed as failure:
            self.failure = failure
            return _INVALID_TOKEN
        self.name, self.expires_wall_ms, self.is_complete = token.name, token.expires_wall_ms, True
        return b""
