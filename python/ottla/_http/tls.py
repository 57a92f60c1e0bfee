"""The TLS contexts of HTTP servers and clients, from Kafka's `ssl.*` settings. They follow renewed files."""

from __future__ import annotations

import logging
import math
import ssl
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from ottla._auth.tls import client_context
from ottla._common.files import file_versions
from ottla._config.definition import LIST, PASSWORD, STRING, ConfigError, ConfigKey, InvalidConfig, by_name, one_of
from ottla._config.reader import read

log = logging.getLogger("ottla.http")

_DAY_S: Final = 24 * 3600
_EXPIRY_WARNING_S: Final = 30 * _DAY_S
"""A server's certificate that expires within this time causes a daily warning, as in the broker."""
_VERSIONS: Final = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
_CLIENT_AUTH: Final = {
    "none": ssl.CERT_NONE,
    "false": ssl.CERT_NONE,
    "requested": ssl.CERT_OPTIONAL,
    "required": ssl.CERT_REQUIRED,
    "true": ssl.CERT_REQUIRED,
}
TLS_KEYS: Final = by_name(
    (
        ConfigKey(
            "ssl.keystore.location",
            STRING,
            aliases=("ssl.certificate.location",),
            documentation="The key and certificate, in PEM, PKCS#12 or JKS.",
        ),
        ConfigKey("ssl.keystore.password", PASSWORD, documentation="The password of the key store."),
        ConfigKey("ssl.keystore.key", PASSWORD, documentation="The private key as PEM text, instead of a file."),
        ConfigKey("ssl.keystore.certificate.chain", PASSWORD, documentation="The certificate chain as PEM text."),
        ConfigKey("ssl.key.location", STRING, documentation="The private key, if it is not in the key store."),
        ConfigKey("ssl.key.password", PASSWORD, documentation="The password of the private key."),
        ConfigKey(
            "ssl.truststore.location",
            STRING,
            aliases=("ssl.ca.location",),
            documentation="The certificate authorities to trust.",
        ),
        ConfigKey("ssl.truststore.password", PASSWORD, documentation="The password of the trust store."),
        ConfigKey("ssl.truststore.certificates", PASSWORD, documentation="The authorities to trust, as PEM text."),
        ConfigKey("ssl.enabled.protocols", LIST, documentation="The TLS versions to allow: TLSv1.2, TLSv1.3."),
        ConfigKey(
            "ssl.endpoint.identification.algorithm",
            STRING,
            documentation="If empty, a client does not check the server's host name.",
        ),
        ConfigKey(
            "ssl.client.auth",
            STRING,
            valid=one_of(*_CLIENT_AUTH, any_case=True),
            documentation="Whether a server requires client certificates (mutual TLS).",
            aliases=("ssl.client.authentication",),
            convert=lambda text: _CLIENT_AUTH[text.lower()],
        ),
    )
)
FILE_KEYS: Final = ("ssl.keystore.location", "ssl.key.location", "ssl.truststore.location")


class Tls:
    """The TLS context of a server or a client. Key stores are PEM, PKCS#12 or JKS.

    Attributes:
        context: The current context. `refresh` replaces it; established connections keep theirs.
        requires_certificate: Whether a server rejects clients without a trusted certificate.

    Raises:
        InvalidConfig: A setting is invalid, or a store cannot be read.
    """

    def __init__(self, settings: Mapping[str, object], *, is_server: bool) -> None:
        self._values: dict[str, Any] = dict.fromkeys(TLS_KEYS) | read(TLS_KEYS, settings)
        given = [name for name in ("ssl.client.auth", "ssl.client.authentication") if name in settings]
        if is_server and len({TLS_KEYS[name].parse(settings[name], name=name) for name in given}) > 1:
            raise InvalidConfig([ConfigError(given[0], f"{' and '.join(given)} contradict each other: remove one.")])
        self._is_server = is_server
        self.requires_certificate = self._values["ssl.client.auth"] == ssl.CERT_REQUIRED
        self._versions = self._file_versions()
        self._expires_s, self._warned_s = math.inf, -math.inf
        self.context = self._load()
        self._warn_of_expiry()

    def refresh(self) -> ssl.SSLContext:
        """Reload the stores if a file has changed, and return the context. A failure keeps the old one. Blocking."""
        if (versions := self._file_versions()) != self._versions:
            self._versions = versions
            try:
                self.context = self._load()
            except InvalidConfig as error:
                log.error("The previous certificates stay in use. %s", error)
        self._warn_of_expiry()
        return self.context

    def _warn_of_expiry(self) -> None:
        now_s = time.time()
        if self._is_server and self._expires_s - now_s < _EXPIRY_WARNING_S and now_s - self._warned_s > _DAY_S:
            self._warned_s = now_s
            log.warning(
                "certificate_expires days=%d: the HTTPS certificate in %s %s. Renew it.",
                (self._expires_s - now_s) // _DAY_S,
                self._values["ssl.keystore.location"] or "ssl.keystore.certificate.chain",
                "has expired" if self._expires_s < now_s else "expires soon",
            )

    def _file_versions(self) -> object:
        return file_versions(*(self._values[name] for name in FILE_KEYS))

    def _load(self) -> ssl.SSLContext:
        from ottla._auth.key_store import expiry_of, read_pem  # `cryptography` is slow to import
        from ottla._auth.store_files import own_store, trusted_certificates, use_certificate

        values, name = self._values, "ssl.truststore.location"
        store = None
        try:
            context = self._new_context(b"".join(trusted_certificates(values)))
            name = "ssl.keystore.location"
            if values["ssl.key.location"]:
                if not values[name]:
                    raise ValueError("ssl.key.location is set without a certificate")
                pem = b"\n".join(Path(values[key]).read_bytes() for key in ("ssl.key.location", name))
                store = read_pem(pem, key_password=values["ssl.key.password"])
            elif self._is_server or values[name] or values["ssl.keystore.key"]:
                store = own_store(values)
            if store is not None:
                use_certificate(context, store)
            name = "ssl.enabled.protocols"
            if not (versions := [_VERSIONS[text] for text in values[name] or _VERSIONS if text in _VERSIONS]):
                raise ValueError(f"the supported protocols are {' and '.join(_VERSIONS)}")
        except (ValueError, OSError) as error:
            raise InvalidConfig([ConfigError(name, f"HTTPS cannot be set up: {error}. Check {name}.")]) from error
        context.minimum_version, context.maximum_version = min(versions), max(versions)
        if self._is_server and store is not None:
            self._expires_s = min(map(expiry_of, store.chain)) / 1000
        return context

    def _new_context(self, trusted: bytes) -> ssl.SSLContext:
        if not self._is_server:
            context = client_context(cadata=trusted or None)
            context.check_hostname = self._values["ssl.endpoint.identification.algorithm"] != ""
            return context
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.options |= ssl.OP_NO_RENEGOTIATION
        context.verify_mode = self._values["ssl.client.auth"] or ssl.CERT_NONE
        if context.verify_mode != ssl.CERT_NONE:
            if not trusted:  # the system's CAs would admit anyone who owns a domain
                raise ValueError("ssl.client.auth needs a trust store")
            context.load_verify_locations(cadata=trusted)
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        return context
