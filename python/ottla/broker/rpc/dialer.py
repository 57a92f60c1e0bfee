"""Opens connections to other nodes: TCP, then the TLS handshake and SASL login that their listener requires."""

from __future__ import annotations

from functools import partial
from typing import Any, Final, Protocol

import trio

from ottla._auth import sasl
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.header import decode_response_frame, encode_request_frame
from ottla._protocol.versions import ApiKey
from ottla.broker.rpc.connection import ConnectionLost
from ottla.broker.rpc.frames import PEER_CLIENT_ID, FrameBuffer, framed
from ottla.broker.rpc.tls import Stream
from ottla.errors import KafkaError

Address = tuple[str, int]

CONNECT_TIMEOUT_S: Final = 2.0
LOGIN_TIMEOUT_S: Final = 20.0
"""Timeout for the handshake and the login together. It allows for a call to a KDC or an identity provider."""
SESSION_SHARE: Final = 0.7
"""The fraction of a SASL session's lifetime after which a node re-authenticates."""
SASL_VERSION: Final = 1
"""The version of SaslHandshake and SaslAuthenticate."""
_RESPONSE_BYTES_MAX: Final = 512 << 10


class Credentials(Protocol):
    """This node's credentials for one listener of the other nodes."""

    async def encrypt(self, stream: trio.SocketStream, host: str) -> Stream:
        """Perform the TLS handshake, if the listener uses TLS.

        Raises:
            OSError, ValueError, trio.BrokenResourceError: The handshake failed.
        """

    async def begin_login(self, host: str) -> tuple[str, sasl.Exchange] | None:
        """Return the mechanism and a new exchange, or None if the listener has no SASL. May raise `KafkaError`."""

    def on_outcome(self, address: Address, failure: str | None) -> None:
        """Record why a handshake or login failed, or that it succeeded (None)."""


async def dial(address: Address, credentials: Credentials | None) -> tuple[Stream, int]:
    """Return a stream that is ready for requests, and its session's lifetime in ms (0: unlimited).

    Raises:
        ConnectionLost: Connecting, the handshake or the login failed.
    """
    try:
        with trio.fail_after(CONNECT_TIMEOUT_S):
            plain = await trio.open_tcp_stream(*address)
    except (OSError, trio.TooSlowError) as error:
        raise ConnectionLost(str(error) or "the connection attempt timed out") from error
    if credentials is None:
        return plain, 0
    try:
        with trio.fail_after(LOGIN_TIMEOUT_S):
            stream = await credentials.encrypt(plain, address[0])
            login = await credentials.begin_login(address[0])
            lifetime_ms = 0 if login is None else await sasl.log_in("the node", *login, partial(_request, stream))
    except (OSError, ValueError, KafkaError, MalformedMessage, trio.BrokenResourceError, trio.TooSlowError) as error:
        plain.socket.close()
        reason = str(error) or "the handshake or the login took too long"
        credentials.on_outcome(address, reason)
        raise ConnectionLost(reason) from error
    except BaseException:
        plain.socket.close()
        raise
    credentials.on_outcome(address, None)
    return stream, lifetime_ms


async def _request(stream: Stream, api: ApiKey, message: Any) -> Any:
    await stream.send_all(
        framed(encode_request_frame(api, SASL_VERSION, message, correlation_id=0, client_id=PEER_CLIENT_ID))
    )
    frames = FrameBuffer(_RESPONSE_BYTES_MAX)
    while data := await stream.receive_some(_RESPONSE_BYTES_MAX):
        for frame in frames.feed(data):
            return decode_response_frame(api, SASL_VERSION, frame).message
    raise ConnectionLost("the node closed the connection during the login")
