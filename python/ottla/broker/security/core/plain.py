"""PLAIN (RFC 4616): name and password in one message."""

from __future__ import annotations

import hmac
from collections.abc import Mapping
from hashlib import sha256
from typing import Final

from ottla._auth.scram import AuthenticationFailed

PLAIN: Final = "PLAIN"
_USER_OPTION: Final = "user_"


def users_of(options: Mapping[str, str]) -> dict[str, str]:
    """Passwords by name, out of the options of Kafka's PlainLoginModule: `user_alice="..."`."""
    return {
        name.removeprefix(_USER_OPTION): password for name, password in options.items() if name.startswith(_USER_OPTION)
    }


class PlainServer:
    """The server's side of one exchange."""

    def __init__(self, passwords: Mapping[str, str]) -> None:
        self._passwords = passwords
        self.name = ""
        """Whom the client is, once `is_complete`."""
        self.is_complete = False

    def respond(self, message: bytes) -> bytes:
        """Take the client's message. Raises: AuthenticationFailed."""
        parts = message.split(b"\0")
        if len(parts) != 3 or not parts[1] or not parts[2]:
            raise AuthenticationFailed("a PLAIN message has three parts, and a name and a password in them")
        try:
            act_as, self.name = parts[0].decode(), parts[1].decode()
        except UnicodeDecodeError:
            raise AuthenticationFailed("a PLAIN message is no text") from None
        # Digests have one length, so the time tells neither whether the name exists nor how long its password is.
        known = self._passwords.get(self.name)
        is_right = hmac.compare_digest(sha256((known or "").encode()).digest(), sha256(parts[2]).digest())
        if known is None or not is_right:
            raise AuthenticationFailed(f"the password of {self.name!r} is wrong, or there is no such user")
        if act_as not in ("", self.name):
            raise AuthenticationFailed(f"{self.name!r} asks to act as somebody else")
        self.is_complete = True
        return b""
