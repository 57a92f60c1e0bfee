"""examples/orders.py and orders.yaml, with a real database."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from ottla.client import TopicPartition
from ottla.client.sync import Consumer, Producer
from ottla.testing.broker import EmbeddedBroker
from tests.kit.waiting import wait_until
from tests.systems.servers import MariaDb

pytestmark = pytest.mark.systems

EXAMPLES = Path(__file__).parents[2] / "examples"


def test_shipments_follow_the_customers_in_the_database(tmp_path: Path) -> None:
    with ExitStack() as stack:
        database = MariaDb(tmp_path / "db")
        stack.callback(database.kill)
        database.start()
        for statement in (
            "CREATE DATABASE shop",
            "CREATE TABLE shop.customers (id INT PRIMARY KEY, name TEXT)",
            "INSERT INTO shop.customers VALUES (1, 'Ada'), (2, 'Bob')",
            "CREATE USER reader IDENTIFIED BY 'secret'",
            "GRANT SELECT, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO reader",
        ):
            database.execute(statement)
        servers = stack.enter_context(EmbeddedBroker(tmp_path / "broker")).bootstrap_servers
        log = tmp_path / "programs.log"

        def start(*command: str | Path) -> None:
            environment = os.environ | {"READER_PASSWORD": "secret"}
            with log.open("ab") as out:
                program = subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=out, stderr=out)
            stack.callback(stack.enter_context(program).terminate)

        start(sys.executable, EXAMPLES / "orders.py", servers)
        wait_until(lambda: "RUNNING" in log.read_text(), log.read_text, timeout_s=120)
        (tmp_path / "orders.yaml").write_text(
            (EXAMPLES / "orders.yaml").read_text().replace("3306", str(database.port))
        )
        start(Path(sys.executable).with_name("ottla"), "connect", "run", "orders.yaml", "--bootstrap-server", servers)
        with Producer(servers) as producer:
            for number in range(12):
                producer.send("orders", b'{"customer": %d, "item": "tea"}' % (number % 3 + 1), key=b"%d" % number)
        consumer = stack.enter_context(
            Consumer(servers, isolation_level="read_committed", auto_offset_reset="earliest")
        )
        consumer.assign([TopicPartition("shipments", partition) for partition in range(2)])
        shipments: dict[int, object] = {}

        def go_to(*names: str | None) -> bool:
            shipments.update({int(r.key): r.value and json.loads(r.value)["to"] for r in consumer.poll(100)})
            return all(shipments.get(number) == names[number % 3] for number in range(12))

        wait_until(lambda: go_to("Ada", "Bob", None), lambda: (shipments, log.read_text()), timeout_s=120)
        database.execute("UPDATE shop.customers SET name = 'Ada King' WHERE id = 1")
        database.execute("DELETE FROM shop.customers WHERE id = 2")
        database.execute("INSERT INTO shop.customers VALUES (3, 'Cy')")
        wait_until(lambda: go_to("Ada King", None, "Cy"), lambda: (shipments, log.read_text()), timeout_s=120)
