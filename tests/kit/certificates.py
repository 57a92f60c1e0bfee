"""A certificate authority for tests. Its stores are PEM files that brokers and all clients read."""

from __future__ import annotations

import ssl
import subprocess
from pathlib import Path
from typing import Any

import trustme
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


class Authority:
    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory, self._authority = directory, trustme.CA()
        self.trust_store = str(directory / "ca.pem")
        self._authority.cert_pem.write_to_path(self.trust_store)

    def issue(self, name: str, *, hosts: tuple[str, ...] = ("localhost", "127.0.0.1"), **options: Any) -> str:
        """Write or replace the key store of `name`, and return its path."""
        new = self._directory / "new"
        new.write_text(pem(self._authority.issue_cert(*hosts, common_name=name, **options)))
        return str(new.replace(self._directory / f"{name}.pem"))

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
        if key_store is not None:
            context.load_cert_chain(key_store)
        return context
