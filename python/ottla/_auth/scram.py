"""SCRAM (RFC 5802, RFC 7677) as Kafka brokers implement it, with the delegation token extension (`tokenauth=true`).

The client sends its name and a nonce. The server responds with its own nonce, the salt and the iteration count. The
client then proves that it knows the password, and the server that it has the user's credential. An unknown name also
gets a response, always the same one, and fails only at the proof, so clients cannot find out which users exist.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import re
from collections.abc import Callable
from typing import Final

from msgspec import Struct

SCRAM_SHA_256: Final = "SCRAM-SHA-256"
SCRAM_SHA_512: Final = "SCRAM-SHA-512"
MECHANISMS: Final = {SCRAM_SHA_256: 1, SCRAM_SHA_512: 2}
"""The mechanisms' ids in the protocol and in the metadata (KIP-554)."""
NAMES: Final = {number: name for name, number in MECHANISMS.items()}
_HASHES: Final = {SCRAM_SHA_256: "sha256", SCRAM_SHA_512: "sha512"}

ITERATIONS_MIN: Final = 4096
ITERATIONS_MAX: Final = 16384
MESSAGE_BYTES_MAX: Final = 16 << 10

_VALUE: Final = r"[^,\0]+"
_SASLNAME: Final = r"(?:[^,=\0]|=2C|=3D)+"
_CLIENT_FIRST: Final = re.compile(
    rf"(?P<gs2>n,(?:a=(?P<authzid>{_SASLNAME}))?,)"
    rf"(?P<bare>(?:m={_VALUE},)?n=(?P<name>{_SASLNAME}),r=(?P<nonce>[\x21-\x2b\x2d-\x7e]+)(?P<more>(?:,[A-Za-z]+={_VALUE})*))"
)
_CLIENT_FINAL: Final = re.compile(
    rf"(?P<unproved>c=(?P<binding>[A-Za-z0-9+/]+=*),r=(?P<nonce>[\x21-\x2b\x2d-\x7e]+)(?:,[A-Za-z]+={_VALUE})*),"
    r"p=(?P<proof>[A-Za-z0-9+/]+=*)"
)


class AuthenticationFailed(Exception):
    """A peer failed to authenticate. The message is for the log and is not sent to the peer."""


class AuthenticationUnavailable(Exception):
    """The server cannot check credentials yet. The peer must get a retriable failure, and not a rejection."""


class ScramCredential(Struct, frozen=True, kw_only=True):
    """The stored form of a password, from which the password cannot be recovered."""

    salt: bytes
    stored_key: bytes
    server_key: bytes
    iterations: int
    alternative: ScramCredential | None = None
    """A second password with the same salt and iterations, which is accepted during a rotation."""


def salted_password(mechanism: str, password: str, salt: bytes, iterations: int) -> bytes:
    """Derive the salted password. Blocking: deliberately takes a few milliseconds."""
    return hashlib.pbkdf2_hmac(_HASHES[mechanism], password.encode(), salt, iterations)


def credential_of(mechanism: str, salted: bytes, *, salt: bytes, iterations: int) -> ScramCredential:
    """Derive the credential to store from a salted password."""
    client_key = hmac.digest(salted, b"Client Key", _HASHES[mechanism])
    return ScramCredential(
        salt=salt,
        stored_key=hashlib.new(_HASHES[mechanism], client_key).digest(),
        server_key=hmac.digest(salted, b"Server Key", _HASHES[mechanism]),
        iterations=iterations,
    )


def unknown_credential(mechanism: str, name: str, *, like: ScramCredential) -> ScramCredential:
    """Return a decoy credential for an unknown name. It looks real, never changes, and matches no password."""
    salt = hashlib.shake_256(b"unknown user" + like.server_key + name.encode()).digest(len(like.salt))
    if like.salt.isalnum():  # Java's tools generate salts of digits and lowercase letters
        salt = bytes(b"0123456789abcdefghijklmnopqrstuvwxyz"[byte % 36] for byte in salt)
    nothing = bytes(hashlib.new(_HASHES[mechanism]).digest_size)
    return ScramCredential(salt=salt, stored_key=nothing, server_key=nothing, iterations=like.iterations)


Lookup = Callable[[str, bool], ScramCredential]
"""Returns the credential for a name, given whether the name is a delegation token id."""


class ScramServer:
    """The server side of one exchange."""

    def __init__(self, mechanism: str, lookup: Lookup, *, nonce: str) -> None:
        """Create the server side of an exchange.

        Args:
            lookup: Returns the credential for a name, or `unknown_credential` if there is none.
            nonce: Random printable characters without commas.
        """
        self._mechanism = mechanism
        self._lookup = lookup
        self._nonce = nonce
        self._credential: ScramCredential | None = None
        self._expected = b""
        self.name = ""
        """The authenticated user or delegation token id, once `is_complete` is set."""
        self.is_token = False
        self.is_complete = False

    def respond(self, message: bytes) -> bytes:
        """Process a client message and return the response, or raise `AuthenticationFailed`."""
        if len(message) > MESSAGE_BYTES_MAX:
            raise AuthenticationFailed(f"a SCRAM message has {len(message)} bytes")
        try:
            text = message.decode()
        except UnicodeDecodeError:
            raise AuthenticationFailed("a SCRAM message is not valid UTF-8") from None
        return self._first(text) if self._credential is None else self._final(text, self._credential)

    def _first(self, text: str) -> bytes:
        found = _CLIENT_FIRST.fullmatch(text)
        if found is None:
            raise AuthenticationFailed("the first SCRAM message is malformed")
        self.name = _plain(found["name"])
        if found["authzid"] is not None and _plain(found["authzid"]) != self.name:
            raise AuthenticationFailed(f"{self.name!r} requested a different authorization id")
        extensions = dict(pair.split("=", 1) for pair in found["more"].split(",")[1:])
        self.is_token = extensions.get("tokenauth", "").lower() == "true"
        self._credential = self._lookup(self.name, self.is_token)
        self._nonce = found["nonce"] + self._nonce
        # librdkafka before 2.6.1 sends the client nonce twice in its final message, so accept both forms.
        self._nonces = (self._nonce, found["nonce"] + self._nonce)
        salt = base64.b64encode(self._credential.salt).decode()
        response = f"r={self._nonce},s={salt},i={self._credential.iterations}"
        self._gs2 = found["gs2"]
        self._expected = f"{found['bare']},{response},".encode()
        return response.encode()

    def _final(self, text: str, credential: ScramCredential) -> bytes:
        found = _CLIENT_FINAL.fullmatch(text)
        if found is None:
            raise AuthenticationFailed("the last SCRAM message is malformed")
        hash_name = _HASHES[self._mechanism]
        signed = self._expected + found["unproved"].encode()
        signature = hmac.digest(credential.stored_key, signed, hash_name)
        try:
            proof = base64.b64decode(found["proof"], validate=True)
            binding = base64.b64decode(found["binding"], validate=True)
        except binascii.Error:
            raise AuthenticationFailed("the last SCRAM message is malformed") from None
        client_key = bytes(a ^ b for a, b in zip(proof, signature, strict=False))
        stored_key = hashlib.new(hash_name, client_key).digest()
        is_right = hmac.compare_digest(stored_key, credential.stored_key) and len(proof) == len(signature)
        if not is_right and credential.alternative is not None:
            return self._final(text, credential.alternative)
        if not is_right or found["nonce"] not in self._nonces or binding != self._gs2.encode():
            raise AuthenticationFailed(f"the password of {self.name!r} is wrong, or there is no such user")
        self.is_complete = True
        return b"v=" + base64.b64encode(hmac.digest(credential.server_key, signed, hash_name))


def _plain(saslname: str) -> str:
    return saslname.replace("=2C", ",").replace("=3D", "=")
