"""SCRAM (RFC 5802, RFC 7677) as Kafka's brokers speak it, with its extension for delegation tokens (`tokenauth=true`).

The exchange: the client names itself and a nonce; the server answers with its own nonce, the salt and the number of
iterations; the client proves that it knows the password, and the server that it knows the user. A name that nobody has
gets an answer, too, always the same one, and fails only with the proof: so nobody learns who exists.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import re
from collections.abc import Callable
from typing import Final

from ottla._common.frozen import frozen

SCRAM_SHA_256: Final = "SCRAM-SHA-256"
SCRAM_SHA_512: Final = "SCRAM-SHA-512"
MECHANISMS: Final = {SCRAM_SHA_256: 1, SCRAM_SHA_512: 2}
"""Numbers as on the wire and in the metadata (KIP-554)."""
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
    """A peer did not prove who it is. The text is for the log; the peer is not told of it."""


@frozen
class ScramCredential:
    """What a password is checked with; the password does not follow from it."""

    salt: bytes
    stored_key: bytes
    server_key: bytes
    iterations: int


def salted_password(mechanism: str, password: str, salt: bytes, iterations: int) -> bytes:
    """SLOW: a few milliseconds, on purpose."""
    return hashlib.pbkdf2_hmac(_HASHES[mechanism], password.encode(), salt, iterations)


def credential_of(mechanism: str, salted: bytes, *, salt: bytes, iterations: int) -> ScramCredential:
    """What is kept of a salted password."""
    client_key = hmac.digest(salted, b"Client Key", _HASHES[mechanism])
    return ScramCredential(
        salt=salt,
        stored_key=hashlib.new(_HASHES[mechanism], client_key).digest(),
        server_key=hmac.digest(salted, b"Server Key", _HASHES[mechanism]),
        iterations=iterations,
    )


def unknown_credential(mechanism: str, name: str, *, like: ScramCredential) -> ScramCredential:
    """A credential for an unknown name. It looks like a real one, never changes, and matches no password."""
    salt = hashlib.shake_256(b"unknown user" + like.server_key + name.encode()).digest(len(like.salt))
    if like.salt.isalnum():  # Java's tools make salts of digits and small letters
        salt = bytes(b"0123456789abcdefghijklmnopqrstuvwxyz"[byte % 36] for byte in salt)
    nothing = bytes(hashlib.new(_HASHES[mechanism]).digest_size)
    return ScramCredential(salt=salt, stored_key=nothing, server_key=nothing, iterations=like.iterations)


Lookup = Callable[[str, bool], ScramCredential]
"""Given a name, and whether it is that of a delegation token."""


class ScramServer:
    """The server's side of one exchange."""

    def __init__(self, mechanism: str, lookup: Lookup, *, nonce: str) -> None:
        """
        Args:
            lookup: Finds the credential of a name, also where there is none (`unknown_credential`).
            nonce: Random, of printable characters without commas.
        """
        self._mechanism = mechanism
        self._lookup = lookup
        self._nonce = nonce
        self._credential: ScramCredential | None = None
        self._expected = b""
        self.name = ""
        """Whom the client is, once `is_complete`; or the id of its delegation token."""
        self.is_token = False
        self.is_complete = False

    def respond(self, message: bytes) -> bytes:
        """Take the client's next message and return the answer. Raises: AuthenticationFailed."""
        if len(message) > MESSAGE_BYTES_MAX:
            raise AuthenticationFailed(f"a SCRAM message has {len(message)} bytes")
        try:
            text = message.decode()
        except UnicodeDecodeError:
            raise AuthenticationFailed("a SCRAM message is no text") from None
        return self._first(text) if self._credential is None else self._final(text, self._credential)

    def _first(self, text: str) -> bytes:
        found = _CLIENT_FIRST.fullmatch(text)
        if found is None:
            raise AuthenticationFailed("the first SCRAM message is malformed")
        self.name = _plain(found["name"])
        if found["authzid"] is not None and _plain(found["authzid"]) != self.name:
            raise AuthenticationFailed(f"{self.name!r} asks to act as somebody else")
        extensions = dict(pair.split("=", 1) for pair in found["more"].split(",")[1:])
        self.is_token = extensions.get("tokenauth", "").lower() == "true"
        self._credential = self._lookup(self.name, self.is_token)
        self._nonce = found["nonce"] + self._nonce
        self._nonces = (self._nonce, found["nonce"] + self._nonce)  # librdkafka before 2.6.1 repeats its own part
        salt = base64.b64encode(self._credential.salt).decode()
        answer = f"r={self._nonce},s={salt},i={self._credential.iterations}"
        self._gs2 = found["gs2"]
        self._expected = f"{found['bare']},{answer},".encode()
        return answer.encode()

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
        if not is_right or found["nonce"] not in self._nonces or binding != self._gs2.encode():
            raise AuthenticationFailed(f"the password of {self.name!r} is wrong, or there is no such user")
        self.is_complete = True
        return b"v=" + base64.b64encode(hmac.digest(credential.server_key, signed, hash_name))


class ScramClient:
    """The client's side of one exchange: `begin`, `prove` what the server answers, `check` what it says then."""

    def __init__(self, mechanism: str, name: str, password: str, *, nonce: str) -> None:
        self._mechanism = mechanism
        self._password = password
        self._nonce = nonce
        self._bare = f"n={name.replace('=', '=3D').replace(',', '=2C')},r={nonce}"
        self._signature = b""

    def begin(self) -> bytes:
        return f"n,,{self._bare}".encode()

    def prove(self, answer: bytes) -> bytes:
        """Raises: AuthenticationFailed."""
        found = re.fullmatch(r"r=([^,]+),s=([A-Za-z0-9+/]+=*),i=(\d{1,9})(?:,.*)?", answer.decode(errors="replace"))
        if found is None or not found[1].startswith(self._nonce) or int(found[3]) < ITERATIONS_MIN:
            raise AuthenticationFailed("its first SCRAM message makes no sense")
        salt = base64.b64decode(found[2])
        salted = salted_password(self._mechanism, self._password, salt, int(found[3]))
        known = credential_of(self._mechanism, salted, salt=salt, iterations=int(found[3]))
        unproved = f"c=biws,r={found[1]}"
        signed = f"{self._bare},{answer.decode()},{unproved}".encode()
        hash_name = _HASHES[self._mechanism]
        client_key = hmac.digest(salted, b"Client Key", hash_name)
        signature = hmac.digest(known.stored_key, signed, hash_name)
        self._signature = hmac.digest(known.server_key, signed, hash_name)
        proof = base64.b64encode(bytes(a ^ b for a, b in zip(client_key, signature, strict=True))).decode()
        return f"{unproved},p={proof}".encode()

    def check(self, answer: bytes) -> None:
        """Whether the server knows the password, too. Raises: AuthenticationFailed."""
        if not hmac.compare_digest(answer, b"v=" + base64.b64encode(self._signature)):
            raise AuthenticationFailed("it does not know the password")


def _plain(saslname: str) -> str:
    return saslname.replace("=2C", ",").replace("=3D", "=")
