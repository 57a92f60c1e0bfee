"""Identity providers for tests: MIT's Kerberos KDC, and NAV's OpenID Connect server."""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from ottla._auth.jaas import KERBEROS_MODULE
from ottla.testing.cluster import free_ports
from tests.kit.waiting import wait_until

HERE: Final = Path(__file__).parent
INSTALLED: Final = HERE.parents[1] / ".tools" / "systems"
REALM: Final = "OTTLA.TEST"


def install(name: str) -> None:
    subprocess.run([HERE / "install.sh", name], check=True)


@contextmanager
def _serving(command: Sequence[str], port: int, log: Path, **environment: str) -> Iterator[None]:
    def is_up() -> bool:
        assert process.poll() is None, log.read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with (
        log.open("wb") as output,
        subprocess.Popen(command, stdout=output, stderr=output, env=os.environ | environment) as process,
    ):
        try:
            wait_until(is_up, timeout_s=180)
            yield
        finally:
            process.kill()


class Realm:
    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def keytab(self, principal: str) -> str:
        """Return the keytab of a principal; creates both at the first call."""
        path = self._directory / f"{principal.replace('/', '-')}.keytab"
        if not path.exists():
            for query in (["addprinc", "-randkey"], ["ktadd", "-k", str(path)]):
                subprocess.run(["kadmin.local", *query, principal], check=True, capture_output=True)
        return str(path)

    def login(self, principal: str) -> str:
        """The value of `sasl.jaas.config`."""
        options = f'keyTab="{self.keytab(principal)}" principal="{principal}@{REALM}"'
        return f'{KERBEROS_MODULE} required useKeyTab=true storeKey=true serviceName="kafka" {options};'


@contextmanager
def kdc(directory: Path) -> Iterator[Realm]:
    """Run a KDC. Meanwhile this process and its children use its realm."""
    install("kerberos")
    (port,) = free_ports(1)
    config = directory / "krb5.conf"
    config.write_text(f"""[libdefaults]
default_realm = {REALM}
dns_lookup_kdc = false
dns_lookup_realm = false
dns_canonicalize_hostname = false
qualify_shortname = ""
rdns = false
udp_preference_limit = 1
[realms]
{REALM} = {{
  kdc = 127.0.0.1:{port}
  kdc_listen = 127.0.0.1:{port}
  kdc_tcp_listen = 127.0.0.1:{port}
  database_name = {directory}/principals
  key_stash_file = {directory}/stash
}}
""")
    with pytest.MonkeyPatch.context() as patched:
        patched.setenv("PATH", f"{os.environ['PATH']}:/usr/sbin")
        patched.setenv("KRB5_CONFIG", str(config))
        patched.setenv("KRB5_KDC_PROFILE", str(config))
        patched.setenv("KRB5CCNAME", f"FILE:{directory}/tickets")
        patched.setenv("KRB5RCACHEDIR", str(directory))
        patched.setenv("JAVA_TOOL_OPTIONS", f"-Djava.security.krb5.conf={config}", prepend=" ")
        subprocess.run(["kdb5_util", "create", "-s", "-P", "master"], check=True, capture_output=True)
        with _serving(["krb5kdc", "-n"], port, directory / "kdc.log"):
            yield Realm(directory)


@contextmanager
def oidc_server(directory: Path) -> Iterator[str]:
    """Yield the server's URL. Each path below it is an issuer with its own keys; a token's scope is its audience."""
    install("oidc")
    (port,) = free_ports(1)
    java = ["java", "-Xmx200m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{INSTALLED}/oidc/lib/*"]
    command = [*java, "no.nav.security.mock.oauth2.StandaloneMockOAuth2ServerKt"]
    with _serving(command, port, directory / "oidc.log", SERVER_HOSTNAME="127.0.0.1", SERVER_PORT=str(port)):
        yield f"http://127.0.0.1:{port}"
