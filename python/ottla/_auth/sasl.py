"""The client side of each SASL mechanism, as a generator that yields messages and is sent the broker's responses.

These are not taken from a library, because Kafka's SCRAM does not normalize names and passwords as the standard and its
libraries do.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
from collections.abc import Awaitable, Callable, Generator, Mapping
from typing import Any, Final

from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode, KafkaError

Exchange = Generator[bytes, bytes, None]

SCRAM_HASHES: Final = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
SCRAM_ITERATIONS_MIN: Final = 4096
"""With fewer iterations, a fake broker could brute-force the password from the proof more cheaply."""
SCRAM_ITERATIONS_MAX: Final = 1_000_000
"""More iterations would let a broker keep the client busy for seconds."""


def authentication_failed(text: str) -> KafkaError:
    return KafkaError(ErrorCode.SASL_AUTHENTICATION_FAILED, text)


async def log_in(
    name: str, mechanism: str, exchange: Exchange, send_request: Callable[[ApiKey, Any], Awaitable[Any]]
) -> int:
    """Run an exchange with the broker `name`, and return the session lifetime in ms (0: unlimited).

    Args:
        send_request: Sends a request to the broker and returns its response.

    Raises:
        KafkaError: SASL_AUTHENTICATION_FAILED or UNSUPPORTED_SASL_MECHANISM.
    """
    offered: SaslHandshakeResponse = await send_request(
        ApiKey.SASL_HANDSHAKE, SaslHandshakeRequest(mechanism=mechanism)
    )
    if offered.error_code is not ErrorCode.NONE:
        text = f"{name} does not support {mechanism}; it offers {', '.join(offered.mechanisms) or 'no mechanism'}"
        raise KafkaError(offered.error_code, text)
    message = next(exchange)
    while True:
        response: SaslAuthenticateResponse = await send_request(
            ApiKey.SASL_AUTHENTICATE, SaslAuthenticateRequest(auth_bytes=message)
        )
        if response.error_code is not ErrorCode.NONE:
            text = response.error_message or response.error_code.name
            error = KafkaError(response.error_code, f"{name} rejected this client: {text}")
            exchange.throw(error)  # lets the mechanism react to the rejection
            raise error
        try:
            message = exchange.send(response.auth_bytes)
        except StopIteration:
            return response.session_lifetime_ms


def plain(username: str, password: str) -> Exchange:
    """Authenticate with PLAIN (RFC 4616). The password is sent in clear text, so use TLS."""
    yield b"\x00" + username.encode() + b"\x00" + password.encode()


def scram(mechanism: str, username: str, password: str, *, nonce: str, is_token: bool = False) -> Exchange:
    """Authenticate with SCRAM (RFC 5802): both sides prove that they know the password, and neither sends it.

    Args:
        nonce: Random text without commas, new for each exchange.
        is_token: Whether the name and password are those of a delegation token (KIP-48).

    Raises:
        KafkaError: The broker's proof is wrong, or its response is invalid.
    """
    name = username.replace("=", "=3D").replace(",", "=2C")
    client_first = f"n={name},r={nonce}" + (",tokenauth=true" if is_token else "")
    server_first = yield b"n,," + client_first.encode()
    fields = _attributes(server_first)
    try:
        server_nonce, salt, iterations = fields["r"], base64.b64decode(fields["s"], validate=True), int(fields["i"])
    except (KeyError, ValueError) as error:
        raise authentication_failed(f"the broker's response to {mechanism} cannot be read") from error
    if not server_nonce.startswith(nonce) or len(server_nonce) == len(nonce):
        raise authentication_failed(f"the broker's response to {mechanism} belongs to another exchange")
    if not SCRAM_ITERATIONS_MIN <= iterations <= SCRAM_ITERATIONS_MAX:
        raise authentication_failed(f"the broker requests {iterations} iterations of {mechanism}")
    digest = SCRAM_HASHES[mechanism]
    salted = hashlib.pbkdf2_hmac(digest, password.encode(), salt, iterations)
    client_key = hmac.digest(salted, b"Client Key", digest)
    without_proof = f"c=biws,r={server_nonce}"
    authenticated = ",".join((client_first, server_first.decode(), without_proof)).encode()
    signature = hmac.digest(hashlib.new(digest, client_key).digest(), authenticated, digest)
    proof = bytes(a ^ b for a, b in zip(client_key, signature, strict=True))
    server_final = _attributes((yield f"{without_proof},p={base64.b64encode(proof).decode()}".encode()))
    if "e" in server_final:
        raise authentication_failed(f"{mechanism} failed: {server_final['e']}")
    expected = hmac.digest(hmac.digest(salted, b"Server Key", digest), authenticated, digest)
    try:
        found = base64.b64decode(server_final.get("v", ""), validate=True)
    except binascii.Error:
        found = b""
    if not hmac.compare_digest(found, expected):
        raise authentication_failed("the broker does not know the password: it may not be the intended broker")


def _attributes(message: bytes) -> dict[str, str]:
    try:
        parts = message.decode().split(",")
    except UnicodeDecodeError:
        return {}
    return {part[:1]: part[2:] for part in parts if part[1:2] == "="}


def oauthbearer(
    token: str, extensions: Mapping[str, str], on_rejected: Callable[[str], object] | None = None
) -> Exchange:
    """Authenticate with OAUTHBEARER (RFC 7628), with Kafka's SASL extensions (KIP-342).

    `on_rejected` is called with the token if the broker rejects it. An exception that it raises replaces the error.
    """
    more = "".join(f"{name}={value}\x01" for name, value in extensions.items())
    try:
        challenge = yield f"n,,\x01auth=Bearer {token}\x01{more}\x01".encode()
        if challenge:
            # The broker sent an error, and fails the exchange once the client acknowledges it.
            yield b"\x01"
            raise authentication_failed(f"the broker rejected the token: {challenge.decode(errors='replace')}")
    except KafkaError as error:
        if on_rejected is not None and error.code is ErrorCode.SASL_AUTHENTICATION_FAILED:
            on_rejected(token)
        raise
