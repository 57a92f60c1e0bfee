"""TLS connections, with clear messages for handshake failures."""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import Callable
from typing import TypeVar

from ottla.client._environment import CONFIG_VARIABLE
from ottla.client._network.errors import ConnectionLost, NotKafka
from ottla.client._network.protocol_detection import is_plaintext_broker
from ottla.errors import ErrorCode, KafkaError

P = TypeVar("P", bound=asyncio.BaseProtocol)


async def connect_tls(factory: Callable[[], P], address: str, host: str, port: int, context: ssl.SSLContext) -> P:
    """Open a TLS connection to `address`, verifying it as `host`.

    Raises:
        OSError: The address is unreachable.
        ConnectionLost: The handshake was interrupted; `NotKafka` if the peer has no compatible TLS.
        KafkaError: The peer's certificate is not trusted.
    """
    name = f"{host}:{port}"
    try:
        loop = asyncio.get_running_loop()
        return (await loop.create_connection(factory, address, port, ssl=context, server_hostname=host))[1]
    except ssl.SSLCertVerificationError as error:
        text = f"{name} has a certificate that is not trusted: {error.verify_message}"
        raise KafkaError(ErrorCode.SASL_AUTHENTICATION_FAILED, text) from error
    except (ssl.SSLError, BrokenPipeError, ConnectionResetError) as error:
        if await is_plaintext_broker(host, port):
            text = f"{name} is a plaintext listener: use a security_protocol without SSL, or another port"
            if os.environ.get(CONFIG_VARIABLE):
                text += f" ({CONFIG_VARIABLE} is set)"
            raise NotKafka(text) from error
        if isinstance(error, ssl.SSLError):
            raise NotKafka(f"{name} failed the TLS handshake: {error.reason or error}") from error
        raise ConnectionLost(f"{name} closed the connection during the TLS handshake") from error
