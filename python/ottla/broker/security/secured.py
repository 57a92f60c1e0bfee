"""`ottla serve --secure`: TLS, SASL and authorization without configuration.

The first log directory holds a private certificate authority and the administrator's password, readable only by their
owner. Both are created once. The broker's certificate is reissued at every startup, so it does not expire unnoticed.
Clients use the generated `client.properties`.
"""

from __future__ import annotations

import datetime
import ipaddress
import os
import secrets
import socket
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import NameOID

from ottla._auth.jaas import PLAIN_MODULE
from ottla._config.properties import InvalidProperties, decode_properties, parse_properties
from ottla.broker.config import InvalidConfig
from ottla.broker.config.endpoints import Endpoint, parse_endpoints
from ottla.broker.config.protection import AUTHORIZER, STANDARD_AUTHORIZER
from ottla.broker.storage.data_dirs import SECURITY

ADMIN: Final = "admin"
LISTENER: Final = "SASL_SSL"
_AUTHORITY: Final = "ca.pem"
_AUTHORITY_KEY: Final = "ca-key.pem"
_SERVER: Final = "server.pem"
_CLIENT: Final = "client.properties"
_AUTHORITY_DAYS: Final = 3650
_SERVER_DAYS: Final = 730


def secure(settings: Mapping[str, str]) -> tuple[dict[str, str], Path]:
    """Return the settings with security enabled, and the path of `client.properties`. Blocking.

    Raises:
        InvalidConfig: The settings conflict with `--secure`.
        OSError: The files cannot be read or written.
    """
    for key in (AUTHORIZER, "ssl.keystore.location", "sasl.enabled.mechanisms"):
        if key in settings:
            raise InvalidConfig(f"--secure sets {key} itself: remove the setting or the option.")
    if "," in settings.get("controller.quorum.voters", "") or settings.get("process.roles") in ("broker", "controller"):
        raise InvalidConfig(
            "--secure is for a single broker: the nodes of a cluster need one certificate authority in common. "
            "docs/security.md shows their settings."
        )
    directory = Path((settings.get("log.dirs") or settings["log.dir"]).split(",")[0].strip()) / SECURITY
    directory.mkdir(parents=True, exist_ok=True)
    directory = directory.absolute()
    listeners = parse_endpoints(settings.get("listeners", ""))
    if [listener.name for listener in listeners] not in (["PLAINTEXT"], [LISTENER]):
        raise InvalidConfig("--secure is for a broker with one listener.")
    (listener,) = listeners
    is_first_start = not (directory / _CLIENT).exists()
    password = _password(directory)
    # Only the first startup writes the address before binding. Later, another broker may be using this directory.
    if is_first_start and listener.port:
        write_address(directory / _CLIENT, listener)
    hosts = {listener.host, *(e.host for e in parse_endpoints(settings.get("advertised.listeners", "")))}
    _make_certificates(directory, hosts)
    login = f'{PLAIN_MODULE} required user_{ADMIN}="{password}";'
    secured = dict(settings) | {
        "listeners": str(Endpoint(name=LISTENER, host=listener.host, port=listener.port)),
        "security.inter.broker.protocol": LISTENER,
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
        f"listener.name.{LISTENER.lower()}.plain.sasl.jaas.config": login,
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(directory / _SERVER),
        AUTHORIZER: STANDARD_AUTHORIZER,
        "super.users": f"User:{ADMIN}",
    }
    if "advertised.listeners" in settings:
        secured["advertised.listeners"] = settings["advertised.listeners"].replace("PLAINTEXT://", f"{LISTENER}://")
    return secured, directory / _CLIENT


def write_address(path: Path, listener: Endpoint) -> str:
    """Set `bootstrap.servers` in `client.properties` and return the file's text. Blocking. May raise OSError."""
    host = "localhost" if listener.host in ("", "0.0.0.0", "::") else listener.host
    address = str(Endpoint(name=LISTENER, host=host, port=listener.port)).removeprefix(f"{LISTENER}://")
    text = decode_properties(path.read_bytes())
    if parse_properties(text).get("bootstrap.servers") != address:
        others = [line for line in text.splitlines() if not line.lstrip().startswith("bootstrap.servers")]
        text = "".join(f"{line}\n" for line in (f"bootstrap.servers={address}", *others))
        _write(path, text.encode())
    return text


def _password(directory: Path) -> str:
    """Return the administrator's password from `client.properties`. Create the file if it is missing."""
    path = directory / _CLIENT
    if path.exists():
        try:
            line = parse_properties(decode_properties(path.read_bytes())).get("sasl.jaas.config", "")
        except InvalidProperties as error:
            raise InvalidConfig(f"{path}: {error}") from error
        _, _, password = line.partition('password="')
        if password.endswith('";'):
            return password.removesuffix('";')
        raise InvalidConfig(f"{path} has no password: remove the file to generate a new one.")
    password = secrets.token_urlsafe(24)
    lines = {
        "security.protocol": LISTENER,
        "sasl.mechanism": "PLAIN",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(directory / _AUTHORITY),
        "sasl.jaas.config": f'{PLAIN_MODULE} required username="{ADMIN}" password="{password}";',
    }
    _write(path, "".join(f"{key}={value}\n" for key, value in lines.items()).encode())
    return password


def _write(path: Path, data: bytes) -> None:
    """Atomically write a file that only its owner can read."""
    made = path.with_name(f"{path.name}.new")
    made.unlink(missing_ok=True)  # a file or link that is already there would keep its permissions
    descriptor = os.open(made, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    made.replace(path)


def _pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _make_certificates(directory: Path, hosts: Iterable[str]) -> None:
    """Create the certificate authority unless it exists, and issue a certificate for the broker's host names."""
    authority, authority_key = directory / _AUTHORITY, directory / _AUTHORITY_KEY
    if not authority.exists() or not authority_key.exists():
        key = ec.generate_private_key(ec.SECP256R1())
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Ottla's own authority")])
        made = _certificate(name, name, key.public_key(), _AUTHORITY_DAYS)
        made = made.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        # Since Python 3.13, `ssl` requires the key usage and the key identifiers.
        made = made.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        usage = x509.KeyUsage(
            False,
            False,
            False,
            False,
            False,
            key_cert_sign=True,
            crl_sign=True,
            encipher_only=False,
            decipher_only=False,
        )
        made = made.add_extension(usage, critical=True)
        _write(authority_key, _pem(key))
        _write(authority, made.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM))
    signer = load_pem_private_key(authority_key.read_bytes(), None)
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    issuer = x509.load_pem_x509_certificate(authority.read_bytes())
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Ottla")])
    made = _certificate(name, issuer.subject, key.public_key(), _SERVER_DAYS)
    names = [
        _alternative(host) for host in sorted({"localhost", "127.0.0.1", "::1", socket.gethostname(), *hosts} - {""})
    ]
    made = made.add_extension(x509.SubjectAlternativeName(names), critical=False)
    made = made.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    made = made.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    _write(directory / _SERVER, _pem(key) + made.sign(signer, hashes.SHA256()).public_bytes(Encoding.PEM))


def _alternative(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _certificate(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, days: int
) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(days=days))
    )
