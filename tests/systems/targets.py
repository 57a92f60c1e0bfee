"""The real servers that sinks write to."""

from __future__ import annotations

import json
import mailbox
import sys
from email.message import Message
from pathlib import Path
from typing import Any, Literal

import fsspec
import httpx
from obstore.store import S3Store

from tests.systems.servers import JAVA, OpenSearch, Server, classpath, free_port, install


class HttpServer(Server):
    health = "/"

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def request(self, method: str, path: str, **options: Any) -> httpx.Response:
        return httpx.request(method, self.url + path, timeout=60, verify=False, **options)

    def is_ready(self) -> bool:
        try:
            return self.request("GET", self.health).is_success
        except httpx.TransportError:
            return False


class Hdfs(HttpServer):
    """The superuser is `hdfs`."""

    health = "/webhdfs/v1/?op=LISTSTATUS&user.name=hdfs"

    def __init__(self, directory: Path) -> None:
        port, java = free_port(), [*JAVA, "-Xmx400m", "-DHADOOP_USER_NAME=hdfs", "-cp", classpath("hdfs")]
        super().__init__(directory, port, [*java, "Server", str(directory / "data"), str(port)])
        self.settings = {"connector.class": "HdfsSink", "hdfs.url": self.url, "hdfs.user": "hdfs"}

    def is_ready(self) -> bool:
        if not super().is_ready():
            return False
        beans = self.request("GET", "/jmx?qry=Hadoop:service=NameNode,name=FSNamesystemState").json()["beans"]
        return any(bean["FSState"] == "Operational" and bean["NumLiveDataNodes"] for bean in beans)

    def files(self, directory: str) -> dict[str, bytes]:
        """The visible files below a directory, read by fsspec's client."""
        client = fsspec.filesystem("webhdfs", host="127.0.0.1", port=self.port, user="hdfs", skip_instance_cache=True)
        with client.session:
            return {path: client.cat_file(path) for path in client.find(f"/{directory}") if "/." not in path}


class Minio(HttpServer):
    """With the bucket `lake`, and MinIO's default login."""

    health = "/minio/health/cluster"

    def __init__(self, directory: Path) -> None:
        (directory / "data/lake").mkdir(parents=True)
        port, program = free_port(), ["env", "MINIO_BROWSER=off", "MINIO_UPDATE=off", f"{install('minio')}/bin/minio"]
        options = ["--quiet", "--certs-dir=certificates", f"--address=127.0.0.1:{port}"]
        super().__init__(directory, port, [*program, "server", *options, "data"])
        self.settings = {"connector.class": "S3Sink", "store.url": self.url, "s3.bucket.name": "lake"}
        self.settings |= {"aws.access.key.id": "minioadmin", "aws.secret.access.key": "minioadmin"}

    def files(self, directory: str) -> dict[str, bytes]:
        login = {"access_key_id": "minioadmin", "secret_access_key": "minioadmin"}
        store = S3Store("lake", endpoint=self.url, client_options={"allow_http": True}, **login)
        paths = [found["path"] for found in store.list(directory).collect()]
        return {path: bytes(store.get(path).bytes()) for path in paths if "/." not in path}


class Prometheus(HttpServer):
    health = "/-/ready"

    def __init__(self, directory: Path, *, version: int | Literal["upstream"] = 2) -> None:
        """Only the upstream build has the OTLP receiver, which Debian removes."""
        home = install("prometheus" if version == 2 else f"prometheus-{version}")
        program = "prometheus" if version == 2 else f"{home}/usr/bin/prometheus"
        options = ["--config.file=/dev/null", "--storage.tsdb.path=data", "--web.enable-remote-write-receiver"]
        options += ["--web.enable-otlp-receiver"] if version == "upstream" else []
        port = free_port()
        super().__init__(directory, port, [program, *options, f"--web.listen-address=127.0.0.1:{port}"])
        self.settings = {"connector.class": "PrometheusSink", "url": f"{self.url}/api/v1/write"}

    def values(self, selector: str) -> list[float]:
        found = self.request("GET", "/api/v1/query", params={"query": f"{selector}[1d]"}).json()["data"]["result"]
        return [float(value) for series in found for _, value in series["values"]]


class Collector(Server):
    """The OpenTelemetry Collector's OTLP receiver. With the URL of a backend, it exports logs without a queue."""

    def __init__(self, directory: Path, *backend: str) -> None:
        port, program = free_port(), f"{install('collector')}/collector"
        super().__init__(directory, port, [program, f"127.0.0.1:{port}", "received", *backend])
        self.settings = {"connector.class": "OpenTelemetrySink", "url": f"http://127.0.0.1:{port}"}

    def scopes(self, signal: str) -> list[Any]:
        requests = map(json.loads, (self.directory / "received").read_text().split("\n")[:-1])
        return [s for request in requests for r in request.get(f"resource{signal}", ()) for s in r[f"scope{signal}"]]


class MailServer(Server):
    """aiosmtpd, with a Maildir."""

    def __init__(self, directory: Path) -> None:
        port = free_port()
        options = ["-n", "-l", f"127.0.0.1:{port}", "-c", "aiosmtpd.handlers.Mailbox", "mails"]
        super().__init__(directory, port, [sys.executable, "-m", "aiosmtpd", *options])
        self.settings = {"connector.class": "EmailSink", "host": "127.0.0.1", "port": port}
        self.settings |= {"from": "ottla@example.org", "to": "ann@example.org"}

    def mails(self) -> list[Message]:
        return list(mailbox.Maildir(self.directory / "mails"))


class Elasticsearch(OpenSearch):
    def __init__(self, directory: Path) -> None:
        port, java = free_port(), [*JAVA, "-Xmx400m", "-cp", classpath("elasticsearch")]
        Server.__init__(self, directory, port, [*java, "Server", str(directory), str(port)])
        self.url = f"http://127.0.0.1:{port}"
