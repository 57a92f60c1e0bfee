"""Every command and class connects by the connection file, and sends its logins to no other address."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

import httpx
import kombu
import pytest
import trio
import typer
from kombu.exceptions import OperationalError

import ottla as package
from ottla._auth.jaas import PLAIN_MODULE
from ottla._config.client_file import password_login, write_client_config
from ottla.cli.main import app
from ottla.client import Admin as AsyncAdmin
from ottla.client import NewTopic, serializers
from ottla.client.lowlevel import block
from ottla.client.sync import Admin, Consumer, Producer, ShareConsumer
from ottla.console.services import Services
from ottla.errors import InvalidClientConfig, KafkaError
from ottla.streams import Streams, StreamsBuilder, TopologyTestDriver, serdes
from tests.kit.commands import Ottla, ottla
from tests.kit.console import serving
from tests.kit.recorders import Recording, recording_http, recording_proxy
from tests.kit.waiting import wait_until

__all__ = ["ottla"]

PASSWORD = b"tweety"
BASIC = base64.b64encode(b"ann:" + PASSWORD)


@dataclass
class Cluster:
    file: Path
    own: Recording
    other: Recording
    own_http: Recording
    other_http: Recording


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One broker with a login, behind two addresses. The file names one of them."""
    settings = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "security.inter.broker.protocol": "SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": f'{PLAIN_MODULE} required user_ann="tweety";',
    }
    with (
        package.embedded(settings=settings) as broker,
        recording_proxy(broker.port) as own,
        recording_proxy(broker.port) as other,
        recording_http() as own_http,
        recording_http() as other_http,
    ):
        file = tmp_path_factory.mktemp("cluster") / "client.properties"
        properties = {"bootstrap.servers": own.address, "security.protocol": "SASL_PLAINTEXT"}
        for prefix in ("schema.registry", "connect"):
            properties[f"{prefix}.url"] = own_http.address
            properties[f"{prefix}.basic.auth.credentials.source"] = "SASL_INHERIT"
        write_client_config(file, properties | password_login("ann", "tweety", "PLAIN"))
        with Admin(client_config=file) as admin, Producer(client_config=file) as producer:
            admin.topics.create([NewTopic(name="t", partitions=1)])
            producer.send("t", b"\0\0\0\0\1\2")
        yield Cluster(file, own, other, own_http, other_http)


@pytest.fixture
def cluster(recorded: Cluster, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setenv("OTTLA_CLIENT_CONFIG", str(recorded.file))
    for recording in (recorded.own, recorded.other, recorded.own_http, recorded.other_http):
        recording.take()
    return recorded


def produce(servers: str | None) -> None:
    with Producer(servers, request_timeout_ms=30_000 if servers is None else 1_000) as producer:
        producer.send_and_wait("produced", b"a")


def request(kind: Any, **settings: object) -> Callable[[str | None], None]:
    def use(servers: str | None) -> None:
        with kind(servers, request_timeout_ms=30_000 if servers is None else 1_000, **settings) as client:
            block(client._core.network.refresh(["t"]))

    return use


def scan(servers: str | None) -> None:
    list(package.scan("t", servers=servers, request_timeout_ms=30_000 if servers is None else 1_000).batches())


@pytest.mark.parametrize(
    "use", [produce, request(Admin), request(Consumer, group_id="g"), request(ShareConsumer, group_id="s"), scan]
)
def test_a_class_logs_in_only_at_the_files_brokers(cluster: Cluster, use: Callable[[str | None], None]) -> None:
    use(None)
    assert PASSWORD in cluster.own.take()
    with pytest.raises(KafkaError) as raised:
        use(cluster.other.address)
    received = cluster.other.take()
    assert received
    assert PASSWORD not in received
    if received.count(b"ottla-") > 1:  # a busy host may not have got as far as the broker's rejection
        assert f"are only for {cluster.own.address}" in str(raised.value)


def test_a_client_reads_the_file_when_it_opens(recorded: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTTLA_CLIENT_CONFIG", "/no/such/file")
    admin = Admin()
    monkeypatch.setenv("OTTLA_CLIENT_CONFIG", str(recorded.file))
    with admin:
        assert admin.topics.describe("t")


def test_streams_needs_no_servers(recorded: Cluster, tmp_path: Path) -> None:
    builder, seen = StreamsBuilder(), list[object]()
    builder.stream("t", value_serde=serdes.BYTES).foreach(lambda _, value: seen.append(value))
    settings = {"application.id": "app", "state.dir": str(tmp_path)}
    with Streams(builder.build(), settings, client_config=recorded.file):
        wait_until(lambda: seen)


def use_kombu_pool(url: str | list[str], **options: object) -> None:
    """Connect as Celery does: a pool holds clones of the application's connection."""
    import_module("ottla.celery")
    pool = kombu.Connection(url, connect_timeout=60, transport_options=options).Pool(1)
    try:
        with pool.acquire() as connection:
            connection.connect()
    finally:
        pool.force_close_all()


@pytest.mark.parametrize(
    "url",
    ["ottla://", "ottla:///shop", ["ottla://"], "ottla://127.0.0.1:1;ottla://"],
    ids=["plain", "prefix", "list", "failover"],
)
def test_celery_needs_no_address(cluster: Cluster, url: str | list[str]) -> None:
    use_kombu_pool(url)
    assert PASSWORD in cluster.own.take()


def test_celery_reads_the_file_of_its_option(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTTLA_CLIENT_CONFIG", "/no/such/file")
    use_kombu_pool("ottla://", client_config=str(cluster.file))
    assert PASSWORD in cluster.own.take()


@pytest.mark.parametrize("url", ["ottla://OTHER", "ottla://"], ids=["url", "variable"])
def test_celery_logs_in_at_no_other_broker(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, url: str) -> None:
    monkeypatch.setenv("OTTLA_BOOTSTRAP_SERVER", cluster.other.address if url == "ottla://" else cluster.own.address)
    with suppress(KafkaError, OperationalError):
        use_kombu_pool(url.replace("OTHER", cluster.other.address), delivery_timeout_ms=1_000)
    received = cluster.other.take()
    assert received
    assert PASSWORD not in received
    assert not cluster.own.take()


@pytest.mark.parametrize(
    "line",
    [
        "topics list --client-config FILE",
        "topics list --client-config=FILE --json",
        "topics --client-config FILE list",
        "--client-config FILE topics list",
    ],
)
def test_the_option_works_anywhere_and_replaces_the_variables(
    recorded: Cluster, ottla: Ottla, monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    monkeypatch.setenv("OTTLA_CLIENT_CONFIG", "/no/such/file")
    monkeypatch.setenv("OTTLA_BOOTSTRAP_SERVER", "127.0.0.1:1")
    ran = ottla(*line.replace("FILE", str(recorded.file)).split())
    assert ran.status == 0, ran.err


def test_every_command_with_an_address_has_the_option_and_no_other_for_a_login() -> None:
    root: Any = typer.main.get_command(app)
    pending = [(name, root.get_command(None, name)) for name in root.list_commands(None)]
    with_file = set()
    for name, command in pending:
        pending += [(f"{name} {word}", child) for word, child in getattr(command, "commands", {}).items()]
        options = {spelling for parameter in command.params for spelling in parameter.opts}
        assert "--client-config" in options or not options & {"--bootstrap-server", "--registry", "--url", "--to"}, name
        with_file |= {(name, one) for one in options - {"--config", "--client-config"} if one.endswith("-config")}
    assert with_file == {("migrate", "--from-config"), ("migrate", "--to-config"), ("users set", "--write-config")}


def test_a_command_logs_in_at_no_other_broker(cluster: Cluster, ottla: Ottla, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.cli.clients.Admin", partial(AsyncAdmin, request_timeout_ms=3_000))
    ran = ottla("topics", "list", "-b", cluster.other.address)
    received = cluster.other.take()
    assert received
    assert PASSWORD not in received
    assert ran.status == 1
    assert "add it to bootstrap.servers" in ran.err


@pytest.mark.parametrize(
    ("words", "option"),
    [
        (["consume", "t", "--from-beginning", "-n", "1"], "--registry"),
        (["produce", "t"], "--registry"),
        (["sql", "select * from t"], "--registry"),
        (["connect", "status"], "--url"),
        (["connect", "preview", "name"], "--url"),
    ],
)
def test_a_command_logs_in_at_no_other_url(cluster: Cluster, ottla: Ottla, words: list[str], option: str) -> None:
    ottla(*words, stdin=b"1\n")
    assert BASIC in cluster.own_http.take()
    ran = ottla(*words, option, cluster.other_http.address, stdin=b"1\n")
    received = cluster.other_http.take()
    assert received
    assert b"Authorization" not in received
    assert ran.status != 0
    assert "was not sent" in " ".join(ran.err.replace("│", "").split())


def test_a_login_for_this_host_goes_to_no_proxy(
    cluster: Cluster, ottla: Ottla, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("http_proxy", cluster.other_http.address)
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    ottla("connect", "status")
    assert (BASIC in cluster.own_http.take(), cluster.other_http.take()) == (True, b"")
    login = {"basic.auth.user.info": "ann:tweety"}
    trio.run(lambda: Services().request(cluster.own_http.address, "GET", "/", None, login=login))  # the console's
    assert (BASIC in cluster.own_http.take(), cluster.other_http.take()) == (True, b"")


def test_a_scan_logs_in_at_no_other_url(cluster: Cluster) -> None:
    with pytest.raises(ConnectionError, match="401"):
        package.scan("t", registry=True).to_arrow()
    assert BASIC in cluster.own_http.take()
    with pytest.raises(ConnectionError, match="was not sent"):
        package.scan("t", registry=cluster.other_http.address).to_arrow()
    assert b"Authorization" not in cluster.other_http.take()


def test_another_cluster_does_not_get_the_files_registry(cluster: Cluster, ottla: Ottla) -> None:
    with package.embedded() as other:
        assert ottla("produce", "t", "-b", other.bootstrap_servers, stdin=b"plain\n").status == 0
        other.assert_records("t", ["plain"])
        with pytest.raises(ValueError, match="schema ids mean nothing"):
            package.scan("t", servers=other.bootstrap_servers, registry=True)
    assert not cluster.own_http.take()


def test_a_login_follows_no_redirect(cluster: Cluster, ottla: Ottla, tmp_path: Path) -> None:
    """httpx drops the header by itself, but it would present a client certificate."""
    with recording_http(redirect_to=cluster.other_http.address) as redirecting:
        (file := tmp_path / "file").write_text(f"connect.url={redirecting.address}\nconnect.bearer.auth.token=granny")
        ran = ottla("connect", "status", "--client-config", file)
    assert b"granny" in redirecting.take()
    assert not cluster.other_http.take()
    assert "redirects" in ran.err


def test_the_console_takes_its_services_from_the_file(cluster: Cluster) -> None:
    with serving("console", "--registry", cluster.other_http.address) as url:
        wait_until(lambda: httpx.get(f"{url}/connectors", timeout=60) and BASIC in cluster.own_http.take())
        wait_until(lambda: httpx.get(f"{url}/schemas", timeout=60) and cluster.other_http.received)
    assert b"Authorization" not in cluster.other_http.take()


def test_streams_reports_an_unusable_file_once(ottla: Ottla, tmp_path: Path) -> None:
    (file := tmp_path / "file").write_text(
        "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.username=a\nsasl.password=b"
    )
    ran = ottla("streams", "run", Path(__file__).parents[3] / "examples" / "word_count.py", "--client-config", file)
    assert ran.err.count("add the line bootstrap.servers") == 1


@dataclass
class Order:
    item: str


def test_a_serde_logs_in_at_no_other_url(cluster: Cluster) -> None:
    for serde in (serializers.avro(Order), serializers.json_schema(cluster.own_http.address, Order)):
        with pytest.raises(ConnectionError, match="401"):
            serde.serialize(Order("tea"))
        assert BASIC in cluster.own_http.take()
    with pytest.raises(ConnectionError, match="was not sent"):
        serializers.avro(cluster.other_http.address, Order).serialize(Order("tea"))
    assert b"Authorization" not in cluster.other_http.take()


def test_a_serde_without_a_url_uses_the_registry_of_each_client(cluster: Cluster) -> None:
    orders = serializers.avro(Order)
    with package.embedded(registry=True) as other:
        serializers.avro(other.registry_url, '"string"', subject="first").serialize("takes the id 1")
        with Producer(client_config=other.client_config, value_serializer=orders.serialize) as producer:
            producer.send("orders", Order("tea"))
        assert other.records("orders")[0].value == b"\0\0\0\0\2\6tea"
        assert httpx.get(f"{other.registry_url}/subjects").json() == ["first", "orders-value"]
        with Consumer(client_config=other.client_config, value_deserializer=orders.deserialize) as consumer:
            consumer.assign([("orders", 0)])
            assert next(iter(consumer)).value == Order("tea")
        with pytest.raises(InvalidClientConfig, match="schema ids mean nothing"):
            Producer("127.0.0.1:1", value_serializer=orders.serialize).start()
        with Producer(other.bootstrap_servers, value_serializer=lambda one: orders.serialize(one) + b".") as producer:
            with pytest.raises(TypeError, match="cannot be wrapped"):
                producer.send("orders", Order("tea"))
    assert not cluster.own_http.take()


def test_a_serde_without_a_url_works_in_streams() -> None:
    builder, orders = StreamsBuilder(), serializers.avro(Order)
    builder.stream("in", value_serde=orders).to("out", value_serde=orders)
    with TopologyTestDriver(builder.build()) as driver:
        driver.create_input_topic("in", value_serde=orders).pipe_input("key", Order("tea"))
        assert driver.create_output_topic("out", value_serde=orders).read_value() == Order("tea")
