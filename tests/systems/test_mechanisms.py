"""Four clients and the cluster's own nodes log in by every mechanism, with a real KDC and a real OIDC server."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import pytest
import trio

from ottla._auth.jaas import OAUTH_MODULE, PLAIN_MODULE, SASL_MECHANISMS, SCRAM_MODULE
from ottla._auth.kerberos import KerberosLogin
from ottla._http.oauth import ClientCredentials
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.versions import ApiKey
from ottla.client import Consumer, Producer
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.broker import BrokerFailed, BrokerProcess
from ottla.testing.cluster import free_ports
from tests.compat.tools import JavaTools
from tests.kit.certificates import Authority
from tests.kit.secure_cluster import ACLS, PATIENCE_S, node_login, secure_cluster, use_every_link
from tests.kit.waiting import wait_until
from tests.kit.wire import Connection
from tests.systems.identity import INSTALLED, REALM, Realm, install, kdc, oidc_server

pytestmark = pytest.mark.soak

PASSWORD: Final = "secret-of-alice"
WAYS: Final = ("certificate", *SASL_MECHANISMS, "token")


@dataclass
class Site:
    """A broker at which `User:alice`, and no other ordinary user, may use the topics that begin with `open`."""

    broker: BrokerProcess
    sasl_port: int
    authority: Authority
    realm: Realm
    issuer: str
    java: JavaTools
    token: tuple[str, str] = ("", "")

    def server(self, way: str) -> str:
        return f"localhost:{self.broker.port if way == 'certificate' else self.sasl_port}"

    def properties(self, way: str, user: str = "alice") -> dict[str, str]:
        """A client's settings by Java's names."""
        common = {"ssl.truststore.type": "PEM", "ssl.truststore.location": self.authority.trust_store}
        if way == "certificate":
            return common | {
                "security.protocol": "SSL",
                "ssl.keystore.type": "PEM",
                "ssl.keystore.location": self.authority.issue(user),
            }
        common |= {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-256" if way == "token" else way}
        if way == "OAUTHBEARER":
            common["sasl.oauthbearer.token.endpoint.url"] = f"{self.issuer}/token"
            login = f'{OAUTH_MODULE} required clientId="{user}" clientSecret="{PASSWORD}" scope="kafka";'
        elif way == "GSSAPI":
            login = self.realm.login(user)
        elif way == "token":
            login = f'{SCRAM_MODULE} required username="{self.token[0]}" password="{self.token[1]}" tokenauth="true";'
        else:
            login = (
                f'{PLAIN_MODULE if way == "PLAIN" else SCRAM_MODULE} required username="{user}" password="{PASSWORD}";'
            )
        return common | {"sasl.jaas.config": login}

    def tool(self, name: str, arguments: str, *, way: str = "certificate", user: str = "admin", **options: Any) -> str:
        properties = self.properties(way, user)
        if way == "OAUTHBEARER":
            properties["sasl.login.callback.handler.class"] = OAUTH_MODULE.replace("Module", "CallbackHandler")
        file = self.broker.data_dir.with_name("client.properties")
        file.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
        return self.java.run(
            name, "--bootstrap-server", self.server(way), "--command-config", str(file), *arguments.split(), **options
        )

    def new_token(self) -> tuple[str, str]:
        made = self.tool("delegation-tokens", "--create --max-life-time-period -1", way="PLAIN", user="alice")
        return re.findall(r"(\S+)\s+(\S+==)\s+User:alice", made)[0]

    def wait_logged(self, pattern: str) -> None:
        read = self.broker.output_path.read_text
        wait_until(lambda: re.search(pattern, read()), read)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("mechanisms")
    with kdc(directory) as realm, oidc_server(directory) as url, pytest.MonkeyPatch.context() as patched:
        authority, issuer, (port,) = Authority(directory), f"{url}/company", free_ports(1)
        allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={issuer}/token"
        patched.setenv("JAVA_TOOL_OPTIONS", f"{allowed} -XX:TieredStopAtLevel=1", prepend=" ")
        settings = {
            **ACLS,
            **authority.node_settings(),
            "listeners": f"SSL://localhost:0,SASL_SSL://localhost:{port}",
            "advertised.listeners": f"SASL_SSL://localhost:{port}",
            "listener.name.ssl.ssl.client.auth": "required",
            "sasl.enabled.mechanisms": ",".join(SASL_MECHANISMS),
            "listener.name.sasl_ssl.plain.sasl.jaas.config": f'{PLAIN_MODULE} required user_alice="{PASSWORD}";',
            "listener.name.sasl_ssl.gssapi.sasl.jaas.config": realm.login("kafka/localhost"),
            "listener.name.sasl_ssl.oauthbearer.sasl.jaas.config": f"{OAUTH_MODULE} required;",
            "sasl.oauthbearer.expected.issuer": issuer,
            "sasl.oauthbearer.expected.audience": "kafka",
            "group.initial.rebalance.delay.ms": "0",
            "delegation.token.secret.key": "secret-of-the-tokens",
        }
        with BrokerProcess(directory / "data", settings=settings) as broker, JavaTools() as java:
            site = Site(broker, port, authority, realm, issuer, java)
            site.tool(
                "acls", "--add --allow-principal User:alice --topic open --group open --resource-pattern-type prefixed"
            )
            for bits in (256, 512):
                site.tool("configs", f"--alter --user alice --add-config SCRAM-SHA-{bits}=[password={PASSWORD}]")
            site.token = site.new_token()
            yield site
        assert not re.search(f"secret-of|eyJ|{re.escape(site.token[1])}| ERROR ", broker.output_path.read_text())


def by_ottla(site: Site, way: str, topic: str, changes: dict[str, str] | None = None) -> str:
    config = site.properties(way) | {"bootstrap.servers": site.server(way)} | (changes or {})

    async def main() -> str:
        with trio.fail_after(PATIENCE_S):
            async with Producer(config) as producer:
                await producer.send_and_wait(topic, b"hello")
            async with Consumer(config, auto_offset_reset="earliest") as consumer:
                await consumer.assign([(topic, 0)])
                while not (records := await consumer.poll(1_000)):
                    pass
                return records[0].value.decode()

    return trio.run(main)


def by_java(site: Site, way: str, topic: str) -> str:
    site.tool("console-producer", f"--topic {topic} --sync", way=way, user="alice", text="hello\n")
    arguments = f"--topic {topic} --group {topic} --from-beginning --max-messages 1"
    return site.tool("console-consumer", arguments, way=way, user="alice")


def by_franz_go(site: Site, way: str, topic: str) -> str:
    install("franz_login")
    user, secret = {
        "certificate": ("alice", site.authority.issue("alice")),
        "GSSAPI": ("alice", site.realm.keytab("alice")),
        "OAUTHBEARER": ("alice", ClientCredentials(f"{site.issuer}/token", "alice", PASSWORD, scope="kafka")()),
        "token": site.token,
    }.get(way, ("alice", PASSWORD))
    command = [INSTALLED / "franz_login", site.server(way), topic, site.authority.trust_store, way, user, secret]
    return subprocess.check_output(command, text=True, timeout=PATIENCE_S)


def _librdkafka(site: Site, way: str) -> dict[str, str]:
    common = {"bootstrap.servers": site.server(way), "ssl.ca.location": site.authority.trust_store}
    if way == "certificate":
        store = site.authority.issue("alice")
        return common | {"security.protocol": "SSL", "ssl.certificate.location": store, "ssl.key.location": store}
    own = {
        "GSSAPI": {"sasl.kerberos.keytab": site.realm.keytab("alice"), "sasl.kerberos.principal": "alice"},
        "OAUTHBEARER": {
            "sasl.oauthbearer.method": "oidc",
            "sasl.oauthbearer.token.endpoint.url": f"{site.issuer}/token",
            "sasl.oauthbearer.client.id": "alice",
            "sasl.oauthbearer.client.secret": PASSWORD,
            "sasl.oauthbearer.scope": "kafka",
        },
    }.get(way, {"sasl.username": "alice", "sasl.password": PASSWORD})
    return common | own | {"security.protocol": "SASL_SSL", "sasl.mechanism": way}


def by_kcat(site: Site, way: str, topic: str) -> str:
    kcat = ["kcat", "-t", topic, *(f"-X{key}={value}" for key, value in _librdkafka(site, way).items())]
    subprocess.run([*kcat, "-P"], input=b"hello\n", check=True, timeout=PATIENCE_S)
    return subprocess.check_output([*kcat, "-C", "-c1"], text=True, timeout=PATIENCE_S)


def by_confluent_kafka(site: Site, way: str, topic: str) -> str:
    import confluent_kafka

    producer = confluent_kafka.Producer(_librdkafka(site, way))
    producer.produce(topic, b"hello")
    assert producer.flush(PATIENCE_S) == 0
    consumer = confluent_kafka.Consumer(_librdkafka(site, way) | {"group.id": topic, "enable.auto.commit": False})
    try:
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        return consumer.poll(PATIENCE_S).value().decode()
    finally:
        consumer.close()


# librdkafka has no delegation tokens. Its wheel is built without Kerberos, and Debian's build (kcat) without OIDC.
LACKS: Final = {by_kcat: ("token", "OAUTHBEARER"), by_confluent_kafka: ("token", "GSSAPI")}


@pytest.mark.parametrize(
    ("client", "way"),
    [(c, way) for c in (by_ottla, by_java, by_franz_go, *LACKS) for way in WAYS if way not in LACKS.get(c, ())],
)
def test_a_client_logs_in_produces_and_consumes(site: Site, client: Any, way: str) -> None:
    topic = f"open-{client.__name__}-{way}"
    site.tool("topics", f"--create --topic {topic}")
    assert "hello" in client(site, way, topic).split()


@pytest.mark.parametrize("way", WAYS)
def test_acls_hold_for_every_mechanism(site: Site, way: str) -> None:
    with pytest.raises(KafkaError) as rejected:
        by_ottla(site, way, f"closed-{way}")
    assert rejected.value.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED
    site.wait_logged(f"denied principal=User:alice .*closed-{way}")


def test_tokens_of_another_issuer_or_audience_are_rejected(site: Site) -> None:
    for changes, reason in (
        ({"sasl.oauthbearer.token.endpoint.url": f"{site.issuer}-other/token"}, "key"),
        ({"sasl.jaas.config": f"{OAUTH_MODULE} required clientId=alice clientSecret=x scope=other;"}, "aud"),
    ):
        with pytest.raises(KafkaError, match="invalid credentials"):
            by_ottla(site, "OAUTHBEARER", "open", changes)
        site.wait_logged(f"authentication_failed .*OAUTHBEARER .*{reason}")


def test_kerberos_rejects_replays_and_tickets_for_other_services(site: Site) -> None:
    def first_token(service: str) -> bytes:
        site.realm.keytab(f"{service}/localhost")
        return next(
            KerberosLogin(service=service, principal="alice", keytab=site.realm.keytab("alice")).begin("localhost")
        )

    def outcome(token: bytes) -> ErrorCode:
        with Connection(("127.0.0.1", site.sasl_port)) as connection:
            connection.socket = site.authority.context().wrap_socket(connection.socket, server_hostname="localhost")
            connection.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="GSSAPI"))
            return connection.call(ApiKey.SASL_AUTHENTICATE, 2, SaslAuthenticateRequest(auth_bytes=token)).error_code

    token = first_token("kafka")
    assert outcome(token) is ErrorCode.NONE
    assert {outcome(bad) for bad in (token, first_token("web"), b"", b"hello")} == {
        ErrorCode.SASL_AUTHENTICATION_FAILED
    }
    site.wait_logged("authentication_failed .*replay")


def test_our_client_uses_the_tickets_of_kinit(site: Site) -> None:
    cached = {"sasl.jaas.config": "com.sun.security.auth.module.Krb5LoginModule required useTicketCache=true;"}
    subprocess.run(["kdestroy"], check=True)
    with pytest.raises(KafkaError, match="Cannot get a Kerberos ticket"):
        by_ottla(site, "GSSAPI", "open-kinit", cached)
    subprocess.run(["kinit", "-kt", site.realm.keytab("alice"), "alice"], check=True)
    assert by_ottla(site, "GSSAPI", "open-kinit", cached) == "hello"


def test_a_broker_without_its_kerberos_key_does_not_start(site: Site, tmp_path: Path) -> None:
    login = site.realm.login("alice").replace("alice@", "kafka/localhost@")
    with pytest.raises(BrokerFailed, match="has no key for kafka/localhost"):
        BrokerProcess(
            tmp_path / "data", settings={"listeners": "SASL_PLAINTEXT://127.0.0.1:0", "sasl.jaas.config": login}
        ).start()


def test_kafkas_tools_manage_acls_users_quotas_and_tokens(site: Site) -> None:
    acl = "--deny-principal User:bob --deny-host 10.0.0.7 --operation Read --topic tools"
    site.tool("acls", f"--add {acl}")
    assert "principal=User:bob, host=10.0.0.7, operation=READ, permissionType=DENY" in site.tool("acls", "--list")
    site.tool("acls", f"--remove --force {acl}")
    assert "User:bob" not in site.tool("acls", "--list")
    for entity, key in (
        ("--user bob", "producer_byte_rate"),
        ("--user bob --client c", "request_percentage"),
        ("--ip 10.0.0.7", "connection_creation_rate"),
    ):
        site.tool("configs", f"--alter {entity} --add-config {key}=50")
        assert f"{key}=50" in site.tool("configs", f"--describe {entity}")
    assert "SCRAM-SHA-512=iterations=4096" in site.tool("configs", "--describe --user alice")
    token_id, hmac = site.new_token()
    alice: dict[str, Any] = {"way": "PLAIN", "user": "alice"}
    site.tool("delegation-tokens", f"--renew --renew-time-period -1 --hmac {hmac}", **alice)
    assert token_id in site.tool("delegation-tokens", "--describe --owner-principal User:alice", **alice)
    site.tool("delegation-tokens", f"--expire --expiry-time-period -1 --hmac {hmac}", **alice)
    assert token_id not in site.tool("delegation-tokens", "--describe --owner-principal User:alice", **alice)


@pytest.mark.parametrize("mechanism", ["GSSAPI", "OAUTHBEARER"])
def test_the_nodes_of_a_cluster_log_in_to_each_other(site: Site, tmp_path: Path, mechanism: str) -> None:
    oauth = f"{OAUTH_MODULE} required clientId=node clientSecret=x scope=kafka;"
    settings = node_login(mechanism, site.realm.login("kafka/127.0.0.1") if mechanism == "GSSAPI" else oauth) | {
        "sasl.kerberos.principal.to.local.rules": f"RULE:[2:$1@$0](kafka@{REALM})s/.*/node/",
        "sasl.oauthbearer.token.endpoint.url": f"{site.issuer}/token",
        "sasl.oauthbearer.expected.issuer": site.issuer,
        "sasl.oauthbearer.expected.audience": "kafka",
        "connections.max.reauth.ms": "3000",
    }
    with secure_cluster(tmp_path, site.authority, "SASL_SSL", settings) as cluster:
        trio.run(use_every_link, cluster.bootstrap_servers, site.authority.client_settings("admin"), "links")
