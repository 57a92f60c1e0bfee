"""The contract of all built-in connectors: a target gets no credential of the worker or of its host."""

from __future__ import annotations

import base64
import re
import socket
import socketserver
import struct
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from ottla.client.sync import Producer
from ottla.connect.plugins import find, plugins
from ottla.testing.broker import EmbeddedBroker
from tests.kit.connect_worker import ConnectWorker, running
from tests.kit.packages import import_where_declared
from tests.kit.waiting import wait_until

MARK = "tweety"
VARIABLES = (
    *("PGPASSWORD", "MYSQL_PWD", "REDISCLI_AUTH", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"),
    *("OTEL_EXPORTER_OTLP_HEADERS", "PYICEBERG_CATALOG__DEFAULT__TOKEN"),
)
HOME = {
    ".netrc": f"default login {MARK} password {MARK}",
    ".pgpass": f"*:*:*:*:{MARK}",
    ".pyiceberg.yaml": f"catalog:\n  default:\n    token: {MARK}",
}
DATABASE = "database.hostname=127.0.0.1 database.port={port} database.user=u topic.prefix=p"
KEYS = "aws.access.key.id=own aws.secret.access.key=own"
CASES = [
    "OpenSearchSink topics=t connection.url={url}",
    "HdfsSink topics=t hdfs.url={url}",
    "SqlSink topics=t connection.url=postgresql://u@127.0.0.1:{port}/d",
    "S3Sink topics=t s3.bucket.name=b store.url={url}",
    "S3Sink topics=t s3.bucket.name=b store.url={url} " + KEYS,
    "IcebergSink topics=t location=s3://b/t store.url={url}",
    "IcebergSink topics=t location=s3://b/t store.url={url} catalog.url={url} " + KEYS,
    "EmailSink topics=t host=127.0.0.1 port={port} from=a@example.org to=b@example.org",
    "HttpSink topics=t url={url}",
    "HttpSink url=http://127.0.0.1:1 value.converter=AvroConverter value.converter.schema.registry.url={url} topics=avro",  # noqa: E501
    "HttpSink topics=t url=http://127.0.0.1:1 consumer.override.bootstrap.servers=127.0.0.1:{port}",
    "OpenTelemetrySink topics=t url={url}",
    "PrometheusSink topics=t url={url}",
    "RedisStreamSource redis.uri=redis://127.0.0.1:{port} redis.stream.name=s topic=r",
    "MySql " + DATABASE,
    "Postgres database.dbname=d " + DATABASE,
    "Oracle database.password=own database.dbname=d " + DATABASE,
    "MongoDb mongodb.connection.string=mongodb://127.0.0.1:{port} topic.prefix=p mongodb.server.selection.timeout.ms=500",  # noqa: E501
    "MirrorSource source.cluster.bootstrap.servers=127.0.0.1:{port}",
    "MirrorCheckpoint source.cluster.bootstrap.servers=127.0.0.1:{port}",
    "CassandraSource cdc.raw.directory={files} topic.prefix=p cassandra.host=127.0.0.1 cassandra.port={port}",
]
WITHOUT_TARGET = (
    *("FileStreamSink", "FileStreamSource", "FilesSink", "LogFileSource", "MirrorHeartbeat"),
    *("HttpPushSource", "OpenTelemetrySource", "SyslogSource"),
)


class Target(socketserver.ThreadingTCPServer):
    """Records what clients send. It requests a login from HTTP and PostgreSQL clients, and hangs up on the others."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.received: list[bytes] = []

    def finish_request(self, request: object, client_address: object) -> None:
        peer, data = request, b""
        assert isinstance(peer, socket.socket)
        peer.settimeout(2)
        with suppress(OSError):
            while (data := peer.recv(65536))[4:6] == b"\x04\xd2":  # PostgreSQL's requests for TLS and GSSAPI
                peer.sendall(b"N")
            if data[4:6] == b"\0\3":
                peer.sendall(b"R" + struct.pack(">II", 8, 3))
                data += peer.recv(65536)
            elif b" HTTP/1" in data:
                peer.sendall(b"HTTP/1.1 401 \r\nWWW-Authenticate: Basic\r\nContent-Length: 0\r\n\r\n")
        self.received += [data, *map(base64.b64decode, re.findall(rb"Basic (\S+)", data))]


def test_every_connector_has_a_case() -> None:
    import_where_declared("cassandra")
    covered = {find(case.split()[0]).load().task_type for case in (*CASES, *WITHOUT_TARGET)}
    built_in = [plugin for plugin in plugins() if plugin.kind in ("source", "sink")]
    assert [plugin.name for plugin in built_in if plugin.load().task_type not in covered] == []


@pytest.fixture(scope="module")
def worker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[ConnectWorker, Path]]:
    home = tmp_path_factory.mktemp("home")
    (home / "files").mkdir()
    for name, text in HOME.items():
        (home / name).write_text(text + "\n")
        (home / name).chmod(0o600)
    with EmbeddedBroker(home / "data") as broker:
        with Producer(broker.bootstrap_servers) as producer:
            producer.send("t", b'{"value": 1}', key=b"k")
            producer.send("avro", b"\0\0\0\0\1\0")
        settings = {
            "ottla.allowed.paths": home / "files",
            "offset.storage.partitions": 1,
            "status.storage.partitions": 1,
            "task.shutdown.graceful.timeout.ms": 100,
            "value.converter": "AutoConverter",
            "value.converter.schema.registry.url": "http://127.0.0.1:1",
            "value.converter.basic.auth.user.info": f"worker:{MARK}-registry",
        }
        options = [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]
        environment = dict.fromkeys(VARIABLES, MARK) | {"HOME": str(home)}
        words = ["worker", "--port", "0", "-b", broker.bootstrap_servers, *options]
        with running(ConnectWorker(words, home, environment)) as started:
            yield started, home


@pytest.mark.soak
@pytest.mark.parametrize("case", CASES, ids=[f"{case.split()[0]}-{number}" for number, case in enumerate(CASES)])
def test_a_target_gets_no_credential_of_the_host(worker: tuple[ConnectWorker, Path], case: str) -> None:
    rest, home = worker[0].rest, worker[1]
    with Target() as target:
        threading.Thread(target=target.serve_forever, args=[0.05], daemon=True).start()
        port = target.server_address[1]
        name, *pairs = case.format(port=port, url=f"http://127.0.0.1:{port}", files=home / "files").split()
        config = {"connector.class": name} | dict(pair.split("=", 1) for pair in pairs)
        try:
            response = rest.request("PUT", f"/connectors/c{port}/config", config)

            wait_until(lambda: target.received, lambda: f"{response} {(home / 'worker.log').read_text()[-2000:]}")
        finally:
            rest.request("DELETE", f"/connectors/c{port}")
            target.shutdown()
    assert MARK.encode() not in b"".join(target.received)
    assert (b"Credential=own/" in b"".join(target.received)) == (KEYS in case and "catalog.url" not in case)
