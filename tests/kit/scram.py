"""A SCRAM client whose messages a test can send one by one."""

from __future__ import annotations

import base64
import hmac
import re

from ottla._auth.scram import _HASHES, ITERATIONS_MIN, AuthenticationFailed, credential_of, salted_password


class ScramClient:
    """The client side of one exchange: call `begin`, then `prove` and `check` with the server's two responses."""

    def __init__(self, mechanism: str, name: str, password: str, *, nonce: str) -> None:
        self._mechanism = mechanism
        self._password = password
        self._nonce = nonce
        self._bare = f"n={name.replace('=', '=3D').replace(',', '=2C')},r={nonce}"
        self._signature = b""

    def begin(self) -> bytes:
        return f"n,,{self._bare}".encode()

    def prove(self, response: bytes) -> bytes:
        """Return the client's proof for the server's first message, or raise `AuthenticationFailed`."""
        found = re.fullmatch(r"r=([^,]+),s=([A-Za-z0-9+/]+=*),i=(\d{1,9})(?:,.*)?", response.decode(errors="replace"))
        if found is None or not found[1].startswith(self._nonce) or int(found[3]) < ITERATIONS_MIN:
            raise AuthenticationFailed("its first SCRAM message is invalid")
        salt = base64.b64decode(found[2])
        salted = salted_password(self._mechanism, self._password, salt, int(found[3]))
        known = credential_of(self._mechanism, salted, salt=salt, iterations=int(found[3]))
        unproved = f"c=biws,r={found[1]}"
        signed = f"{self._bare},{response.decode()},{unproved}".encode()
        hash_name = _HASHES[self._mechanism]
        client_key = hmac.digest(salted, b"Client Key", hash_name)
        signature = hmac.digest(known.stored_key, signed, hash_name)
        self._signature = hmac.digest(known.server_key, signed, hash_name)
        proof = base64.b64encode(bytes(a ^ b for a, b in zip(client_key, signature, strict=True))).decode()
        return f"{unproved},p={proof}".encode()

    def check(self, response: bytes) -> None:
        """Verify the server's signature, or raise `AuthenticationFailed`."""
        if not hmac.compare_digest(response, b"v=" + base64.b64encode(self._signature)):
            raise AuthenticationFailed("it does not know the password")
