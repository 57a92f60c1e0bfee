"""A private certificate authority in a directory, for `ottla certs` and `--secure`.

The directory holds `ca.pem`, `ca-key.pem` and one PEM file per issued certificate, with its key. A key and its
certificate share a file, so a renewal replaces both atomically.
"""

from __future__ import annotations

import datetime
import ipaddress
import re
import stat
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, Literal

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

from ottla._common.private_files import check_owner, make_private, write_private

CA_FILE: Final = "ca.pem"
CA_KEY_FILE: Final = "ca-key.pem"
CA_DAYS: Final = 3650
NODE: Final = "node"
"""The common name of every node's certificate, so one entry in `super.users` covers a cluster."""

Kind = Literal["ca", "node", "server", "client"]
_USAGES: Final[dict[Kind, list[x509.ObjectIdentifier]]] = {
    "node": [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH],
    "server": [ExtendedKeyUsageOID.SERVER_AUTH],
    "client": [ExtendedKeyUsageOID.CLIENT_AUTH],
}
_BACKDATED: Final = datetime.timedelta(hours=1)
"""A new certificate is also valid on hosts whose clocks are this much behind."""
_HOST_NAME: Final = re.compile(r"(\*\.)?[A-Za-z0-9_][A-Za-z0-9_.-]{0,252}")


class CertificateError(ValueError):
    """The authority's files are unusable, or a certificate cannot be issued as requested."""


class Issued(Struct, frozen=True, kw_only=True):
    """A certificate in the authority's directory. `name` is its common name, and `days` its lifetime."""

    path: Path
    kind: Kind
    name: str
    hosts: tuple[str, ...]
    expires: datetime.datetime
    days: int


class Authority:
    """Issues and renews certificates. All methods block, and may raise `OSError`."""

    def __init__(self, directory: Path) -> None:
        """Open an existing authority, or raise `CertificateError`."""
        self.directory = directory.absolute()
        self.ca_path, key_path = self.directory / CA_FILE, self.directory / CA_KEY_FILE
        for path in (self.ca_path, key_path):
            if not path.exists():
                raise CertificateError(f"{path} does not exist. Restore it, or create a new CA with `ottla certs ca`.")
            check_owner(path)
        try:
            key = load_pem_private_key(key_path.read_bytes(), None)
            self._certificate = x509.load_pem_x509_certificate(self.ca_path.read_bytes())
        except (ValueError, TypeError) as error:
            raise CertificateError(f"{self.ca_path} or {key_path} is not unencrypted PEM. Restore them.") from error
        if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != self._certificate.public_key():
            raise CertificateError(f"{key_path} is not the key that Ottla created for {self.ca_path}. Restore it.")
        self._key = key

    @classmethod
    def create(cls, directory: Path, *, days: int = CA_DAYS) -> Authority:
        """Create an authority, and its directory if needed. A directory that others can write to is made private.

        Raises:
            CertificateError: The directory already has an authority, or is shared like `/tmp`.
        """
        directory.mkdir(0o700, parents=True, exist_ok=True)
        check_owner(directory)
        if (directory / CA_FILE).exists():
            raise CertificateError(
                f"{directory / CA_FILE} exists, and a new CA would invalidate its certificates. "
                "Use `ottla certs renew`, or another directory."
            )
        if (mode := directory.stat().st_mode) & (stat.S_IWGRP | stat.S_IWOTH):
            if mode & stat.S_ISVTX:  # closing it would lock its other users out
                raise CertificateError(f"{directory} is shared with other users. Use a new directory below it.")
            make_private(directory)
        key = ec.generate_private_key(ec.SECP256R1())
        write_private(directory / CA_KEY_FILE, _key_pem(key))
        certificate = _self_signed(_subject("Ottla CA"), key, days)
        write_private(directory / CA_FILE, certificate.public_bytes(Encoding.PEM))
        return cls(directory)

    def issue(
        self, file_name: str, kind: Kind, name: str, *, hosts: Iterable[str] = (), days: int, keep_access: bool = False
    ) -> Issued:
        """Write a new key and its certificate, replacing an existing file.

        A CA that would expire first is extended. It keeps its key and name, so older certificates stay valid.

        Args:
            file_name: The file's name in the authority's directory.
            kind: A node can accept and open connections, a server only accept them, and a client only open them.
            name: The common name.
            hosts: The DNS names and IP addresses of a node or server.
            days: The lifetime.
            keep_access: Keep the owner, the group and the permissions of the existing file.

        Raises:
            CertificateError: A host is invalid, or a client would get the name of the nodes.
        """
        if kind == "client" and name.lower() == NODE:
            raise CertificateError(f"The name {name!r} is reserved for nodes, which are super users. Choose another.")
        names = [_alternative_name(host) for host in dict.fromkeys(hosts)]
        if self._certificate.not_valid_after_utc < _now() + datetime.timedelta(days=days):
            self._certificate = _self_signed(self._certificate.subject, self._key, days + CA_DAYS)
            write_private(self.ca_path, self._certificate.public_bytes(Encoding.PEM), keep_access=True)
        key = ec.generate_private_key(ec.SECP256R1())
        builder = (
            _builder(_subject(name), self._certificate.subject, key, days)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage(_USAGES[kind]), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
        )
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        certificate, path = builder.sign(self._key, hashes.SHA256()), self.directory / file_name
        write_private(path, _key_pem(key) + certificate.public_bytes(Encoding.PEM), keep_access=keep_access)
        return _describe(path, certificate)

    def renew(self, old: Issued, *, days: int | None = None) -> Issued:
        """Replace a certificate and its key. The names stay the same, and by default so does the lifetime.

        Raises:
            CertificateError: Other users can write to the directory, and so choose who may read the new key.
        """
        if self.directory.stat().st_mode & (stat.S_IWGRP | stat.S_IWOTH):
            raise CertificateError(f"Other users can write to {self.directory}. Close it with `chmod go-w`.")
        return self.issue(old.path.name, old.kind, old.name, hosts=old.hosts, days=days or old.days, keep_access=True)

    def certificates(self, on_wrong_key: Callable[[Path], None] = lambda path: None) -> list[Issued]:
        """List the CA, and then the files with a certificate that it has signed and with that certificate's key.

        Certificates are public. Without the key as proof, a user who may write one file could have a node's
        certificate renewed into it. `on_wrong_key` is called for each file with another or an encrypted key.
        """
        found = [_describe(self.ca_path, self._certificate)]
        for path in sorted(self.directory.glob("*.pem")):
            data = path.read_bytes()
            try:
                certificate = x509.load_pem_x509_certificate(data)
                certificate.verify_directly_issued_by(self._certificate)
            except (ValueError, TypeError, InvalidSignature):
                continue
            if b"PRIVATE KEY-----" in data and certificate.public_key() != self._key.public_key():
                if _has_key(data, certificate):
                    found.append(_describe(path, certificate))
                else:
                    on_wrong_key(path)
        return found


def _has_key(pem: bytes, certificate: x509.Certificate) -> bool:
    """Return whether `pem` has the certificate's private key. The public key stored next to it proves nothing."""
    try:
        key = load_pem_private_key(pem, None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            return False
        derived = ec.derive_private_key(key.private_numbers().private_value, key.curve)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        return False
    return derived.public_key() == certificate.public_key()


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        if not _HOST_NAME.fullmatch(host):
            raise CertificateError(f"{host!r} is not a DNS name or an IP address. Give it without a port.") from None
        return x509.DNSName(host)


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, days: int
) -> x509.CertificateBuilder:
    now = _now()
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _BACKDATED)
        .not_valid_after(now + datetime.timedelta(days=days))
    )


def _self_signed(name: x509.Name, key: ec.EllipticCurvePrivateKey, days: int) -> x509.Certificate:
    usage = x509.KeyUsage(
        False, False, False, False, False, key_cert_sign=True, crl_sign=True, encipher_only=False, decipher_only=False
    )
    # Since Python 3.13, `ssl` requires the key usage and the key identifiers.
    return (
        _builder(name, name, key, days)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(usage, critical=True)
        .sign(key, hashes.SHA256())
    )


def _describe(path: Path, certificate: x509.Certificate) -> Issued:
    values = {type(extension.value): extension.value for extension in certificate.extensions}
    usages = list(values.get(x509.ExtendedKeyUsage, ()))
    kind: Kind = next((kind for kind, wanted in _USAGES.items() if wanted == usages), "server")
    return Issued(
        path=path,
        kind="ca" if path.name == CA_FILE else kind,
        name="".join(str(part.value) for part in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)),
        hosts=tuple(str(name.value) for name in values.get(x509.SubjectAlternativeName, ())),
        expires=certificate.not_valid_after_utc,
        days=(certificate.not_valid_after_utc - certificate.not_valid_before_utc).days,
    )
