"""Key stores, the names in certificates, the claims of tokens, and comparisons of secrets."""

from __future__ import annotations

import contextlib
import hmac
from typing import Any

import pytest
import trustme
from cryptography.hazmat.primitives import serialization
from joserfc import jws, jwt
from joserfc.jwk import ECKey, OctKey

from ottla._auth import sasl
from ottla._auth.key_store import InvalidKeyStore, read_store
from ottla._auth.scram import AuthenticationFailed, ScramCredential, ScramServer, unknown_credential
from ottla._auth.tokens import TokenRules, check_token, read_keys
from ottla.broker.security.core.plain import PlainServer
from tests.kit.certificates import pem

REAL = ScramCredential(salt=b"1x2y3z4a5b6c7d8e9f0g1h2i3j", stored_key=b"k" * 32, server_key=b"s" * 32, iterations=8192)


def test_pem_is_read_from_one_line_of_a_properties_file_and_with_a_password() -> None:
    text = pem(trustme.CA().issue_cert("localhost")).encode()
    store = read_store(text)
    assert read_store(text.replace(b"\n", b" ")) == read_store(text.replace(b"\n", b"")) == store
    encrypted = serialization.load_der_private_key(store.key, None).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"right")
    )
    assert read_store(encrypted, key_password="right").key == store.key
    with pytest.raises(InvalidKeyStore, match="password"):
        read_store(encrypted, key_password="wrong")


@pytest.mark.parametrize(
    ("claims", "rules", "error"),
    [
        ({"aud": "web"}, {}, "expected.audience is not set"),
        ({"aud": "web"}, {"any_audience": True}, None),
        ({"scope": "read write"}, {"scopes": ("write",)}, None),
        ({"scp": ["write"]}, {"scopes": ("write",), "scope_claim": "scp"}, None),
        ({"scope": "overwrite"}, {"scopes": ("write",)}, "lacks the scope write"),
        ({}, {"scopes": ("write",)}, "lacks the scope write"),
        ({"scope": 7}, {}, "rejected"),
    ],
)
def test_audience_and_scope_of_a_token(claims: dict[str, Any], rules: dict[str, Any], error: str | None) -> None:
    key = ECKey.generate_key("P-256")
    token = jwt.encode({"alg": "ES256"}, {"sub": "ann", "exp": 100} | claims, key)
    with pytest.raises(AuthenticationFailed, match=error) if error else contextlib.nullcontext():
        assert check_token(token, key, TokenRules(**rules), now_s=50).name == "ann"


def test_a_provider_may_have_header_fields_and_keys_that_the_broker_does_not_know() -> None:
    key, shared = ECKey.generate_key("P-256", {"kid": "a"}), OctKey.generate_key(256, {"kid": "b"})
    strange = {"kty": "EC", "kid": "c", "crv": "BP-256", "x": "AA", "y": "AA"}
    keys = read_keys({"keys": [strange, key.as_dict(private=False), shared.as_dict()]})
    header, claims = {"alg": "ES256", "kid": "a", "pi.atm": "1", "x5c": ["A" * 2000]}, {"sub": "ann", "exp": 100}
    token = jwt.encode(header, claims, key, registry=jws.JWSRegistry(strict_check_header=False))
    assert check_token(token, keys, TokenRules(), now_s=50).name == "ann"
    with pytest.raises(AuthenticationFailed, match="HS256"):
        check_token(jwt.encode({"alg": "HS256", "kid": "b"}, claims, shared), keys, TokenRules(), now_s=50)
    with pytest.raises(ValueError, match="no usable key"):
        read_keys({"keys": [strange]})


def test_an_unknown_scram_user_looks_like_a_real_one() -> None:
    first, again, other = (unknown_credential("SCRAM-SHA-256", name, like=REAL) for name in "aab")
    assert first == again != other
    assert (first.iterations, len(first.salt), first.salt.isalnum()) == (REAL.iterations, len(REAL.salt), True)


@pytest.mark.parametrize("name", ["known", "unknown"])
def test_secrets_are_compared_in_constant_time_at_one_length(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    lengths = []
    monkeypatch.setattr(hmac, "compare_digest", lambda a, b: lengths.append((len(a), len(b))))
    with pytest.raises(AuthenticationFailed):
        PlainServer({"known": "a long password"}).respond(f"\0{name}\0guess".encode())
    credential = REAL if name == "known" else unknown_credential("SCRAM-SHA-256", name, like=REAL)
    server = ScramServer("SCRAM-SHA-256", lambda *_: credential, nonce="server")
    client = sasl.scram("SCRAM-SHA-256", name, "guess", nonce="client")
    proof = client.send(server.respond(next(client)))
    with pytest.raises(AuthenticationFailed):
        server.respond(proof)
    assert lengths == [(32, 32)] * 2
