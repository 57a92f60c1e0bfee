"""OAUTHBEARER (RFC 7628): a client shows a token that an identity provider has signed.

What is wrong with a token is said in the log alone. Source of the exchange: Kafka's `OAuthBearerSaslServer`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from ottla._auth.scram import AuthenticationFailed
from ottla._common.frozen import frozen

OAUTHBEARER: Final = "OAUTHBEARER"
_FIRST: Final = re.compile(rb"n,(?:a=(?P<authzid>[^,]*))?,\x01(?P<pairs>(?:[A-Za-z]+=[^\x01]*\x01)+)\x01")
_BEARER: Final = re.compile(rb"[Bb]earer +([A-Za-z0-9\-._~+/]+=*)")
_REFUSAL: Final = json.dumps({"status": "invalid_token"}).encode()
_ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
"""Signatures by a key that only the provider has; never `none`, nor one that the broker itself could make."""
_HEADER_BYTES_MAX: Final = 16 << 10


@frozen
class TokenRules:
    """What a token must say (Kafka: `sasl.oauthbearer.expected.*` and its neighbours)."""

    audiences: tuple[str, ...] = ()
    issuer: str | None = None
    subject_claim: str = "sub"
    clock_skew_s: int = 30
    any_audience: bool = False
    """Without `audiences`: whether a token may name one. Such a token may have been meant for another service."""
    scope_claim: str = "scope"
    scopes: tuple[str, ...] = ()
    """A token must have all of these."""


@frozen
class Bearer:
    """Whom a token is for, and until when, in Unix ms."""

    name: str
    expires_wall_ms: int


def read_keys(data: Mapping[str, Any]) -> Any:
    """The keys of an identity provider, out of its JWKS, without unusable ones (RFC 7517, 5). Raises: ValueError."""
    from joserfc.errors import JoseError
    from joserfc.jwk import KeySet

    keys = []
    for key in data.get("keys", ()):
        with suppress(JoseError, KeyError, TypeError, ValueError):
            keys += KeySet.import_key_set({"keys": [key]}).keys
    if not keys:
        raise ValueError("the answer holds no usable key")
    return KeySet(keys)


def check_token(token: str, keys: Any, rules: TokenRules, *, now_s: int) -> Bearer:
    """Raises: AuthenticationFailed."""
    from joserfc import jws, jwt

    # Providers add header fields of their own, which RFC 7515 says to ignore, and whole certificate chains.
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
            raise AuthenticationFailed(f"the token's {rules.subject_claim} is no name")
        if claims.get("aud") and not rules.audiences and not rules.any_audience:
            raise AuthenticationFailed("the token names an audience, and sasl.oauthbearer.expected.audience is not set")
        scopes = claims.get(rules.scope_claim) or ()
        if missing := set(rules.scopes).difference(scopes.split() if isinstance(scopes, str) else scopes):
            raise AuthenticationFailed(f"the token of {name!r} lacks the scope {', '.join(sorted(missing))}")
        return Bearer(name=name, expires_wall_ms=int(claims["exp"]) * 1000)
    except Exception as error:  # a token is foreign input: whatever the library raises, the login fails
        raise AuthenticationFailed(f"the token is refused: {error}") from None


class OauthServer:
    """The server's side of one exchange."""

    def __init__(self, check: Callable[[str], Bearer]) -> None:
        """Args: check: Says whose a token is. Raises: AuthenticationFailed."""
        self._check = check
        self.failure: AuthenticationFailed | None = None
        """Why the token was refused. The exchange goes on for one more message, which not every client sends."""
        self.name = ""
        """Whom the client is, once `is_complete`."""
        self.expires_wall_ms = 0
        self.is_complete = False

    def respond(self, message: bytes) -> bytes:
        """Take the client's message. Raises: AuthenticationFailed: once the client has heard of it."""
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
                raise AuthenticationFailed(f"{token.name!r} asks to act as somebody else")
        except AuthenticationFailed as failure:
            self.failure = failure
            return _REFUSAL
        self.name, self.expires_wall_ms, self.is_complete = token.name, token.expires_wall_ms, True
        return b""
