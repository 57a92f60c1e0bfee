"""TLS in `ottla._native`, implemented with rustls."""

from collections.abc import Sequence
from typing import final

@final
class TlsSettings:
    """A listener's key, certificates and TLS options. A connection keeps the settings that it started with."""

    def __new__(
        cls,
        *,
        certificates: Sequence[bytes],
        key: bytes,
        trusted: Sequence[bytes],
        client_auth: str,
        protocols: Sequence[str],
        cipher_suites: Sequence[str],
    ) -> TlsSettings:
        """Create settings from DER certificates (leaf first) and a PKCS#8 key. Non-blocking.

        `client_auth` is the value of ssl.client.auth: required, requested or none. `trusted` are the CAs of client
        certificates. `protocols` and `cipher_suites` (empty: all secure ones) use Java's names.

        Raises:
            ValueError: The key does not match the certificate, or a value is invalid.
        """

    def accept(self) -> TlsSession:
        """Start the server side of a connection. Non-blocking."""

@final
class TlsClientSettings:
    """The TLS settings for this node's connections to other nodes."""

    def __new__(
        cls,
        *,
        certificates: Sequence[bytes],
        key: bytes,
        trusted: Sequence[bytes],
        check_hostname: bool,
        protocols: Sequence[str],
        cipher_suites: Sequence[str],
    ) -> TlsClientSettings:
        """Like `TlsSettings`. With an empty key, no certificate is presented. May raise `ValueError`. Non-blocking."""

    def connect(self, host: str) -> TlsSession:
        """Start the client side of a connection. Raise `ValueError` if `host` is invalid. Non-blocking."""

@final
class TlsSession:
    """One end of a TLS connection, without a socket. All methods raise OSError after `DataPlane.attach_link`."""

    def is_handshaking(self) -> bool:
        """Return whether the handshake is still in progress. Non-blocking."""

    def peer_certificate(self) -> bytes | None:
        """Return the peer's leaf certificate in DER. Trust it only once the handshake is complete. Non-blocking."""

    def encrypt(self, data: bytes) -> bytes:
        """Return the bytes to send: pending handshake messages and alerts, then `data` encrypted. Non-blocking."""

    def decrypt(self, data: bytes) -> bytes:
        """Process received bytes and return their plaintext, or raise `OSError`. Blocking during the handshake."""
