"""Server side of SASL/PLAIN (RFC 4616): user name and password in one message."""

from __future__ import annotations

import hmac
from collections.abc import Mapping
from hashlib import sha256
from typing import Final

from ottla._auth.scram import AuthenticationFailed

PLAIN: Final = "PLAIN"
_USER_OPTION: Final = "user_"


def users_of(options: Mapping[str, str], prefix: str = _USER_OPTION) -> dict[str, str]:
    """Return the passwords by user name from the options of Kafka's PlainLoginModule: `user_alice="..."`."""
    return {name.removeprefix(prefix): password for name, password in options.items() if name.startswith(prefix)}


class PlainServer:
    """The server side of one exchange."""

    def __init__(self, passwords: Mapping[str, str]) -> None:
        self._passwords = passwords
        self.name = ""
        """The authenticated user, once `is_complete` is set."""
        self.is_complete = False

    def respond(self, message: bytes) -> bytes:
        """Process the client's message, or raise `AuthenticationFailed`."""
        parts = message.split(b"\0")
        if len(parts) != 3 or not parts[1] or not parts[2]:
            raise AuthenticationFailed("a PLAIN message must have three parts, including a user name and a password")
        try:
            act_as, self.name = parts[0].decode(), parts[1].decode()
        except UnicodeDecodeError:
            raise AuthenticationFailed("the PLAIN message is not valid UTF-8") from None
        # Digests have a fixed length, so the timing reveals neither whether the user exists nor the password's length.
        known = self._passwords.get(self.name)
        is_right = hmac.compare_digest(sha256((known or "").encode()).digest(), sha256(parts[2]).digest())
        if known is None or not is_right:
            raise AuthenticationFailed(f"the password of {self.name!r} is wrong, or there is no such user")
        if act_as not in ("", self.name):
            raise AuthenticationFailed(f"{self.name!r} requested a different authorization id")
        self.is_complete = True
        return b""
