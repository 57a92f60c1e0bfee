"""A broker's TLS listeners: certificates and their renewal, changed settings, and clients that misbehave."""

from __future__ import annotations

import contextlib
import datetime
import random
import re
import socket
import ssl
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla._protocol.messages import alter_configs, incremental_alter_configs
from ottla._protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config import BrokerConfig, InvalidConfig, ResourceType
from ottla.broker.security.listener_security import ListenerSecurity, controller_security
from ottla.broker.security.secured import secure
from ottla.broker.security.tls import ClientTls, ListenerTls
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import free_ports
from tests.kit import login_fuzzing
from tests.kit.certificates import Authority
from tests.kit.secure_cluster import ACLS
from tests.kit.waiting import wait_until
from tests.kit.wire import ClosedByBroker, Connection


class Site:
    def __init__(self, directory: Path) -> None:
        self.authority = Authority(directory)
        self.admin = self.authority.issue("admin")
        *ports, self.http_port = free_ports(4)
        self.ports = dict(zip(("SSL", "LOGIN", "CONTROLLER"), ports, strict=True))
        settings = {
            **ACLS,
            **self.authority.node_settings(),
            "node.id": "1",
            "controller.quorum.voters": f"1@127.0.0.1:{self.ports['CONTROLLER']}",
            "listeners": ",".join(f"{name}://127.0.0.1:{port}" for name, port in self.ports.items()),
            "listener.security.protocol.map": "SSL:SSL,LOGIN:SASL_SSL,CONTROLLER:SASL_SSL",
            "ssl.client.auth": "required",
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
            "sasl.mechanism.controller.protocol": "PLAIN",
            "sasl.jaas.config": login_fuzzing.LOGIN,
            "connection.failed.authentication.delay.ms": "0",
            "broker.session.timeout.ms": "60000",
            "ottla.http.listeners": f"HTTP://127.0.0.1:{self.http_port}",
        }
        self.broker = BrokerProcess(directory / "data", port=ports[0], settings=settings)
        self.log = self.broker.output_path.read_text

    @contextlib.contextmanager
    def connect(self, listener: str = "SSL", context: ssl.SSLContext | None = None) -> Iterator[Connection]:
        with Connection(("127.0.0.1", self.ports[listener])) as connection:
            context = context or self.authority.context(self.admin)
            connection.socket = context.wrap_socket(connection.socket, server_hostname="localhost")
            yield connection


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    site = Site(tmp_path_factory.mktemp("tls"))
    with site.broker:
        yield site


def is_served(connection: Connection) -> bool:
    return bool(connection.call(ApiKey.METADATA, 9, MetadataRequest(topics=())).brokers)


def client_hello(site: Site) -> bytes:
    output = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        site.authority.context().wrap_bio(ssl.MemoryBIO(), output, server_hostname="localhost").do_handshake()
    return output.read()


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_only_a_valid_certificate_is_accepted_and_the_log_gives_the_reason(
    site: Site, version: ssl.TLSVersion, tmp_path: Path
) -> None:
    def is_served_with(key_store: str | None) -> bool:
        context = site.authority.context(key_store)
        context.maximum_version = version
        with contextlib.suppress(OSError, ClosedByBroker), site.connect(context=context) as connection:
            return is_served(connection)
        return False

    assert is_served_with(site.admin)
    assert not is_served_with(None)
    assert not is_served_with(Authority(tmp_path).issue("admin"))
    assert not is_served_with(site.authority.issue("old", not_after=datetime.datetime(2020, 1, 1)))
    wait_until(lambda: all(why in site.log() for why in ("no certificates", "UnknownIssuer", "expired")), site.log)


def test_stalled_handshakes_do_not_block_other_clients(site: Site) -> None:
    hello = client_hello(site)
    with contextlib.ExitStack() as stack:
        for length in range(0, len(hello) + 50, 5):
            stack.enter_context(socket.create_connection(("127.0.0.1", site.ports["SSL"]))).sendall(hello[:length])
        with site.connect() as connection:
            assert is_served(connection)


def test_a_renewed_certificate_is_used_without_a_restart_and_its_expiry_is_reported(site: Site) -> None:
    end = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(days=3)

    def is_reported() -> bool:
        with urllib.request.urlopen(f"http://127.0.0.1:{site.http_port}/metrics") as page:
            found = re.findall(r'ottla_certificate_expiry_seconds\{listener="(\w+)"\} (\d+)', page.read().decode())
        return dict(found) == dict.fromkeys(site.ports, str(int(end.timestamp())))

    with site.connect() as old:
        site.authority.issue("node", not_after=end)
        wait_until(is_reported)
        assert is_served(old)
    for listener in site.ports:
        with site.connect(listener) as new:
            assert ssl.cert_time_to_seconds(new.socket.getpeercert()["notAfter"]) == end.timestamp()
    wait_until(lambda: "certificate_expires listener=SSL days=2" in site.log())


def alter(site: Site, broker: str, name: str, value: str, *, legacy: bool = False) -> ErrorCode:
    module = alter_configs if legacy else incremental_alter_configs
    change = module.AlterableConfig(name=f"listener.name.{name}", value=value)
    resources = (
        module.AlterConfigsResource(resource_type=ResourceType.BROKER, resource_name=broker, configs=(change,)),
    )
    request = (module.AlterConfigsRequest if legacy else module.IncrementalAlterConfigsRequest)(resources=resources)
    with site.connect() as connection:
        (response,) = connection.call(
            ApiKey.ALTER_CONFIGS if legacy else ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request
        ).responses
    assert "hidden" not in (response.error_message or "")
    return response.error_code


def described(site: Site) -> str:
    resource = DescribeConfigsResource(resource_type=ResourceType.BROKER, resource_name="1", configuration_keys=None)
    with site.connect() as connection:
        request = DescribeConfigsRequest(resources=(resource,), include_synonyms=True)
        return repr(connection.call(ApiKey.DESCRIBE_CONFIGS, 4, request))


@pytest.mark.parametrize(
    ("broker", "name", "value"),
    [
        ("1", "ssl.ssl.client.auth", "sometimes"),
        ("1", "ssl.ssl.keystore.location", "/no/such/file"),
        ("1", "ssl.ssl.principal.mapping.rules", "DEFAULT"),
        ("1", "login.sasl.enabled.mechanisms", "GSSAPI"),
        ("1", "other.sasl.enabled.mechanisms", "MAGIC"),
        ("1", "other.plain.sasl.jaas.config", "password=hidden"),
        ("", "ssl.ssl.client.auth", "none"),
    ],
)
def test_a_bad_setting_of_a_listener_is_not_committed(site: Site, broker: str, name: str, value: str) -> None:
    assert alter(site, broker, name, value) is ErrorCode.INVALID_REQUEST
    assert alter(site, broker, name, value, legacy=True) in (ErrorCode.INVALID_REQUEST, ErrorCode.INVALID_CONFIG)
    assert f"listener.name.{name}" not in described(site)


def test_a_secret_is_changed_and_audited_but_never_shown(site: Site) -> None:
    name = "login.plain.sasl.jaas.config"
    assert alter(site, "1", name, login_fuzzing.LOGIN.replace(";", " user_bob=hidden;")) is ErrorCode.NONE
    assert name in described(site)
    wait_until(lambda: re.search(f"administered principal=User:admin .*{name}", site.log()))
    assert not re.search("hidden|unguessable", described(site) + site.log())


@pytest.mark.slow
@pytest.mark.parametrize("listener", ["LOGIN", "CONTROLLER"])
@pytest.mark.parametrize("count", [60, pytest.param(3_000, marks=pytest.mark.soak)])
def test_mangled_logins_gain_no_access_and_break_nothing(site: Site, listener: str, count: int) -> None:
    chance, context = random.Random(count), site.authority.context()
    for _ in range(count):
        frames, is_pipelined = [*login_fuzzing.mutated(chance), login_fuzzing.FORBIDDEN * 3], chance.random() < 0.2
        with site.connect(listener, context) as connection, contextlib.suppress(ClosedByBroker, ssl.SSLError):
            for frame in [b"".join(frames)] if is_pipelined else frames:
                connection.send_bytes(frame)
                assert not connection.receive_frame().startswith(login_fuzzing.SERVED), frames
            while True:
                assert not connection.receive_frame().startswith(login_fuzzing.SERVED), frames
    with site.connect() as connection:
        assert is_served(connection)
    assert not re.search(".*( ERROR |internal error|panicked).*", site.log())


def test_the_gate_raises_nothing_for_mangled_logins() -> None:
    chance = random.Random(30)
    for _ in range(2_000):
        login_fuzzing.knock(b"".join(login_fuzzing.mutated(chance)))


@pytest.mark.parametrize(
    ("is_trusted", "host", "algorithm", "error"),
    [
        (True, "localhost", "https", None),
        (True, "elsewhere", "https", "not valid for name"),
        (True, "elsewhere", "", None),
        (False, "localhost", "https", "UnknownIssuer"),
        (False, "localhost", "", "UnknownIssuer"),
    ],
)
def test_a_node_checks_the_certificate_of_the_node_it_connects_to(
    tmp_path: Path, is_trusted: bool, host: str, algorithm: str, error: str | None
) -> None:
    listener, theirs = ListenerSecurity(name="SSL", protocol="SSL"), Authority(tmp_path / "a").node_settings()
    ours = theirs if is_trusted else Authority(tmp_path / "b").node_settings()
    config = BrokerConfig.load(ours | {"ssl.endpoint.identification.algorithm": algorithm})
    server = ListenerTls(listener, BrokerConfig.load(theirs)).settings.accept()
    client = ClientTls(listener, config).current(config).connect(host)
    server.decrypt(client.encrypt(b""))
    with pytest.raises(OSError, match=error) if error else contextlib.nullcontext():
        client.decrypt(server.encrypt(b""))
        assert server.decrypt(client.encrypt(b"hello")) == b"hello"


def test_secure_is_rejected_for_a_node_of_a_cluster(tmp_path: Path) -> None:
    with pytest.raises(InvalidConfig, match="single broker"):
        secure({"log.dirs": str(tmp_path), "process.roles": "broker", "controller.quorum.voters": "1@127.0.0.1:1"})


@pytest.mark.parametrize("protocol", ["SSL", "SASL_PLAINTEXT", "SASL_SSL"])
def test_a_controller_next_to_a_secured_listener_uses_plaintext_only_on_request(protocol: str) -> None:
    settings = {"listeners": f"{protocol}://:9092,CONTROLLER://:9093", "controller.listener.names": "CONTROLLER"}
    with pytest.raises(InvalidConfig, match="no protocol for listener CONTROLLER"):
        controller_security(BrokerConfig.load(settings))
    settings["listener.security.protocol.map"] = f"{protocol}:{protocol},CONTROLLER:PLAINTEXT"
    assert controller_security(BrokerConfig.load(settings)).protocol == "PLAINTEXT"
