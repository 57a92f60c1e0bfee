"""Delegation tokens (KIP-48): a token's id is its user name, and its HMAC, in base64, its password."""

from __future__ import annotations

import base64
import hmac

from ottla._auth.scram import ITERATIONS_MIN, ScramCredential, credential_of, salted_password


def hmac_of(token_id: str, secret: str) -> bytes:
    """What a client gets for a token, and proves that it has. `secret`: delegation.token.secret.key."""
    return hmac.digest(secret.encode(), token_id.encode(), "sha512")


def password_of(token_hmac: bytes) -> str:
    """The HMAC as clients use it with SCRAM."""
    return base64.b64encode(token_hmac).decode()


def token_credential(mechanism: str, token_id: str, password: str, secret: str) -> ScramCredential:
    """What SCRAM checks a token with: all brokers make the same of it. SLOW: some milliseconds."""
    salt = hmac.digest(secret.encode(), b"salt of " + token_id.encode(), "sha256")
    salted = salted_password(mechanism, password, salt, ITERATIONS_MIN)
    return credential_of(mechanism, salted, salt=salt, iterations=ITERATIONS_MIN)
