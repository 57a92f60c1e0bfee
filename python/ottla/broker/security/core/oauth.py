"""Server side of SASL/OAUTHBEARER (RFC 7628): the client presents a token signed by an identity provider.

The reason for rejecting a token goes only to the log. The exchange follows Kafka's `OAuthBearerSaslServer`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Final

from ottla._auth.scram import AuthenticationFailed
from ottla._auth.tokens import Bearer

OAUTHBEARER: Final = "OAUTHBEARER"
_FIRST: Final = re.compile(rb"n,(?:a=(?P<authzid>[^,]*))?,\x01(?P<pairs>(?:[A-Za-z]+=[^\x01]*\x01)+)\x01")
_BEARER: Final = re.compile(rb"[Bb]earer +([A-Za-z0-9\-._~+/]+=*)")
_INVALID_TOKEN: Final = json.dumps({"status": "invalid_token"}).encode()


class OauthServer:
    """The server side of one exchange."""

    def __init__(self, check: Callable[[str], Bearer]) -> None:
        """Create a server. `check` validates a token and returns its subject, or raises `AuthenticationFailed`."""
        self._check = check
        self.failure: AuthenticationFailed | None = None
        """Why the token was rejected. The exchange has one more client message, which some clients do not send."""
        self.name = ""
        """The authenticated user, once `is_complete` is set."""
        self.expires_wall_ms = 0
        self.is_complete = False

    def respond(self, message: bytes) -> bytes:
        """Process a client message and return the server's.

        Raises:
            AuthenticationFailed: The message is malformed, or the client has acknowledged its token's rejection.
        """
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
                raise AuthenticationFailed(f"{token.name!r} requested a different authorization id")
        except AuthenticationFailed as failure:
            self.failure = failure
            return _INVALID_TOKEN
        self.name, self.expires_wall_ms, self.is_complete = token.name, token.expires_wall_ms, True
        return b""
