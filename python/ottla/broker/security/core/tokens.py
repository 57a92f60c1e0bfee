"""Delegation tokens (KIP-48) as SCRAM credentials: the token id is the user name, its base64 HMAC the password."""

from __future__ import annotations

import base64
import hmac

from ottla._auth.scram import ITERATIONS_MIN, ScramCredential, credential_of, salted_password


def hmac_of(token_id: str, secret: str) -> bytes:
    """Return the HMAC that authenticates a token's holder. `secret` is delegation.token.secret.key."""
    return hmac.digest(secret.encode(), token_id.encode(), "sha512")


def password_of(token_hmac: bytes) -> str:
    """Return the HMAC in the form that clients use as their SCRAM password."""
    return base64.b64encode(token_hmac).decode()


def token_credential(mechanism: str, token_id: str, password: str, secret: str) -> ScramCredential:
    """Derive a token's SCRAM credential, which is the same on every broker. Blocking: takes a few milliseconds."""
    salt = hmac.digest(secret.encode(), b"salt of " + token_id.encode(), "sha256")
    salted = salted_password(mechanism, password, salt, ITERATIONS_MIN)
    return credential_of(mechanism, salted, salt=salt, iterations=ITERATIONS_MIN)
