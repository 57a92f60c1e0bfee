"""Opens connections to other nodes: TCP, the TLS handshake, a check of the node's identity, and the SASL login."""

from __future__ import annotations

from functools import partial
from typing import Any, Final, NamedTuple, Protocol

import trio

from ottla._auth import sasl
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.header import decode_response_frame, encode_request_frame
from ottla._protocol.messages.api_versions import ApiVersionsRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.observability.event_log import EventLog
from ottla.broker.rpc.connection import ConnectionLost
from ottla.broker.rpc.frames import PEER_CLIENT_ID, FrameBuffer, framed
from ottla.broker.rpc.tls import Stream
from ottla.errors import ErrorCode, KafkaError

log = EventLog("links")

Address = tuple[str, int]

CONNECT_TIMEOUT_S: Final = 2.0
LOGIN_TIMEOUT_S: Final = 20.0
"""Timeout for the handshake and the login together. It allows for a call to a KDC or an identity provider."""
IDENTITY_TIMEOUT_S: Final = 5.0
SESSION_SHARE: Final = 0.7
"""The fraction of a SASL session's lifetime after which a node re-authenticates."""
SASL_VERSION: Final = 1
"""The version of SaslHandshake and SaslAuthenticate."""
_RESPONSE_BYTES_MAX: Final = 512 << 10
_IDENTITY_VERSION: Final = 5
"""The first version of ApiVersions that names the intended node."""
_VOTE: Final = 52
"""The API key of KRaft's elections, which only Apache Kafka's controllers serve."""
_FAILURES: Final = (OSError, ValueError, KafkaError, MalformedMessage, trio.BrokenResourceError, trio.TooSlowError)


class Identity(NamedTuple):
    """The broker that an address should lead to. Names and addresses can pass from one broker to another."""

    cluster_id: str
    node_id: int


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


async def dial(
    address: Address, credentials: Credentials | None, intended: Identity | None = None
) -> tuple[Stream, int]:
    """Return a stream that is ready for requests, and its session's lifetime in ms (0: unlimited).

    Args:
        intended: The broker to expect (KIP-1242). It is checked before the login. Controllers have their own handshake.

    Raises:
        ConnectionLost: Connecting, the handshake or the login failed, or the address leads to another node.
    """
    plain, lifetime_ms = await _connect(address), 0
    try:
        with trio.fail_after(LOGIN_TIMEOUT_S):
            stream = plain if credentials is None else await credentials.encrypt(plain, address[0])
            if intended is not None:
                await _check_identity(stream, address, intended)
            if credentials is not None and (login := await credentials.begin_login(address[0])) is not None:
                lifetime_ms = await sasl.log_in("the node", *login, partial(_request, stream))
    except _FAILURES as error:
        plain.socket.close()
        reason = str(error) or "the handshake or the login took too long"
        if credentials is not None:
            credentials.on_outcome(address, reason)
        raise ConnectionLost(reason) from error
    except BaseException:
        plain.socket.close()
        raise
    if credentials is not None:
        credentials.on_outcome(address, None)
    return stream, lifetime_ms


async def _connect(address: Address) -> trio.SocketStream:
    try:
        with trio.fail_after(CONNECT_TIMEOUT_S):
            return await trio.open_tcp_stream(*address)
    except (OSError, trio.TooSlowError) as error:
        raise ConnectionLost(str(error) or "the connection attempt timed out") from error


async def _check_identity(stream: Stream, address: Address, intended: Identity) -> None:
    request = ApiVersionsRequest(
        client_software_name="ottla",
        client_software_version="broker",
        cluster_id=intended.cluster_id,
        node_id=intended.node_id,
    )
    with trio.fail_after(IDENTITY_TIMEOUT_S):
        response = await _request(stream, ApiKey.API_VERSIONS, request, _IDENTITY_VERSION)
    if response.error_code is not ErrorCode.NONE:
        reason = f"the address does not lead to broker {intended.node_id} of cluster {intended.cluster_id}"
        remedy = "if this persists, check DNS and advertised.listeners"
        log.warning("wrong_broker", address=f"{address[0]}:{address[1]}", reason=reason, remedy=remedy)
        raise KafkaError(response.error_code, reason)


async def explain_non_controller(address: Address, credentials: Credentials | None) -> str | None:
    """Return what is wrong if a controller's address leads to Apache Kafka or to a broker. None if that is unknown."""
    try:
        with trio.fail_after(IDENTITY_TIMEOUT_S):
            plain = await _connect(address)
            try:
                stream = plain if credentials is None else await credentials.encrypt(plain, address[0])
                response = await _request(stream, ApiKey.API_VERSIONS, ApiVersionsRequest(), 0)
            finally:
                plain.socket.close()
    except _FAILURES:
        return None
    served, name = {each.api_key for each in response.api_keys}, f"{address[0]}:{address[1]}"
    if _VOTE in served:
        problem = f"{name} is a controller of Apache Kafka, and one cluster cannot have nodes of both"
        return f"{problem}: stop all Kafka nodes before you start Ottla, or correct controller.quorum.voters"
    if ApiKey.PRODUCE in served:
        return f"{name} is a broker's listener for clients: use the controllers' ports in controller.quorum.voters"
    return None


async def _request(stream: Stream, api: ApiKey, message: Any, version: int = SASL_VERSION) -> Any:
    await stream.send_all(
        framed(encode_request_frame(api, version, message, correlation_id=0, client_id=PEER_CLIENT_ID))
    )
    frames = FrameBuffer(_RESPONSE_BYTES_MAX)
    while data := await stream.receive_some(_RESPONSE_BYTES_MAX):
        for frame in frames.feed(data):
            # A server that does not know this version of ApiVersions responds in version 0 (KIP-511).
            is_version_0 = api is ApiKey.API_VERSIONS and int.from_bytes(frame[4:6]) == ErrorCode.UNSUPPORTED_VERSION
            return decode_response_frame(api, 0 if is_version_0 else version, frame).message
    raise ConnectionLost("the node closed the connection during the handshake or the login")
