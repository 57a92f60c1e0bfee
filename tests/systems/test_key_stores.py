"""The broker and our client read the stores that Java's keytool makes, and name a certificate's owner as Java does."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
import trio

from ottla.client import Admin
from ottla.client._admin.topics import NewTopic
from ottla.testing.broker import EmbeddedBroker
from tests.kit.secure_cluster import ACLS

pytestmark = pytest.mark.soak

SUBJECT = r"CN=ann\=\#1, EMAILADDRESS=ann@example.org, SERIALNUMBER=7, O=Example\, Inc., DC=example, C=DE"
PRINT_NAME = """class Name { public static void main(String[] a) {
    System.out.print(new javax.security.auth.x500.X500Principal(a[0]).getName()); } }"""


@pytest.mark.parametrize(("kind", "algorithm", "key_password"), [("JKS", "RSA", "another"), ("PKCS12", "EC", "secret")])
def test_mutual_tls_with_the_stores_of_keytool(tmp_path: Path, kind: str, algorithm: str, key_password: str) -> None:
    def keytool(arguments: str, *more: str) -> None:
        command = f"keytool -J-XX:TieredStopAtLevel=1 {arguments} -storetype {kind} -storepass secret -alias own"
        subprocess.run([*command.split(), *more], cwd=tmp_path, check=True, capture_output=True)

    keytool(
        f"-genkeypair -keystore keys -keyalg {algorithm} -keypass {key_password} -ext san=ip:127.0.0.1",
        "-dname",
        SUBJECT,
    )
    keytool("-exportcert -keystore keys -file certificate")
    keytool("-importcert -keystore trusted -file certificate -noprompt")
    (tmp_path / "Name.java").write_text(PRINT_NAME)
    name = subprocess.check_output(["java", tmp_path / "Name.java", SUBJECT], text=True)
    stores = {
        "ssl.keystore.type": kind,
        "ssl.keystore.location": str(tmp_path / "keys"),
        "ssl.keystore.password": "secret",
        "ssl.key.password": key_password,
        "ssl.truststore.location": str(tmp_path / "trusted"),
        "ssl.truststore.password": "secret",
    }
    settings = {"listeners": "SSL://127.0.0.1:0", "ssl.client.auth": "required", "super.users": f"User:{name}"}

    async def create(config: dict[str, str]) -> None:
        async with Admin(config) as admin:
            await admin.topics.create([NewTopic(name="allowed", partitions=1)])

    with EmbeddedBroker(tmp_path / "data", settings=ACLS | stores | settings) as broker:
        client = stores | {"bootstrap.servers": f"127.0.0.1:{broker.port}", "security.protocol": "SSL"}
        trio.run(create, client)
        with pytest.raises(ValueError, match="password is wrong"):
            trio.run(create, client | {"ssl.keystore.password": "wrong"})
