"""Real servers for tests, each in a separate directory, on loopback. `install.sh` installs them."""

from __future__ import annotations

import json
import random
import shutil
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, Self

import psutil
import pymysql

TOOLS = Path(__file__).parents[2] / ".tools/systems"


JAVA = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")


@cache
def install(name: str) -> Path:
    """Install a system unless it is there. Returns its folder, if it comes from Maven or conda-forge."""
    subprocess.run([Path(__file__).with_name("install.sh"), name], check=True)
    return TOOLS / name


def classpath(name: str) -> str:
    return f"{install(name)}/classes:{install(name)}/lib/*"


def program(name: str) -> str:
    """Debian keeps servers outside the PATH of ordinary users."""
    return shutil.which(name) or f"/usr/sbin/{name}"


def free_port(first: int = 20_000, last: int = 32_000) -> int:
    """A free port. It lies below the ephemeral ones, so that no client takes it while its server is down."""
    for port in random.SystemRandom().sample(range(first, last + 1), last + 1 - first):
        with socket.socket() as tried:
            try:
                tried.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
    raise OSError(f"all ports from {first} to {last} are in use")


class Server:
    """A process that is started, killed and started again on the same directory and port."""

    def __init__(self, directory: Path, port: int, command: Sequence[str]) -> None:
        self.directory, self.port, self._command = directory, port, command
        directory.mkdir(parents=True, exist_ok=True)
        self._process: subprocess.Popen[bytes] | None = None

    def is_ready(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.kill()
            raise

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> Self:
        with (self.directory / "server.log").open("ab") as log:
            self._process = subprocess.Popen(self._command, stdout=log, stderr=log, cwd=self.directory)
        deadline = time.monotonic() + 400
        while not self.is_ready():
            said = (self.directory / "server.log").read_text(errors="replace")[-2000:]
            assert self._process.poll() is None, said
            assert time.monotonic() < deadline, said
            time.sleep(0.2)
        return self

    def kill(self) -> None:
        """`kill -9` for the server and its children."""
        if self._process is None or self._process.poll() is not None:
            return
        server = psutil.Process(self._process.pid)
        server.suspend()
        while server.status() not in (psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE):  # it may be forking a child
            time.sleep(0.01)
        for child in server.children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                child.kill()
                while child.status() != psutil.STATUS_ZOMBIE:
                    time.sleep(0.01)
        self._process.kill()
        self._process.wait()


class MariaDb(Server):
    """User root, without a password; a binary log as a default installation would write it, but in rows."""

    def __init__(self, directory: Path, *more: str) -> None:
        shutil.rmtree(directory, ignore_errors=True)
        (directory / "data").mkdir(parents=True)
        install("mariadb")
        port = free_port()
        subprocess.run(
            ["mariadb-install-db", "--no-defaults", f"--datadir={directory}/data", "--skip-test-db", "--user=root",
             "--auth-root-authentication-method=normal", f"--tmpdir={directory}"],
            check=True, capture_output=True,
        )  # fmt: skip
        options = [
            "--no-defaults", "--user=root", f"--datadir={directory}/data", "--socket=socket",
            f"--port={port}", "--bind-address=127.0.0.1", "--log-bin=bin", "--binlog-format=ROW", "--server-id=1",
            "--innodb-buffer-pool-size=32M", "--innodb-flush-log-at-trx-commit=1", "--sync-binlog=1",
            # at startup, a server deletes other servers' temporary tables in a shared directory
            f"--tmpdir={directory}",
        ]  # fmt: skip
        super().__init__(directory, port, [program("mariadbd"), *options, *more])

    def is_ready(self) -> bool:
        try:
            self.connect().close()
        except pymysql.MySQLError:
            return False
        return True

    def connect(self, database: str | None = None) -> Any:
        return pymysql.connect(host="127.0.0.1", port=self.port, user="root", database=database, autocommit=True)

    def execute(self, sql: str, *parameters: Any) -> Sequence[tuple[Any, ...]]:
        connection = self.connect()
        try:
            with connection.cursor() as cursor:
                cursor.execute(sql, parameters or None)
                return list(cursor.fetchall())
        finally:
            connection.close()


class MySql(MariaDb):
    """Oracle's MySQL, with GTIDs."""

    def __init__(self, directory: Path, *more: str) -> None:
        port = free_port()
        command = [f"{install('mysql')}/bin/mysqld", "--no-defaults", "--user=root", f"--datadir={directory}/data"]
        options = [
            "--socket=socket", f"--port={port}", "--bind-address=127.0.0.1", "--mysqlx=OFF", "--log-bin=bin",
            "--gtid-mode=ON", "--enforce-gtid-consistency=ON", "--performance-schema=OFF",
        ]  # fmt: skip
        Server.__init__(self, directory, port, [*command, *options, *more])
        subprocess.run([*command, "--initialize-insecure"], check=True, capture_output=True)


class OpenSearch(Server):
    def __init__(self, directory: Path) -> None:
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        port = free_port(9202, 9299)
        super().__init__(
            directory,
            port,
            [*JAVA, "-Xmx400m", "-cp", classpath("opensearch"), "Server", str(directory / "data"), str(port)],
        )
        self.url = f"http://127.0.0.1:{port}"

    def is_ready(self) -> bool:
        try:
            return bool(self.get("/_cluster/health")["status"] != "red")
        except OSError:
            return False

    def get(self, path: str) -> Any:
        with urllib.request.urlopen(self.url + path, timeout=30) as response:
            return json.load(response)

    def documents(self, index: str) -> dict[str, Any]:
        """All documents of an index, by id; none where it is missing or not there yet."""
        try:
            self.get(f"/{index}/_refresh")
            hits = self.get(f"/{index}/_search?size=10000")["hits"]["hits"]
        except OSError:
            return {}
        return {hit["_id"]: hit["_source"] for hit in hits}


def wait_until(is_so: Callable[[], bool], what: Callable[[], Any], patience_s: float = 120) -> None:
    deadline = time.monotonic() + patience_s
    while not is_so():
        assert time.monotonic() < deadline, what()
        time.sleep(0.2)
