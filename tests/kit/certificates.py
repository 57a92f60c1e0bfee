"""A certificate authority for tests. Its stores are PEM files that brokers and all clients read."""

from __future__ import annotations

import ssl
import subprocess
from pathlib import Path
from typing import Any

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key


def pem(certificate: trustme.LeafCert) -> str:
    """Key and certificates as Kafka reads them: PKCS #8."""
    key = load_pem_private_key(certificate.private_key_pem.bytes(), None)
    text = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    return text + "".join(blob.bytes().decode() for blob in certificate.cert_chain_pems)


def plain_authority(directory: Path) -> tuple[Path, Path]:
    """Create a CA and a localhost key store as most tutorials do: `openssl req -x509` sets no key usage."""
    new_key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    script = f"""
        openssl req -x509 {new_key} -subj /CN=plain -keyout ca-key.pem -out ca.pem
        openssl req {new_key} -subj /CN=localhost -keyout server.pem -out server.csr
        echo subjectAltName=DNS:localhost,IP:127.0.0.1 > names
        openssl x509 -req -in server.csr -CA ca.pem -CAkey ca-key.pem -set_serial 1 -extfile names >> server.pem
    """
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True, capture_output=True)
    return directory / "ca.pem", directory / "server.pem"


def as_version_1(certificate: x509.Certificate, issuer_key: ec.EllipticCurvePrivateKey) -> x509.Certificate:
    """Sign a certificate again without its version and extensions. `cryptography` builds only version 3."""

    def element(tag: int, content: bytes) -> bytes:
        size = len(content).to_bytes((len(content).bit_length() + 7) // 8)
        return bytes([tag, *([0x80 | len(size)] if len(content) > 127 else [])]) + size + content

    def children(der: bytes) -> list[bytes]:
        found, at = [], 2 + max(der[1] - 0x80, 0)
        while at < len(der):
            extra = max(der[at + 1] - 0x80, 0)
            end = at + 2 + extra + (int.from_bytes(der[at + 2 : at + 2 + extra]) if extra else der[at + 1])
            found.append(der[at:end])
            at = end
        return found

    fields = children(certificate.tbs_certificate_bytes)[1:7]  # from the serial number to the public key
    signed = element(0x30, b"".join(fields))
    signature = element(0x03, b"\0" + issuer_key.sign(signed, ec.ECDSA(hashes.SHA256())))
    return x509.load_der_x509_certificate(element(0x30, signed + fields[1] + signature))


class Authority:
    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory, self._authority = directory, trustme.CA()
        self.trust_store = str(directory / "ca.pem")
        self._authority.cert_pem.write_to_path(self.trust_store)

    def issue(
        self, name: str, *, hosts: tuple[str, ...] = ("localhost", "127.0.0.1"), version: int = 3, **options: Any
    ) -> str:
        """Write or replace the key store of `name`, and return its path. X.509 version 1 has no `hosts`."""
        new, issued = self._directory / "new", self._authority.issue_cert(*hosts, common_name=name, **options)
        if version == 1:
            issued.cert_chain_pems = [trustme.Blob(self._as_version_1(issued.cert_chain_pems[0]))]
        new.write_text(pem(issued))
        return str(new.replace(self._directory / f"{name}.pem"))

    def downgrade(self) -> None:
        """Replace this authority's own certificate with one of X.509 version 1."""
        Path(self.trust_store).write_bytes(self._as_version_1(self._authority.cert_pem))

    def _as_version_1(self, certificate: trustme.Blob) -> bytes:
        key = load_pem_private_key(self._authority.private_key_pem.bytes(), None)
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        return as_version_1(x509.load_pem_x509_certificate(certificate.bytes()), key).public_bytes(Encoding.PEM)

    def node_settings(self, **options: Any) -> dict[str, str]:
        """The stores of a broker whose principal is `User:node`."""
        return {
            "ssl.keystore.location": self.issue("node", **options),
            "ssl.truststore.location": self.trust_store,
            "ssl.principal.mapping.rules": "RULE:^CN=([^,]*),.*$/$1/",
        }

    def client_settings(self, name: str) -> dict[str, Any]:
        """Keywords for `ottla.client`."""
        return {
            "security_protocol": "SSL",
            "ssl_ca_location": self.trust_store,
            "ssl_certificate_location": self.issue(name),
        }

    def context(self, key_store: str | None = None) -> ssl.SSLContext:
        """Return a TLS context for a raw client that trusts this authority."""
        context = ssl.create_default_context(cafile=self.trust_store)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the default since Python 3.13, which rejects version 1
        if key_store is not None:
            context.load_cert_chain(key_store)
        return context
