"""The fixtures for users' tests, and the page that shows them."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

from ottla.testing import pytest_plugin
from tests.kit.plugin import examples, run_pytest

SHARED = """
import os

def test_one(ottla_broker, ottla_topic):
    ottla_broker.create_topic("seen")

def test_two(ottla_broker, ottla_topic):
    names = [topic.name for topic in ottla_broker.admin.topics.list_topics()]
    assert ("seen" in names) == {is_shared}
    assert ottla_topic in names
"""


def test_the_examples_of_the_page_run(tmp_path: Path) -> None:
    status, output = run_pytest(tmp_path, examples(with_other_clients=False))
    assert status == 0, output


def test_pytest_finds_the_plugin_where_ottla_is_installed() -> None:
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    assert project["entry-points"]["pytest11"] == {"ottla": pytest_plugin.__name__}


@pytest.mark.parametrize("scope", ["function", "session"])
@pytest.mark.slow
def test_a_broker_is_shared_according_to_the_configured_scope(tmp_path: Path, scope: str) -> None:
    ini = f"[pytest]\nottla_broker_scope = {scope}\n"
    status, output = run_pytest(tmp_path, SHARED.format(is_shared=scope == "session"), ini=ini)
    assert status == 0, output


@pytest.mark.slow
def test_each_xdist_worker_has_its_own_broker(tmp_path: Path) -> None:
    code = """
import pytest

@pytest.mark.parametrize("number", range(8))
def test(ottla_broker, worker_id, number):
    ottla_broker.create_topic(f"{worker_id}-{number}")
    names = {topic.name.rpartition("-")[0] for topic in ottla_broker.admin.topics.list_topics()}
    assert names == {worker_id}
"""
    ini = "[pytest]\nottla_broker_scope = session\n"
    status, output = run_pytest(tmp_path, code, "-n", "2", ini=ini)
    assert status == 0, output


def test_application_code_without_addresses_reaches_only_the_fixture(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    code = """
import subprocess
import sys
from dataclasses import dataclass

import pytest
from ottla.client import Topic
from ottla.client.sync import Producer

@dataclass
class Order:
    item: str

producer = Producer(request_timeout_ms=20_000)

@pytest.fixture
def application():
    with producer:
        yield

def test_opened_before_the_broker_is_requested(application, ottla_broker):
    producer.send_and_wait("plain", b"a")
    subprocess.run([sys.executable, "-m", "ottla", "produce", "plain"], input=b"b", check=True)
    ottla_broker.assert_records("plain", ["a", "b"])

def test_the_registry_starts_on_demand(ottla_broker):
    assert not ottla_broker.admin.topics.list_topics(internal=True)
    with producer:
        producer.send(Topic("orders", Order), Order("tea"))
    assert ottla_broker.records("orders")[0].value.startswith(bytes(4))
"""
    (tmp_path / "real.properties").write_text("bootstrap.servers=127.0.0.1:1\nschema.registry.url=http://127.0.0.1:1")
    monkeypatch.setenv("OTTLA_CLIENT_CONFIG", str(tmp_path / "real.properties"))
    monkeypatch.setenv("OTTLA_BOOTSTRAP_SERVER", "127.0.0.1:1")
    monkeypatch.setenv("OTTLA_REGISTRY_URL", "http://127.0.0.1:1")
    status, output = run_pytest(tmp_path, code, ini="[pytest]\nottla_broker_scope = function\n")
    assert status == 0, output


def test_an_invalid_scope_is_reported(tmp_path: Path) -> None:
    status, output = run_pytest(tmp_path, "def test(ottla_broker): ...", ini="[pytest]\nottla_broker_scope = test\n")
    assert status != 0
    assert "ottla_broker_scope is 'test', not one of function, class" in output


def test_a_difference_is_readable(tmp_path: Path) -> None:
    code = """
def test(ottla_broker):
    ottla_broker.create_topic("orders")
    ottla_broker.assert_records("orders", ["one"], timeout_s=0)
"""
    status, output = run_pytest(tmp_path, code)
    assert status == 1
    assert "AssertionError: the records of orders differ (- expected, + found):\nE       - b'one'" in output
    assert "inspector.py" not in output, "the traceback ends in the test"


@pytest.mark.soak
def test_a_hundred_tests_take_seconds(tmp_path: Path) -> None:
    """The goal is 5 s on two idle cores. The host may be busy, so this measures the process's CPU time."""
    code = """
import time

import pytest
from ottla.client.sync import Consumer, Producer

@pytest.fixture(scope="session", autouse=True)
def seconds(ottla_broker):
    began_s = time.process_time()
    yield
    print("computed for", time.process_time() - began_s)

@pytest.mark.parametrize("number", range(100))
def test_ten_records(ottla_broker, ottla_topic, number):
    with Producer(ottla_broker.bootstrap_servers) as producer:
        producer.send_many([b"%d" % i for i in range(10)], topic=ottla_topic)
    with Consumer(ottla_broker.bootstrap_servers, group_id="readers", auto_offset_reset="earliest") as consumer:
        consumer.subscribe(ottla_topic)
        records = []
        while len(records) < 10:
            records += consumer.poll()
    assert [record.value for record in records] == [b"%d" % i for i in range(10)]
"""
    status, output = run_pytest(tmp_path, code, "-s")
    assert status == 0, output
    assert "100 passed" in output
    (seconds,) = re.findall(r"computed for ([\d.]+)", output)
    assert float(seconds) < 20, "four times what it takes on an idle machine"
