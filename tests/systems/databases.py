"""Cassandra, MongoDB, PostgreSQL and Redis for tests."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg
import pymongo
import redis

from tests.systems.servers import JAVA, Server, classpath, free_port, install


class Cassandra(Server):
    """One node with CDC and segments of 1 MiB. The role cassandra has the password cassandra."""

    def __init__(self, directory: Path) -> None:
        port, storage = free_port(), free_port()
        packages = ("java.io", "java.lang", "java.lang.reflect", "java.net", "java.nio", "java.util", "sun.nio.ch",
                    "java.util.concurrent", "java.util.concurrent.atomic",
                    "jdk.internal.misc", "jdk.internal.ref")  # fmt: skip
        options = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in packages]
        options += [f"-Dcassandra.{name}=0" for name in ("superuser_setup_delay_ms", "skip_wait_for_gossip_to_settle")]
        options += [
            "-Xmx600m", f"-javaagent:{next(install('cassandra').glob('lib/jamm-*'))}", "-Dcassandra-foreground=yes",
            f"-Dcassandra.config=file://{directory}/conf", "-Dcassandra.storagedir=.", "-Dcassandra.ring_delay_ms=100",
        ]  # fmt: skip
        main = "org.apache.cassandra.service.CassandraDaemon"
        super().__init__(directory, port, [*JAVA, *options, "-cp", classpath("cassandra"), main])
        seeds = {
            "class_name": "org.apache.cassandra.locator.SimpleSeedProvider",
            "parameters": [{"seeds": f"127.0.0.1:{storage}"}],
        }
        settings = {
            "partitioner": "Murmur3Partitioner", "endpoint_snitch": "SimpleSnitch", "seed_provider": [seeds],
            "listen_address": "127.0.0.1", "rpc_address": "127.0.0.1", "storage_port": storage, "num_tokens": 1,
            "native_transport_port": port, "cdc_enabled": True, "commitlog_sync": "batch", "auto_snapshot": False,
            "commitlog_segment_size": "1MiB", "authenticator": "PasswordAuthenticator",
            "authorizer": "CassandraAuthorizer", "write_request_timeout": "60s", "read_request_timeout": "60s",
        }  # fmt: skip
        (directory / "conf").write_text(json.dumps(settings))
        self._cluster: Any = None

    def is_ready(self) -> bool:
        from cassandra.auth import PlainTextAuthProvider
        from cassandra.cluster import Cluster, NoHostAvailable

        if super().is_ready():
            login = PlainTextAuthProvider("cassandra", "cassandra")
            self._cluster = Cluster(
                port=self.port, auth_provider=login, protocol_version=4, schema_metadata_enabled=False
            )
            with suppress(NoHostAvailable):
                self._session = self._cluster.connect()
                return True
        return False

    def execute(self, cql: str) -> Any:
        return self._session.execute(cql, timeout=60)

    def kill(self) -> None:
        if self._cluster is not None:
            self._cluster.shutdown()
        super().kill()


class MongoDb(Server):
    """A replica set of one member. `url` is its connection string."""

    def __init__(self, directory: Path, *more: str, replica_set: bool = True) -> None:
        port = free_port()
        options = [
            "--dbpath=.",
            f"--port={port}",
            "--bind_ip=127.0.0.1",
            "--nounixsocket",
            "--wiredTigerCacheSizeGB=0.25",
        ]
        options += ["--replSet=rs"] * replica_set
        super().__init__(directory, port, [f"{install('mongodb')}/bin/mongod", *options, *more])
        self.url = f"mongodb://127.0.0.1:{port}/?directConnection=true"

    def connect(self, **options: Any) -> Any:
        return pymongo.MongoClient(self.url, **options)

    def is_ready(self) -> bool:
        if super().is_ready():
            with suppress(pymongo.errors.PyMongoError), self.connect() as client:
                if client.admin.command("hello")["isWritablePrimary"]:
                    return True
                members = [{"_id": 0, "host": f"127.0.0.1:{self.port}"}]
                client.admin.command("replSetInitiate", {"_id": "rs", "members": members})
        return False


class PostgreSql(Server):
    """The user postgres needs no password, and all others do. Use it with `with`, which removes its data.

    With `primary`, it starts as a standby of that server.
    """

    def __init__(self, directory: Path, *more: str, is_latest: bool = False, primary: Server | None = None) -> None:
        if is_latest:
            home = install("postgresql-18").resolve() / "bin"
        else:
            install("postgresql")
            found = shutil.which("postgres") or max(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
            home = Path(found).resolve().parent
        port, user = free_port(), []
        self._data = tempfile.mkdtemp(prefix="ottla-postgresql-")  # other users cannot access pytest's directories
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root
            shutil.chown(self._data, "nobody")
            user = ["setpriv", "--reuid=nobody"]
        create = [f"{home}/initdb", "-E", "UTF8", "--no-locale"]
        if primary:
            create = [
                f"{home}/pg_basebackup",
                "-Rc",
                "fast",
                "-d",
                f"host=127.0.0.1 port={primary.port} dbname=postgres",
            ]
        create += ["-D", self._data, "-U", "postgres", "--no-sync"]
        subprocess.run([*user, *create], check=True, capture_output=True, cwd="/")
        Path(self._data, "pg_hba.conf").write_text(
            "host all,replication postgres 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256\n"
        )
        options = ["-D", self._data, "-p", str(port), "-h", "127.0.0.1", "-k", "", "--wal_level=logical"]
        options += ["--dynamic_shared_memory_type=mmap", "--max_replication_slots=30"]
        super().__init__(directory, port, [*user, f"{home}/postgres", *options, *more])

    def __exit__(self, *_: object) -> None:
        self.kill()
        shutil.rmtree(self._data)

    def connect(self, database: str = "postgres") -> Any:
        return psycopg.connect(host="127.0.0.1", port=self.port, user="postgres", dbname=database, autocommit=True)

    def execute(self, sql: str, *parameters: Any) -> list[tuple[Any, ...]]:
        with self.connect() as connection:
            cursor = connection.execute(sql, parameters or None)
            return cursor.fetchall() if cursor.description is not None else []

    def is_ready(self) -> bool:
        with suppress(psycopg.OperationalError):
            return bool(self.execute("SELECT 1"))
        return False


class Redis(Server):
    """Keeps every write that it has acknowledged."""

    def __init__(self, directory: Path) -> None:
        install("redis")
        port = free_port()
        options = ["--port", str(port), "--bind", "127.0.0.1", "--appendonly", "yes", "--appendfsync", "always"]
        super().__init__(directory, port, ["redis-server", *options])
        self.url = f"redis://127.0.0.1:{port}"

    def execute(self, *command: Any) -> Any:
        with redis.Redis.from_url(self.url, socket_timeout=60) as client:
            return client.execute_command(*command)

    def is_ready(self) -> bool:
        with suppress(redis.RedisError):
            return super().is_ready() and bool(self.execute("PING"))
        return False
