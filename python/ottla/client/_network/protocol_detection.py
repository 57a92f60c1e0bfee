"""Identifies a server that is not a Kafka broker by the first bytes of its response."""

from __future__ import annotations

import socket

import anyio

RESPONSE_TIMEOUT_S = 0.3
HTTP_REQUEST = b"GET / HTTP/1.0\r\n\r\n"
API_VERSIONS_REQUEST = bytes.fromhex("0000000a 0012 0000 0000002a ffff")
"""Version 0, correlation id 42, no client id."""
TLS_ALERT, TLS_HANDSHAKE, TLS_MAJOR_VERSION = 21, 22, 3
EXPECTS_TLS = "expects TLS: set security_protocol or OTTLA_CLIENT_CONFIG, or use a plaintext port"


async def detect_protocol(host: str, port: int) -> str | None:
    """Probe an address with TLS, then with HTTP, and describe what is wrong with it.

    Returns `None` if neither probe gets a response, which is how a Kafka broker behaves.
    """
    for probe in (_client_hello(), HTTP_REQUEST):
        with anyio.move_on_after(RESPONSE_TIMEOUT_S):
            try:
                async with await anyio.connect_tcp(host, port) as stream:
                    await stream.send(probe)
                    return describe_peer(await stream.receive())
            except socket.gaierror as error:
                return "has a host name that does not resolve" if error.errno == socket.EAI_NONAME else None
            except (OSError, anyio.EndOfStream, anyio.BrokenResourceError):
                continue
    return None


async def is_plaintext_broker(host: str, port: int) -> bool:
    """Whether a broker serves this port without TLS."""
    with anyio.move_on_after(RESPONSE_TIMEOUT_S):
        try:
            async with await anyio.connect_tcp(host, port) as stream:
                await stream.send(API_VERSIONS_REQUEST)
                return (await stream.receive())[4:8] == API_VERSIONS_REQUEST[8:12]
        except (OSError, anyio.EndOfStream, anyio.BrokenResourceError):
            return False
    return False


def describe_peer(response: bytes) -> str:
    """Describe the kind of server whose response starts with these bytes."""
    if response[:1] in (bytes([TLS_ALERT]), bytes([TLS_HANDSHAKE])) and response[1:2] == bytes([TLS_MAJOR_VERSION]):
        return EXPECTS_TLS
    if response.upper().startswith((b"HTTP/", b"<!DOCTYPE", b"<HTML")):  # HTTP 0.9 has no status line
        return "is a web server (HTTP), not a Kafka broker"
    return f"is not a Kafka broker: it responded with {response[:40]!r}"


def _client_hello() -> bytes:
    """The first message of a TLS client."""
    import ssl

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        context.wrap_bio(incoming, outgoing).do_handshake()
    except ssl.SSLWantReadError:
        return outgoing.read()
    raise AssertionError("the TLS handshake completed without a peer")
