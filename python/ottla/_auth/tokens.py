"""Validation of the bearer tokens (JWT) that an identity provider signs, for SASL/OAUTHBEARER and for HTTP."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct

from ottla._auth.scram import AuthenticationFailed

_ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
"""Asymmetric algorithms only: never `none`, and no signature that the server could create itself."""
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
    audience_setting: str = "sasl.oauthbearer.expected.audience"
    """The setting that holds `audiences`, for the error message."""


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
            raise AuthenticationFailed(f"the token names an audience, and {rules.audience_setting} is not set")
        scopes = claims.get(rules.scope_claim) or ()
        if missing := set(rules.scopes).difference(scopes.split() if isinstance(scopes, str) else scopes):
            raise AuthenticationFailed(f"the token of {name!r} lacks the scope {', '.join(sorted(missing))}")
        return Bearer(name=name, expires_wall_ms=int(claims["exp"]) * 1000)
    except Exception as error:  # a token is untrusted input: any exception fails the login
        raise AuthenticationFailed(f"the token is rejected: {error}") from None
