"""Credentials never follow an address that a caller of the REST API chooses, and no port opens without a login."""

from __future__ import annotations

import base64
import re
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from ottla._config.client_file import replaced_client_config, write_client_config
from ottla.client._configuration import CONSUMER
from ottla.connect.access import Access, path_problem
from ottla.connect.connection import with_connection_file
from ottla.connect.errors import RestError
from ottla.connect.host_logins import s3_options, with_libpq_login
from ottla.connect.plugins import find
from ottla.connect.runtime.ports import RestPorts
from ottla.connect.schema_converters import RegistryConfig
from ottla.connect.secrets import masked, with_stored_secrets
from ottla.connect.settings import HIDDEN, InvalidConfig, read_config
from ottla.connect.tasks import resolved
from ottla.connect.validation import errors_of, validate
from ottla.connect.worker_config import Worker
from tests.kit.certificates import Authority

LOGIN = {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "worker"}
WORKER = Worker(
    {"bootstrap.servers": "a:1,b:1", **LOGIN, "sasl.password": "own"}
    | {f"consumer.{name}": text for name, text in (LOGIN | {"sasl.password": "shared"}).items()}
)


def test_a_missing_connector_login_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    WORKER.check_login("consumer", WORKER.consumer_settings({}))
    WORKER.check_login("producer", WORKER.producer_settings({"producer.override.bootstrap.servers": "c:1"}))
    WORKER.check_login("producer", WORKER.producer_settings({}, is_operator=True))
    (file := tmp_path / "client.properties").write_text("security.protocol=SSL")
    monkeypatch.setenv("OTTLA_CLIENT_CONFIG", str(file))
    for worker in (WORKER, Worker(with_connection_file({}))):
        with pytest.raises(ValueError, match=r"need \w*SSL.* set producer\.security\.protocol"):
            worker.check_login("producer", worker.producer_settings({}))


PRINCIPAL = {"principal.service.name": "ann", "principal.service.password": "hers"}


def registry_login(worker: Worker, connector: dict[str, str], **converter: str) -> str:
    """Return the login that a connector's converter would send."""
    with replaced_client_config(lambda: worker.connection(connector)):
        _, credentials = read_config(RegistryConfig, converter).registry()
    return base64.b64decode(credentials.headers().get("Authorization", "")[6:]).decode()


def test_a_connectors_login_goes_only_to_the_workers_addresses(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def worker(url: str, **more: str) -> Worker:
        registry = {"schema.registry.url": url, "basic.auth.credentials.source": "USER_INFO"}
        login = LOGIN | {"bootstrap.servers": "a:1", "sasl.password": "own", "basic.auth.user.info": "worker:other"}
        write_client_config(tmp_path / "file", login | registry | more)
        shared = {f"producer.{name}": text for name, text in LOGIN.items()}
        return Worker(with_connection_file(shared | {"producer.sasl.username": "all", "producer.sasl.password": "x"}))

    monkeypatch.setenv("OTTLA_CLIENT_CONFIG", str(tmp_path / "file"))
    secure = worker("https://worker:url@registry")
    assert not {"own", "worker:other", "https://worker:url@registry"} & {*secure.connection({}).values()}
    assert [registry_login(secure, one) for one in ({}, PRINCIPAL)] == ["", "ann:hers"]
    assert registry_login(secure, PRINCIPAL, **{"schema.registry.url": "https://other"}) == ""
    assert registry_login(worker("http://registry"), PRINCIPAL) == ""
    assert registry_login(worker("https://registry", **{"basic.auth.user.info": "worker:own"}), {}) == "all:x"
    with pytest.raises(ValueError, match="without TLS"):
        worker("http://registry", **{"basic.auth.user.info": "worker:own"})
    assert secure.producer_settings(PRINCIPAL)["sasl.password"] == "hers"
    assert "sasl.password" not in secure.producer_settings(PRINCIPAL | {"producer.override.bootstrap.servers": "c:1"})
    assert Worker({}).producer_settings(PRINCIPAL) == Worker({}).producer_settings({})


def test_a_provider_reads_the_other_values_in_a_file_with_the_workers_password(tmp_path: Path) -> None:
    (file := tmp_path / "secrets").write_text("kafka=own\ndatabase=shared\n")
    (tmp_path / "link").symlink_to(file)
    written = {"config.providers": "file,directory", "sasl.password": f"${{file:{file}:kafka}}"}
    access = Worker(resolved(written, written), written).access()
    assert access.call(resolved, {"a": f"${{file:{file}:database}}"}, written) == {"a": "shared"}
    for reference in (f"file:{tmp_path}/link:kafka", f"directory:{tmp_path}:secrets", "directory:/proc/self:environ"):
        with pytest.raises(ValueError, match="the worker's own login"):
            access.call(resolved, {"a": f"${{{reference}}}"}, written)


@pytest.mark.parametrize(
    "setting",
    [
        'sasl.jaas.config=a.ScramLoginModule required username="worker" password="tweety";',
        "sasl.password=tweety",
        "producer.sasl.password=tweety",
        "listeners.https.ssl.key.password=tweety",
        "value.converter.basic.auth.user.info=worker:tweety",
        "schema.registry.url=https://worker:tweety@registry",
        "ottla.bearer.token=tweety",
        "password file",
        "connection file",
    ],
)
def test_a_provider_returns_no_copy_of_the_workers_passwords(
    setting: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A start script writes the password into the settings, so that they do not name its variable or its file."""
    for name, text in {"COPY": "tweety", "URL": "x://u:tweety@h", "DATABASE": "not-tweety"}.items():
        monkeypatch.setenv(name, text)
    for name in ("copy", "logins"):
        (tmp_path / name).write_text("admin=tweety\n")
    if setting == "connection file":
        write_client_config(tmp_path / "client", LOGIN | {"bootstrap.servers": "b:1", "sasl.password": "tweety"})
        monkeypatch.setenv("OTTLA_CLIENT_CONFIG", str(tmp_path / "client"))
    texts = {"config.providers": "env,file,directory", "bootstrap.servers": "a:1"}
    worker = Worker(with_connection_file(texts | dict([setting.split("=", 1)] if "=" in setting else [])))
    access, values = worker.access((), [str(tmp_path / "logins")] * (setting == "password file")), set[str]()
    for reference in ("env:COPY", "env:URL", f"file:{tmp_path}/copy:admin", f"directory:{tmp_path}:copy"):
        with pytest.raises(ValueError, match="token refers to the worker's own login"):
            access.call(resolved, {"a": "${env:DATABASE}", "token": f"${{{reference}}}"}, worker.texts, values)
    assert (values, "tweety" in repr(access)) == ({"not-tweety"}, False)
    assert ("", "COPY") in access.worker_secrets  # and so it is not in a task's environment
    assert access.call(resolved, {"a": "${env:DATABASE}"}, worker.texts) == {"a": "not-tweety"}


def test_the_workers_secret_files_stay_closed_under_other_names(tmp_path: Path) -> None:
    for name in ("old", "new"):
        (tmp_path / name).write_text(f"kafka={name}-password\n")
    (mounted := tmp_path / "secret").symlink_to("old")
    written = {"config.providers": "file", "sasl.password": f"${{file:{mounted}:kafka}}", "ottla.allowed.paths": "/"}
    access = Worker(resolved(written, written), written).access()
    mounted.unlink()
    mounted.symlink_to("new")
    (tmp_path / "hard").hardlink_to(tmp_path / "new")
    with pytest.raises(ValueError, match="the worker's own login"):
        access.call(resolved, {"a": f"${{file:{tmp_path}/hard:kafka}}"}, written)
    paths = mounted, tmp_path / "hard", "/proc/1/environ", tmp_path / "data"
    assert [access.call(path_problem, path) is None for path in paths] == [False, False, False, True]


def test_a_provider_reads_hidden_files_only_if_they_are_granted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (folder := tmp_path / ".aws").mkdir()
    (folder / "credentials").write_text("key=tweety")
    worker, config = {"config.providers": "file"}, {"a": f"${{file:{folder}/credentials:key}}"}
    with Worker(worker).access().applied():
        with pytest.raises(ValueError, match="a credential of the worker's host"):
            resolved(config, worker)
        assert resolved(config, worker | {"config.providers.file.param.allowed.paths": str(folder)}) == {"a": "tweety"}
        for typo in ("param.allowed.path", "allowed.paths", "param.allowlist.pattern"):
            with pytest.raises(ValueError, match="would not be enforced"):
                resolved(config | {"a": ""}, worker | {f"config.providers.file.{typo}": "/usr"})


@pytest.mark.parametrize(
    ("connector", "setting", "message"),
    [
        ("S3Sink", "s3.region=example.org/", "a region's name"),
        ("S3Sink", "aws.access.key.id=a", "needed together"),
        ("MongoDb", "mongodb.connection.string=mongodb://h/?authmechanism=MONGODB%2DAWS", "the worker's host"),
        ("MongoDb", "mongodb.connection.string=mongodb://h/?authMechanism=MONGODB-OIDC", "the worker's host"),
        ("MirrorSource", "source.cluster.sasl.mechanism=GSSAPI", "own Kerberos tickets"),
        ("HttpSink", "consumer.override.sasl.mechanisms=GSSAPI", "own Kerberos tickets"),
        ("HttpSink", "consumer.override.ssl.cipher.suites=a", "would not be enforced"),
    ],
)
def test_a_connector_cannot_select_the_hosts_identity(connector: str, setting: str, message: str) -> None:
    needed = {
        "S3Sink": {"topics": "t", "s3.bucket.name": "b"},
        "HttpSink": {"topics": "t", "url": "http://h"},
        "MongoDb": {"topic.prefix": "p"},
        "MirrorSource": {"source.cluster.bootstrap.servers": "h:1"},
    }
    config = {"connector.class": connector, "name": "n", **needed[connector]} | dict([setting.split("=", 1)])
    errors = errors_of(Access().call(validate, find(connector), config, {}))
    assert re.search(message, " ".join(text for _, text in errors))


def test_the_hosts_cloud_identity_signs_only_for_the_operators_endpoint(monkeypatch: pytest.MonkeyPatch) -> None:
    def signs(url: str | None) -> bool:
        with Access().applied():
            return "skip_signature" not in s3_options(url=url, region=None, key_id=None, secret=None)

    urls = None, "https://s3.eu-west-1.amazonaws.com", "http://minio:9000/", "https://s3.amazonaws.com.example.org"
    assert list(map(signs, urls)) == [True, True, False, False]
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://minio:9000")
    assert list(map(signs, urls)) == [True, False, True, False]


@pytest.mark.parametrize(
    ("given", "used"), [(None, "!gss,!sspi"), ("!md5,!gss", "!md5,!gss,!sspi"), ("gss,md5", "md5"), ("gss", "none")]
)
def test_libpq_uses_neither_the_hosts_tickets_nor_its_certificate(given: str | None, used: str) -> None:
    options = Access().call(with_libpq_login, {"require_auth": given, "sslcert": "own", "sslkey": None})
    assert (options["require_auth"], options["sslcert"], options["sslkey"]) == (used, "own", "/dev/null/none")


def test_a_connector_does_not_get_the_workers_own_login() -> None:
    assert WORKER.own_settings()["sasl.password"] == "own"
    assert WORKER.consumer_settings({})["sasl.password"] == "shared"
    # The protocol is explicit, so the client does not read OTTLA_CLIENT_CONFIG either.
    assert WORKER.producer_settings({}) == {"bootstrap.servers": "a:1,b:1", "security.protocol": "PLAINTEXT"}
    assert WORKER.producer_settings({}, is_operator=True)["sasl.password"] == "own"


@pytest.mark.parametrize("is_operator", [False, True])
@pytest.mark.parametrize(
    "override",
    [
        "bootstrap.servers=other:1",
        "bootstrap.servers=a:1,other:1",
        "metadata.broker.list=other:1",
        "sasl.oauthbearer.token.endpoint.url=http://other",
        "security.protocol=SASL_PLAINTEXT",
        "sasl.mechanisms=PLAIN",
        "ssl.ca.pem=other",
        "ssl.endpoint.identification.algorithm=",
        "enable.ssl.certificate.verification=false",
    ],
)
def test_an_override_cannot_redirect_a_password(override: str, is_operator: bool) -> None:
    name, _, text = override.partition("=")
    found = WORKER.consumer_settings({f"consumer.override.{name}": text}, is_operator=is_operator)
    assert found[name] == text
    assert "sasl.password" not in found
    assert "security.protocol" in found


@pytest.mark.parametrize("override", ["bootstrap.servers=b:1", "group.id=g", "security.protocol=SASL_SSL"])
def test_a_harmless_override_keeps_the_login(override: str) -> None:
    name, _, text = override.partition("=")
    assert WORKER.consumer_settings({f"consumer.override.{name}": text})["sasl.password"] == "shared"


@pytest.mark.parametrize(
    ("secret", "changed"),
    [
        ("token", "url"),
        ("headers", "query.url"),
        ("token", "ssl.ca"),
        ("token", "connector.class"),
        ("password", "host"),
        ("password", "port"),
        ("password", "security"),
        ("connection.password", "connection.url"),
        ("hdfs.delegation.token", "hdfs.url"),
        ("aws.secret.access.key", "store.url"),
        ("redis.password", "redis.uri"),
        ("mongodb.password", "mongodb.connection.string"),
        ("cassandra.password", "cassandra.host"),
        *(("database.password", f"database.{name}") for name in ("hostname", "port", "dbname", "sslmode", "pdb.name")),
        ("source.cluster.sasl.jaas.config", "source.cluster.bootstrap.servers"),
        ("producer.override.sasl.password", "producer.override.metadata.broker.list"),
        ("value.converter.basic.auth.user.info", "value.converter.schema.registry.url"),
        ("key.converter.bearer.auth.client.secret", "key.converter.bearer.auth.issuer.endpoint.url"),
    ],
)
def test_a_stored_secret_does_not_follow_a_changed_destination(secret: str, changed: str) -> None:
    stored = {secret: "tweety", changed: "old"}
    assert masked(stored)[secret] == HIDDEN
    for config in ({secret: HIDDEN, changed: "new"}, {secret: HIDDEN}):
        with pytest.raises(RestError, match=f"give {secret} again"):
            with_stored_secrets(config, stored)
    assert with_stored_secrets({secret: "new", changed: "new"}, stored)[secret] == "new"
    others = {"topics": "t", "tasks.max": "2", "batch.size": "1", "header.converter.schema.registry.url": "http://r"}
    assert with_stored_secrets(masked(stored) | others, stored) == stored | others


def test_the_placeholder_never_becomes_a_secret() -> None:
    with pytest.raises(RestError, match="no value is stored"):
        with_stored_secrets({"token": HIDDEN}, {})


def test_every_secret_of_a_kafka_client_is_hidden() -> None:
    config = {f"consumer.override.{name}": "tweety" for name, key in CONSUMER.items() if key.is_sensitive}
    config |= {"source.cluster.ssl.key.pem": "tweety", "a.pem": "-----BEGIN PRIVATE KEY-----"}
    config |= {"url": "https://h/hook?access_token=tweety", "gcs.credentials.json": "tweety"}
    assert set(masked(config).values()) == {HIDDEN}


@pytest.mark.parametrize("source", ["PGPASSWORD", "PGPASSFILE"])
def test_the_hosts_postgresql_password_is_not_sent(
    source: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (file := tmp_path / "pgpass").write_text("*:*:*:*:tweety\n")
    file.chmod(0o600)
    monkeypatch.setenv(source, "tweety" if source == "PGPASSWORD" else str(file))

    def request_password(server: socket.socket) -> bytes:
        with server.accept()[0] as peer:
            peer.recv(1000)
            peer.sendall(b"R" + struct.pack(">II", 8, 3))
            return peer.recv(1000)

    for is_operator in (True, False):
        with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
            received = pool.submit(request_password, server)
            login = Access(is_operator=is_operator).call(with_libpq_login, {"gssencmode": "disable"})
            address = {"host": "127.0.0.1", "port": server.getsockname()[1]}
            with pytest.raises(psycopg.OperationalError):
                psycopg.connect(**address, user="u", sslmode="disable", **login)
            assert (b"tweety" in received.result(60)) == is_operator


@pytest.mark.parametrize("connector", ["HttpPushSource", "OpenTelemetrySource", "SyslogSource"])
def test_only_the_worker_can_allow_a_port_without_a_login(connector: str) -> None:
    config = {"connector.class": connector, "name": "n", "topic": "t", "host": "0.0.0.0"}

    def errors(worker: dict[str, str], **more: str) -> dict[str, str]:
        return dict(errors_of(Worker(worker).access().call(validate, find(connector), config | more, {})))

    assert "--insecure" in errors({}, **{"ottla.insecure": "true", "token": ""})["host"]
    assert errors({"ottla.insecure": "true"}) == errors({}, host="localhost") == {}
    assert connector == "SyslogSource" or errors({}, token="t") == {}


def test_every_listener_of_a_worker_needs_a_login(tmp_path: Path) -> None:
    mutual = Authority(tmp_path).node_settings() | {"ssl.client.auth": "required"}
    for listeners in ("http://:8083", "https://:8443,http://0.0.0.0:8083"):
        with pytest.raises(InvalidConfig, match="--insecure"):
            RestPorts(Worker({"listeners": listeners, **(mutual if "https" in listeners else {})}))
    worker = Worker({"listeners": "https://:8443,http://localhost:8083", **mutual})
    RestPorts(worker)
    assert worker.own_settings() == {"bootstrap.servers": "localhost:9092"}
