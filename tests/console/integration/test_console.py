"""The console over HTTP, and `ottla why`, `top` and `dev`. tests/compat/test_console_browser.py has the browser."""

from __future__ import annotations

import base64
import html
import json
import os
import pty
import re
import select
import shlex
import signal
import subprocess
import termios
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import anyio
import httpx
import psutil
import pytest

from examples.word_count import topology
from ottla.cli.dev import app as dev_app
from ottla.cli.plain import parse
from ottla.cli.why import cluster as why_cluster
from ottla.client import NewTopic, OffsetAndMetadata, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.console.watch import Watcher
from ottla.streams import Streams
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import LocalCluster
from tests.kit.console import BINARY, ORDERS, SCRIPT, SETTINGS, fill, hang_transaction, join_and_fall_silent, serving
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until

FORM = {"hx-request": "true"}


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with BrokerProcess(tmp_path_factory.mktemp("broker") / "data", settings=SETTINGS) as broker:
        fill(broker.bootstrap_servers)
        yield broker.bootstrap_servers


@pytest.fixture(scope="module")
def console(servers: str) -> Iterator[httpx.Client]:
    with serving("console", "-b", servers, "--read-only", "--allow-host", "kafka.test") as url:
        with httpx.Client(base_url=url, timeout=60) as client:
            yield client


def get(console: httpx.Client, path: str, **query: str) -> httpx.Response:
    """Get a page. Like the browser, retry when the console times out on a busy host."""
    return wait_until(lambda: (got := console.get(path, params=query or None)).status_code not in (503, 504) and got)


def ottla(*words: str) -> str:
    return subprocess.run([*OTTLA, *words], stdout=subprocess.PIPE, text=True, timeout=120, check=True).stdout


def test_pages_of_messages_skip_and_repeat_nothing(console: httpx.Client) -> None:
    def walk(query: str) -> list[int]:
        page = get(console, f"/topics/orders/messages?{query}").text
        further = re.search(r'href="\?([^"]*)">(Older|Newer)<', page)
        return [int(n) for n in re.findall(r">order-(\d+)<", page)] + (
            walk(html.unescape(further[1])) if further else []
        )

    everything = list(range(ORDERS))
    assert walk("") == everything[::-1]
    assert walk("from=earliest") == walk("from=-2h") == everything
    assert walk("from=57&partition=1") == [115, 117, 119]
    assert walk("from=-1m") == walk("from=9999") == []
    assert walk("where=total<2") == [1, 0], "a search from the end reaches the beginning"
    assert walk("where=header.source=web and customer.name=ann") == [90, 60, 30, 0]


def test_a_download_keeps_every_byte(console: httpx.Client) -> None:
    lines = get(console, "/topics/odd/messages?download").text.splitlines()
    script, tombstone, binary = map(json.loads, lines)
    assert (script["key"], script["headers"], tombstone["value"]) == (SCRIPT, [[SCRIPT, SCRIPT]], None)
    assert base64.b64decode(binary["value"]["base64"]) == BINARY
    assert get(console, "/topics/odd/messages/0/2?download").content == BINARY


def test_invalid_urls_get_readable_errors(console: httpx.Client) -> None:
    for path, status, words in [
        ("/topics/orders/messages?from=yesterday", 400, "is not latest, earliest"),
        ("/topics/orders/messages?where=key~(", 400, "is not a regular expression"),
        ("/topics/orders/messages?partition=7", 400, "has no partition 7"),
        ("/topics/orders/messages/0/999", 404, "no record at offset 999"),
        ("/topics?page=x", 400, "must be a whole number"),
        ("/topics/%3Cscript%3E", 404, "There is no topic &lt;script&gt;"),
        ("/groups/absent", 404, "absent"),
        ("/brokers/9", 404, "not in the cluster"),
        ("/connectors/any", 404, "not given the address"),
        ("/nowhere", 404, "no such page"),
    ]:
        response = get(console, path)
        assert (response.status_code, words in response.text) == (status, True), path


def test_other_origins_and_host_names_are_rejected(console: httpx.Client) -> None:
    assert console.base_url.host == "127.0.0.1"
    for headers in [
        {"host": "rebound.test"},
        {"host": "127.0.0.1.rebound.test:8080"},
        {"origin": "http://other.test"},
        {"origin": "http://127.0.0.1:1"},
        {"origin": "null"},
        {"sec-fetch-site": "same-site", "sec-fetch-dest": "script"},
    ]:
        assert console.get("/", headers=headers).status_code == 403, headers
    link = {"sec-fetch-site": "cross-site", "sec-fetch-dest": "document"}
    for headers in [{"host": "localhost:1"}, {"host": "[::1]:8080"}, {"host": "Kafka.test"}, link]:
        assert console.get("/", headers=headers).status_code == 200, headers
    assert "own forms" in console.post("/topics/orders/delete").text
    assert "other origins" in console.post("/topics/orders/delete", headers=FORM | link).text


def test_read_only_mode_offers_and_accepts_no_changes(console: httpx.Client) -> None:
    for path in ("/topics", "/topics/orders/settings", "/topics/orders/messages/0/0", "/groups/billing"):
        assert "hx-post" not in get(console, path).raise_for_status().text
    for path in ("/topics/orders/delete", "/topics/orders/messages", "/groups/billing/offsets", "/connectors/a/stop"):
        rejected = console.post(path, headers=FORM)
        assert (rejected.status_code, "read-only" in rejected.text) == (403, True)


def test_why_names_members_that_left_or_fell_silent(servers: str) -> None:
    join_and_fall_silent(servers, "billing", "sleeper\x1b[2J")
    with Admin(servers) as admin:
        wait_until(lambda: not admin.groups.describe("billing").members)
    with Consumer(servers, group_id="billing", client_id="visitor", enable_auto_commit=False) as consumer:
        consumer.subscribe(["orders"])
        wait_until(lambda: consumer.poll(100))
    said = ottla("why", "group", "billing", "-b", servers, "--sample", "0")
    assert re.search(r"Group billing is 100 records and \d+ min behind.\n  It has no members.", said)
    assert "sleeper\\x1b[2J at 127.0.0.1 was removed after 1 s without a heartbeat" in said
    assert "visitor at 127.0.0.1 left" in said


def test_why_cluster_checks_more_groups_and_transactions_than_fit_in_one_round(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("ottla.console.watch.GROUPS_FOR_S", -1)
    monkeypatch.setattr("ottla.console.watch.TRANSACTIONS_PER_ROUND", 0)
    with BrokerProcess(tmp_path / "data", settings=SETTINGS) as broker, Admin(broker.bootstrap_servers) as admin:
        fill(broker.bootstrap_servers)
        hang_transaction(broker.bootstrap_servers, "payments")
        for group in "xyz":
            admin.groups.set_offsets(group, {TopicPartition("orders", 0): OffsetAndMetadata(0)})
        why_cluster(broker.bootstrap_servers, sample=timedelta(seconds=0), as_json=True)
    found = json.loads(capsys.readouterr().out)
    assert {finding["group"] or finding["topic"] for finding in found} >= {"billing", *"xyz", "payments"}


def test_why_watches_for_a_time_and_not_for_a_number_of_rounds(servers: str, monkeypatch: pytest.MonkeyPatch) -> None:
    poll, rounds = Watcher.poll, 0

    async def slow_poll(watcher: Watcher) -> None:
        nonlocal rounds
        rounds += 1
        await poll(watcher)
        if rounds == 2:
            await anyio.sleep(3)

    monkeypatch.setattr(Watcher, "poll", slow_poll)
    why_cluster(servers, sample=timedelta(seconds=4), as_json=True)
    assert rounds == 3


@pytest.mark.slow
def test_why_gives_the_command_that_ends_a_transaction(servers: str) -> None:
    def why() -> list[dict[str, str]]:
        return json.loads(ottla("why", "topic", "payments:0", "-b", servers, "--sample", "0", "--json"))

    producer_id = hang_transaction(servers, "payments")
    with (
        Producer(servers, transactional_id="slow one", transaction_timeout_ms=600_000) as producer,
        producer.transaction(),
    ):
        producer.send_and_wait("payments", b"open")
        (hanging,) = why()
        assert (hanging["severity"], hanging["what"]) == ("bad", "The last stable offset of payments-0 is stuck at 0")
        assert f"Producer {producer_id} opened a transaction" in hanging["why"]
        ottla(*shlex.split(hanging["command"])[1:], "--yes")
        (ongoing,) = why()
        assert ongoing["command"] == f"ottla transactions fence -b {servers} 'slow one'"
    wait_until(lambda: why() == [])


@pytest.mark.slow
def test_a_cluster_that_loses_a_broker(tmp_path: Path) -> None:
    with LocalCluster(tmp_path, brokers=2, controllers=1) as cluster:
        servers = cluster.nodes[1].bootstrap_servers
        with (
            Admin(servers) as admin,
            serving("console", "-b", servers) as url,
            httpx.Client(base_url=url, timeout=60) as console,
        ):
            placed = {"both": [1, 2], "lonely": [2], "moving": [1]}
            admin.topics.create([NewTopic(name=name, assignments=[replicas]) for name, replicas in placed.items()])
            with Producer(servers) as producer:
                producer.send_and_wait("moving", bytes(2000))
            cluster.nodes[2].kill()
            wait_until(lambda: "1 partition is offline: lonely-0" in get(console, "/").text, pause_s=0.3)
            said = ottla("why", "topic", "both", "-b", servers, "--sample", "0")
            assert "1 partition is under-replicated: both-0.\n  Broker 2 is down" in said
            assert admin.replicas.reassign({TopicPartition("moving", 0): [2]}) == {}
            wait_until(lambda: "0 B of 2.0 KiB on broker 2" in get(console, "/brokers").text, pause_s=0.3)


def test_a_streams_group_is_drawn_from_what_its_coordinator_knows(
    console: httpx.Client, servers: str, tmp_path: Path
) -> None:
    with Admin(servers) as admin:
        admin.topics.create([NewTopic(name=name, partitions=1) for name in ("lines", "words")])
    settings = {"application.id": "count", "bootstrap.servers": servers, "state.dir": str(tmp_path)}
    with Streams(topology(), settings | {"group.protocol": "streams"}):
        wait_until(lambda: "<td>1_0</td>" in get(console, "/streams/count").text, pause_s=0.3)
        assert "<title>count-counts-changelog</title>" in get(console, "/streams/count").text
        wait_until(lambda: "count-counts-repartition-0, lines-0" in get(console, "/groups/count").text, pause_s=0.3)


def test_a_share_group_shows_its_lag(console: httpx.Client, servers: str) -> None:
    with Admin(servers) as admin:
        admin.groups.set_share_offsets("workers", {TopicPartition("orders", 0): 50})
    expected = "Group workers has 10 waiting records"
    wait_until(lambda: expected in get(console, "/groups/workers").text, timeout_s=90, pause_s=0.3)


def test_top_in_a_pipe_and_on_a_terminal(servers: str) -> None:
    reading = json.loads(ottla("top", "-b", servers, "--json", "--interval", "200ms"))
    assert (reading["groups"][0]["name"], reading["groups"][0]["lag"]) == ("billing", 100)
    assert reading["groups"][0]["lag_ms"] > 3_500_000
    ours, theirs = pty.openpty()
    screen, environment = bytearray(), os.environ | {"TERM": "xterm", "COLUMNS": "100", "LINES": "30"}

    def read() -> bytearray:
        while select.select([ours], [], [], 0)[0]:
            screen.extend(os.read(ours, 65536))
        return screen

    with subprocess.Popen([*OTTLA, "top", "-b", servers], stdin=theirs, stdout=theirs, env=environment) as top:
        try:
            wait_until(lambda: re.search(rb"orders +2 +120 .*billing .* min +100 ", read(), re.DOTALL), read)
            os.write(ours, b"q")
            wait_until(lambda: read() and top.poll() is not None)
            assert top.returncode == 0
            assert termios.tcgetattr(theirs)[3] & termios.ECHO
        finally:
            top.kill()
            os.close(ours)
            os.close(theirs)


def test_dev_needs_no_slow_parser() -> None:
    defaults = {"port": 9092, "data_dir": None, "allow_path": None, "plugin_path": None}
    defaults |= {"host": "127.0.0.1", "insecure": False, "file": None}
    assert parse(dev_app, ["--no-samples"]).keywords == defaults | {"no_samples": True}


@pytest.mark.soak
def test_dev_starts_four_parts_and_cleans_up_at_ctrl_c(tmp_path: Path) -> None:
    command, environment = [*OTTLA, "dev", "--port", "0"], os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment, process_group=0) as dev:
        assert dev.stdout is not None
        try:
            addresses = dict(dev.stdout.readline().rsplit(maxsplit=1) for _ in range(4))
            assert list(addresses) == ["broker", "console", "schema registry", "connect worker"]
            with httpx.Client(base_url=addresses["console"], timeout=60) as console:
                wait_until(lambda: "user-" in get(console, "/topics/clicks/messages").text)
                wait_until(lambda: "No connectors yet" in get(console, "/connectors").text)
                wait_until(lambda: "No subjects yet" in get(console, "/schemas").text)
            for url in (f"{addresses['connect worker']}/connectors", f"{addresses['schema registry']}/subjects/s"):
                own = url[: url.index("/", len("http://"))]
                for site in ("http://rebound.example", "null", "http://localhost", own):
                    response = httpx.post(url, json={}, headers={"origin": site}, timeout=60)
                    assert (response.status_code == 403) is (site != own)
            parts = psutil.Process(dev.pid).children()
            assert [os.getpgid(part.pid) for part in parts] == [dev.pid] * 4
            os.killpg(dev.pid, signal.SIGINT)
            assert dev.wait(120) == 0
        finally:
            dev.kill()
    assert not any(part.is_running() for part in parts)
    assert not list(tmp_path.glob("ottla-dev-*"))


def test_dev_without_extras_starts_the_broker_and_says_what_to_install() -> None:
    command = [*OTTLA[:2], f"import sys; sys.modules['hypercorn'] = None; {OTTLA[2]}", "dev", "--port", "0"]
    with subprocess.Popen([*command, "--no-samples"], stdout=subprocess.PIPE, text=True) as dev:
        assert dev.stdout is not None
        try:
            broker, *others = (dev.stdout.readline() for _ in range(4))
            assert broker.startswith("broker           127.0.0.1:")
            assert [line[17:] for line in others] == ["is not installed: pip install 'ottla[dev]'\n"] * 3
            dev.terminate()
            assert dev.wait(120) == 0
        finally:
            dev.kill()
