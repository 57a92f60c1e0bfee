"""Runs examples/shop, unchanged, on a secured cluster, and compares what each part holds with what went in."""

from __future__ import annotations

import csv
import http.client
import io
import json
import os
import random
import shutil
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from decimal import Decimal
from pathlib import Path
from typing import Any, Final

import psutil

from ottla._config.client_file import write_client_config
from ottla._config.properties import parse_properties
from ottla.broker.security.secured import secure_nodes
from ottla.testing.cluster import LocalCluster
from tests.kit.waiting import wait_until
from tests.systems.databases import PostgreSql
from tests.systems.servers import free_port

EXAMPLE: Final = Path(__file__).parents[2] / "examples/shop"
BIN: Final = Path(sys.executable).parent
COUNTRIES: Final = ("CZ", "DE", "FR", "JP", "US")
PATIENCE_S: Final = 300
PROGRAMS: Final = "programs"
"""The directory that holds the programs' files, among them the state of Streams and the table."""
NO_DIFFERENCES: Final = (0, ())


def _differences(found: Mapping[str, Decimal], expected: Mapping[str, Decimal]) -> tuple[int, tuple[object, ...]]:
    """Return the number of entries that only one side has, and some of them."""
    entries = sorted(found.items() ^ expected.items())
    return len(entries), tuple(entries[:9])


def database_variables(database: PostgreSql) -> dict[str, str]:
    """Create the shop's database, and return the variables that name it."""
    database.execute("create user shop replication password 'secret'")
    database.execute("create database shop owner shop")
    values = {"HOST": "127.0.0.1", "PORT": str(database.port), "USER": "shop", "PASSWORD": "secret", "DATABASE": "shop"}
    return {f"PG{name}": value for name, value in values.items()}


class Shop:
    """The shop's processes. Each logs in with its own connection file, and one that ends is started again."""

    def __init__(self, folder: Path, stack: ExitStack, *, is_diskless: bool, brokers: int = 3) -> None:
        self.folder = Path(shutil.copytree(EXAMPLE, folder / PROGRAMS / "shop"))
        self._logs = folder
        self._database = stack.enter_context(PostgreSql(folder / "postgresql", "--fsync=off"))
        self._variables = database_variables(self._database) | {"CAPTURE_PASSWORD": "one", "LAKE_PASSWORD": "two"}
        self._bucket = f"file://{folder}/bucket"
        self._settings = {"default.replication.factor": str(brokers), "min.insync.replicas": str(min(brokers, 2))}
        self._settings |= dict.fromkeys(("offsets.topic.num.partitions", "transaction.state.log.num.partitions"), "3")
        if is_diskless:
            self._settings |= {"ottla.remote.storage.url": self._bucket, "ottla.topic.storage.default": "diskless"}
        self._data = folder / "cluster"
        self.cluster = self._configure(LocalCluster(self._data, brokers=brokers, settings=self._settings))
        self.api_port, registry, connect = free_port(), free_port(), free_port()
        self._services = {
            "schema.registry.url": f"http://127.0.0.1:{registry}",
            "connect.url": f"http://127.0.0.1:{connect}",
        }
        self._commands = {
            "registry": ("admin", f"ottla registry --port {registry}"),
            "connect": ("admin", f"ottla connect worker --port {connect} --set ottla.allowed.paths={self.folder}/lake"),
            "api": ("api", f"uvicorn api:app --port {self.api_port} --no-access-log"),
            "mailer": ("mailer", "python mailer.py"),
            "reports": (
                "reports",
                "ottla streams run reports:builder --application-id reports --processes 2 --state-dir state",
            ),
        }
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self.restarts: Counter[str] = Counter()
        """How often each program has ended by itself."""
        stack.callback(self.cluster.stop)
        stack.callback(lambda: self.kill(*self._running))

    def _configure(self, cluster: LocalCluster) -> LocalCluster:
        for node_id, settings in secure_nodes(self._data, {i: n.settings for i, n in cluster.nodes.items()}).items():
            cluster.nodes[node_id].settings = settings
        return cluster

    def _environment(self, user: str) -> dict[str, str]:
        own = {"PATH": f"{BIN}{os.pathsep}{os.environ['PATH']}", "OTTLA_CLIENT_CONFIG": f"{user}.properties"}
        return os.environ | self._variables | own

    def run(self, *command: str, user: str = "admin") -> str:
        """Run a command in the shop's folder, and return its output."""
        done = subprocess.run(
            command, cwd=self.folder, env=self._environment(user), capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def sql(self, statement: str) -> list[tuple[Any, ...]]:
        """Run a statement in PostgreSQL."""
        with self._database.connect("shop") as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def deploy(self) -> None:
        """Follow the example's README."""
        self.sql(f"set role shop; {(self.folder / 'schema.sql').read_text()}")
        self.cluster.start()
        admin = parse_properties((self._data / "security/client.properties").read_text()) | self._services
        admin |= {"bootstrap.servers": self.cluster.bootstrap_servers}
        admin |= dict.fromkeys(
            (f"{p}.basic.auth.credentials.source" for p in ("schema.registry", "connect")), "SASL_INHERIT"
        )
        write_client_config(self.folder / "admin.properties", admin)
        self.start("registry", "connect")
        self.run("ottla", "apply")
        assert json.loads(self.run("ottla", "apply", "--json"))["changes"] == []
        for user in ("api", "mailer", "reports"):
            self.run("ottla", "users", "set", user, "--generate-password", "--write-config", f"{user}.properties")
        self.start("api", "mailer", "reports")

    def log(self, name: str) -> str:
        return (self._logs / f"{name}.log").read_text(errors="replace")

    def logs(self) -> str:
        return "".join(f"\n--- {name}\n{self.log(name)[-1500:]}" for name in self._running)

    def start(self, *names: str) -> None:
        before = {}
        for name in names:
            user, command = self._commands[name]
            with (self._logs / f"{name}.log").open("ab") as log:
                before[name] = self.log(name).count("listening on")
                self._running[name] = subprocess.Popen(
                    command.split(), cwd=self.folder, env=self._environment(user), stdout=log, stderr=log
                )
        for name in {"registry", "connect"}.intersection(names):
            wait_until(lambda n=name: self.log(n).count("listening on") > before[n], self.logs, timeout_s=PATIENCE_S)

    def kill(self, *names: str) -> None:
        """`kill -9` for these programs and their children."""
        for name in names:
            process = self._running.pop(name)
            if process.poll() is None:
                for each in (parent := psutil.Process(process.pid), *parent.children(recursive=True)):
                    with suppress(psutil.NoSuchProcess):
                        each.kill()
            process.wait()

    def supervise(self) -> None:
        """Start the programs that have ended, as a process manager does."""
        for name in [name for name, process in self._running.items() if process.poll() is not None]:
            self.restarts[name] += 1
            assert self.restarts[name] < 5, self.logs()
            self.start(name)

    def restore(self) -> None:
        """Lose all brokers with their disks, and rebuild three from the bucket. The programs keep running."""
        old = self.cluster
        old.stop()
        for node in old.nodes.values():
            shutil.rmtree(node.data_dir)
        self.run("ottla", "restore", self._bucket, "--data-dir", str(old.nodes[1].data_dir), "--node-id", "1")
        first_voter = old.nodes[1].settings["controller.quorum.voters"].split(",")[0]
        for node in old.nodes.values():
            node.settings["controller.quorum.voters"] = first_voter
        old.start()
        for node_id in ("2", "3"):
            self.run("ottla", "cluster", "add-controller", node_id)

    def _query(self, query: str) -> dict[str, Decimal]:
        rows = list(csv.reader(io.StringIO(self.run("ottla", "sql", query, "--format", "csv"))))
        return {key: Decimal(amount) for key, amount in rows[1:]}

    def _table(self) -> dict[int, tuple[str, Decimal]]:
        from pyiceberg.table import StaticTable

        if not (self.folder / "lake/sales/metadata/version-hint.text").exists():
            return {}
        rows = StaticTable.from_metadata(str(self.folder / "lake/sales")).scan().to_arrow().to_pylist()
        sales = {int(row["_kafka_key"]): (row["country"], row["amount"]) for row in rows}
        assert len(sales) == len(rows), "the table has an order twice"
        return sales

    def verify(self, traffic: Traffic) -> dict[str, Decimal]:
        """Wait until each part holds exactly what the API has acknowledged. Return the revenue by country."""
        sales = {key: (traffic.countries[customer], amount) for key, (customer, amount) in traffic.orders.items()}
        revenue = {name: sum(amount for country, amount in sales.values() if country == name) for name in COUNTRIES}
        latest = "qualify row_number() over (partition by _key order by _offset desc) = 1"
        captured = f"""
            with o as (select after.* from "shop.public.orders" {latest}),
                 c as (select after.* from "shop.public.customers" {latest})
            select country, sum(amount) from o join c on c.id = customer_id group by 1"""
        stored = "select country, sum(amount) from orders join customers c on c.id = customer_id group by 1"
        unsent = "select count(*) from orders where not exists (select from sent_receipts where order_id = id)"
        amounts = {str(key): amount for key, (_, amount) in sales.items()}
        orders = f"""
            with o as (select after.* from "shop.public.orders" {latest})
            select id, amount from o where id is not null"""
        sold = f"with s as (select _key, amount from sales {latest}) select * from s where amount is not null"
        checks: dict[str, tuple[Callable[[], object], object]] = {
            "PostgreSQL": (lambda: dict(self.sql(stored)), revenue),
            "receipts": (lambda: self.sql(unsent), [(0,)]),
            "captured orders": (lambda: _differences(self._query(orders), amounts), NO_DIFFERENCES),
            "sales": (lambda: _differences(self._query(sold), amounts), NO_DIFFERENCES),
            "the table": (lambda: len(self._table().items() ^ sales.items()), 0),
            "Streams": (lambda: self._query(f"select _key, amount from revenue {latest}"), revenue),
            "SQL": (lambda: self._query(captured), revenue),
        }
        for name, (read, expected) in checks.items():
            self._wait_for(name, read, expected, orders=len(sales))
        return revenue

    def _wait_for(self, name: str, read: Callable[[], object], expected: object, *, orders: int) -> None:
        """Wait for as long as the result keeps changing, so that a backlog on a slow host does not look like a loss."""
        patience_s = PATIENCE_S + orders / 200
        started_s = changed_s = time.monotonic()
        found = read()
        while found != expected:
            now_s, problem = time.monotonic(), f"{name}: {found} != {expected}"
            assert now_s - changed_s < patience_s, f"no progress in {patience_s:.0f} s: {problem}{self.logs()}"
            assert now_s - started_s < 5 * patience_s, f"still changing: {problem}{self.logs()}"
            time.sleep(2 + orders / 20_000)
            self.supervise()
            before, found = found, read()
            if found != before:
                changed_s = time.monotonic()


class Traffic:
    """The shop's callers, which repeat each request until it succeeds, and their own record of the result."""

    def __init__(self, port: int, seed: int, customers: int) -> None:
        self.countries: dict[int, str] = {}
        self.orders: dict[int, tuple[int, Decimal]] = {}
        self.placed = 0
        self._port, self._seed, self._customers = port, seed, customers
        self._local, self._lock, self._stop = threading.local(), threading.Lock(), threading.Event()
        self._is_closed = threading.Event()
        for customer in range(customers):
            self._move(customer, COUNTRIES[customer % len(COUNTRIES)])
        self._local.connection.close()

    def _request(self, method: str, path: str, body: Mapping[str, object] | None = None) -> None:
        deadline_s, problem = time.monotonic() + 2 * PATIENCE_S, object()
        while time.monotonic() < deadline_s and not self._stop.is_set():
            if not hasattr(self._local, "connection"):
                self._local.connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=150)
            try:
                self._local.connection.request(method, path, json.dumps(body), {"Content-Type": "application/json"})
                response = self._local.connection.getresponse()
                problem = response.read()
                if response.status < 300:
                    return
                assert response.status >= 500, problem
            except (OSError, http.client.HTTPException) as error:
                problem = error
            self._local.connection.close()
            time.sleep(0.5)
        raise AssertionError(f"{method} {path}: {problem}")

    def _move(self, customer: int, country: str) -> None:
        with self._lock:  # so that the order of two moves is known
            self._request("PUT", f"/customers/{customer}", {"email": f"c{customer}@example.org", "country": country})
            self.countries[customer] = country

    def _place(self, number: int) -> None:
        draw = random.Random(f"{self._seed}-{number}")
        customer, amount = draw.randrange(self._customers), Decimal(draw.randrange(1, 1_000_000)).scaleb(-2)
        self._request("PUT", f"/orders/{number}", {"customer_id": customer, "item": "tea", "amount": str(amount)})
        if draw.random() < 0.03:
            self._request("DELETE", f"/orders/{number}")
        else:
            self.orders[number] = customer, amount
        if draw.random() < 0.005:
            self._move(customer, draw.choice(COUNTRIES))
        self.placed += 1

    def close(self) -> None:
        """Finish the orders that are in flight, and place no more."""
        self._is_closed.set()

    @contextmanager
    def placing(self, numbers: range, *, callers: int, pause_s: float = 0) -> Iterator[None]:
        """Place these orders while the block runs, and wait for the rest at its end."""

        def call(first: int) -> None:
            try:
                for number in numbers[first::callers]:
                    if self._is_closed.wait(pause_s):
                        return
                    self._place(number)
            finally:
                with suppress(AttributeError):
                    self._local.connection.close()

        with ThreadPoolExecutor(callers) as pool:
            running = [pool.submit(call, first) for first in range(callers)]
            try:
                yield
                for each in running:
                    each.result()
            except BaseException:
                self._stop.set()
                raise
