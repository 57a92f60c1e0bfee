"""An Apache Kafka with every kind of listener, and the credentials that clients need for them."""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trustme

from bench.servers import ApacheKafka, free_port
from tests.compat.batteries import TOOLS
from tests.kit.certificates import pem

USER, PASSWORD = "ann", "cor=rect horse"
LISTENERS: Final = ("SSL", "MUTUAL", "SASL_PLAINTEXT", "SASL_SSL")
SESSION_MS: Final = 1_500
"""The interval at which a client must re-authenticate."""


@dataclass(frozen=True)
class SecureKafka:
    """The listener addresses by name, and files for clients."""

    servers: dict[str, str]
    ca: str
    """PEM: the CA of the brokers."""
    certificate: str
    """PEM: a client certificate with its key."""


def token(subject: str, *, lifetime_s: float = 3600) -> str:
    """Return an unsigned token, which Kafka accepts by default."""
    now_s = time.time()

    def part(fields: dict[str, object]) -> str:
        return base64.urlsafe_b64encode(json.dumps(fields).encode()).decode().rstrip("=")

    return f"{part({'alg': 'none'})}.{part({'sub': subject, 'iat': now_s, 'exp': now_s + lifetime_s})}."


@contextmanager
def secure_kafka(directory: Path) -> Iterator[SecureKafka]:
    authority = trustme.CA()
    ca = authority.cert_pem.bytes().decode()
    (directory / "server.pem").write_text(pem(authority.issue_cert("localhost", "127.0.0.1")))
    (directory / "ca.pem").write_text(ca)
    ports = {name: free_port() for name in LISTENERS}
    protocols = "".join(f",{name}:{'SSL' if name == 'MUTUAL' else name}" for name in LISTENERS)
    logins = {
        "plain": f'plain.PlainLoginModule required user_{USER}="{PASSWORD}"',
        "scram-sha-256": "scram.ScramLoginModule required",
        "scram-sha-512": "scram.ScramLoginModule required",
        "oauthbearer": 'oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker"',
    }
    lines = [
        f"listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT{protocols}",
        "ssl.keystore.type=PEM",
        f"ssl.keystore.location={directory / 'server.pem'}",
        "ssl.truststore.type=PEM",
        f"ssl.truststore.location={directory / 'ca.pem'}",
        "listener.name.mutual.ssl.client.auth=required",
        "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
        f"connections.max.reauth.ms={SESSION_MS}",
    ]
    for listener in ("sasl_plaintext", "sasl_ssl"):
        for mechanism, login in logins.items():
            module = f"org.apache.kafka.common.security.{login};"
            lines.append(f"listener.name.{listener}.{mechanism}.sasl.jaas.config={module}")
    credentials = [
        f'{mechanism}=[name={USER},password="{PASSWORD}"]' for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512")
    ]
    kafka = ApacheKafka(
        directory / "kafka",
        TOOLS / "java" / "lib",
        format_options=[part for credential in credentials for part in ("--add-scram", credential)],
    )
    addresses = {"PLAINTEXT": kafka.port, **ports}
    every = ",".join(f"{name}://127.0.0.1:{port}" for name, port in addresses.items())
    lines += [f"listeners={every},CONTROLLER://127.0.0.1:{kafka.controller_port}", f"advertised.listeners={every}"]
    kafka.settings = "".join(f"{line}\n" for line in lines)
    kafka.start()
    try:
        yield SecureKafka(
            servers={name: f"127.0.0.1:{port}" for name, port in addresses.items()},
            ca=ca,
            certificate=pem(authority.issue_cert("ann@example.org", common_name="ann")),
        )
    finally:
        kafka.kill()
