"""TLS in `ottla._native`, by rustls."""

from collections.abc import Sequence
from typing import final

@final
class TlsSettings:
    """A listener's key, certificates and rules. Connections keep the settings that they began with."""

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
        """Certificates are DER, the own one first, and the key PKCS#8. QUICK.

        `client_auth` is that of ssl.client.auth: required, requested or none; `trusted` sign clients' certificates.
        `protocols` and `cipher_suites` (none: all good ones) go by Java's names.
        Raises: ValueError (the key is not the certificate's, or one of the values makes no sense).
        """

    def accept(self) -> TlsSession:
        """Begin the server's side of a connection. QUICK."""

@final
class TlsClientSettings:
    """How this node speaks TLS when it connects to another."""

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
        """As `TlsSettings`. With an empty key the node shows no certificate. QUICK. Raises: ValueError."""

    def connect(self, host: str) -> TlsSession:
        """Begin the client's side of a connection. QUICK. Raises: ValueError (no host name or address)."""

@final
class TlsSession:
    """One end of a TLS connection, without a socket. All methods raise OSError after `DataPlane.give_link`."""

    def is_handshaking(self) -> bool:
        """Whether the handshake is still to be completed. QUICK."""

    def peer_certificate(self) -> bytes | None:
        """The peer's own certificate, in DER. It is proof only once the handshake is complete. QUICK."""

    def encrypt(self, data: bytes) -> bytes:
        """Return the bytes to send: pending handshake messages and alerts, then `data` encrypted. QUICK."""

    def decrypt(self, data: bytes) -> bytes:
        """Process received bytes, and return the plain text in them. SLOW during the handshake. Raises: OSError."""
