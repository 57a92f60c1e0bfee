"""The console in headless Chromium, on Ottla and on Apache Kafka.

The tests are few and long, because each starts its own servers. They wait for pages to update by themselves.
"""

from __future__ import annotations

import json
import re
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import Locator, Page, expect

from bench.servers import ApacheKafka, free_port
from examples.word_count import topology
from ottla.client import NewTopic, OffsetAndMetadata, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.streams import Streams
from ottla.testing.broker import BrokerProcess
from tests.compat.batteries import TOOLS
from tests.kit.browser import chromium
from tests.kit.connect_worker import TEXT, distributed
from tests.kit.console import SCRIPT, SETTINGS, fill, hang_transaction, serving
from tests.kit.waiting import wait_until

PATIENCE_MS = 90_000
CONTROLS = {"link", "button", "textbox", "searchbox", "combobox", "checkbox", "spinbutton", "DisclosureTriangle"}


@pytest.fixture
def page() -> Iterator[Page]:
    """A page 400 px wide. Errors of scripts and violations of the content security policy fail the test."""
    problems: list[str] = []
    expect.set_options(timeout=PATIENCE_MS)
    with chromium() as browser:
        page = browser.new_page(viewport={"width": 400, "height": 800}, reduced_motion="reduce")
        page.set_default_timeout(PATIENCE_MS)
        page.on("pageerror", lambda error: problems.append(str(error)))
        page.on("console", lambda said: problems.append(said.text) if "Content Security" in said.text else None)
        page.on("dialog", lambda dialog: dialog.accept())
        yield page
    assert not problems


@pytest.fixture(params=["ottla", "kafka"])
def servers(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    topics = ("offsets.topic", "transaction.state.log", "share.coordinator.state.topic")
    settings = SETTINGS | {f"{topic}.num.partitions": "1" for topic in topics}
    if request.param == "ottla":
        with BrokerProcess(tmp_path / "data", settings=settings) as broker:
            yield broker.bootstrap_servers
    else:
        monkeypatch.setenv("JAVA_TOOL_OPTIONS", "-XX:TieredStopAtLevel=1")
        lines = "".join(f"{key}={value}\n" for key, value in settings.items())
        with ApacheKafka(tmp_path / "kafka", TOOLS / "java" / "lib", settings=lines) as kafka:
            yield kafka.bootstrap


def shows(page: Page, *patterns: str, within: str = "main") -> None:
    """Wait for texts. Then the page must fit the window, and every control must have an accessible name."""
    for pattern in patterns:
        expect(page.locator(within)).to_contain_text(
            re.compile(pattern.replace(" ", r"\s*"), re.DOTALL), use_inner_text=True
        )
    page.wait_for_load_state()
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), page.url
    session = page.context.new_cdp_session(page)
    nodes = [node for node in session.send("Accessibility.getFullAXTree")["nodes"] if not node["ignored"]]
    session.detach()
    controls = [node for node in nodes if node["role"]["value"] in CONTROLS]
    assert controls
    assert [node for node in controls if not node["name"]["value"].strip()] == []


def visit(page: Page, address: str, *patterns: str) -> None:
    page.goto(address)
    shows(page, *patterns)


def press(page: Page, name: str, *, then: str = "") -> None:
    page.get_by_role("button", name=name, exact=True).click()
    if then:
        expect(page.locator("#poll ~ #toast:popover-open")).to_contain_text(then)  # not on a page that will reload
        page.wait_for_load_state()


def field(page: Page, name: str) -> Locator:
    return page.locator(f'main [name="{name}"]').last


def test_pages_with_data(page: Page, servers: str) -> None:
    fill(servers)
    producer_id = hang_transaction(servers, "payments")
    with serving("console", "-b", servers) as url, Admin(servers) as admin:
        admin.access.set_quotas({"user": "ann"}, {"producer_byte_rate": 1000})
        visit(page, url, "Group billing is 100 records and [0-9]+ min behind", "Broker 1 Controller")
        page.locator("summary", has_text="payments-0 is stuck at 0").click()
        expect(page.locator(".plot canvas")).to_have_count(2)
        visit(page, f"{url}/transactions", f"Producer {producer_id} opened", "ottla transactions abort", "checkout")
        visit(page, f"{url}/brokers", "Metadata quorum epoch", "1 Leader", "No partition is moving", "iB free")
        visit(page, f"{url}/brokers/1?q=node.id", "node.id 1")
        visit(page, f"{url}/security", "user ann producer_byte_rate 1,000")
        check_topics(page, url)
        check_messages(page, url)
        check_groups(page, url, servers, admin)


def check_topics(page: Page, url: str) -> None:
    page.keyboard.type("gt")
    shows(page, r"orders [0-9.]+ KiB · 0/s · \d+ min ago billing 100 Why\?")
    page.keyboard.type("/pay")
    expect(page.locator("tbody tr")).to_have_count(1)
    assert page.url == f"{url}/topics?q=pay"
    page.get_by_role("link", name="Why? payments").click()
    shows(page, "read_committed consumers cannot see 1 record")
    visit(page, f"{url}/topics?q=zzz", "No topics match")
    press(page, "New topic")
    field(page, "name").fill("fresh")
    press(page, "Create", then="Created fresh")
    visit(page, f"{url}/topics/fresh/settings", "retention.ms")
    page.get_by_role("textbox", name="retention.ms", exact=True).fill("soon")
    press(page, "Set retention.ms", then="soon")
    expect(page.locator(".toast.bad")).to_have_count(1)
    page.get_by_role("textbox", name="retention.ms", exact=True).fill("5000")
    press(page, "Set retention.ms", then="retention.ms is now 5000")
    press(page, "Delete the topic", then="Deleted fresh")


def check_messages(page: Page, url: str) -> None:
    rows = page.locator("#messages .message")
    visit(page, f"{url}/topics/odd/messages", re.escape(SCRIPT), "hex ff 00 3c", "gone null")
    rows.last.locator("summary").click()
    shows(page, re.escape(SCRIPT) + " header")
    assert (page.title(), page.locator("main script, main img").count()) == ("odd · Ottla", 0)
    visit(page, f"{url}/topics/odd/messages/0/2", "0000 ff 00 3c")
    press(page, "Send again", then="odd-0 at offset 3")
    visit(page, f"{url}/topics/odd/messages?where=total > 500", "No message matches")
    press(page, "Produce")
    field(page, "value").fill('{"total": 9007199254740993}')
    press(page, "Send", then="at offset 4")
    shows(page, "9007199254740993", within="#messages")
    expect(page.get_by_text("No message matches")).to_be_hidden()
    visit(page, f"{url}/topics/odd/messages?from=-1h&where=key = binary", "0 : 2 binary hex ff.*0 : 3 binary hex ff")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download").click()
    first, again = map(json.loads, download.value.path().read_text().splitlines())
    assert first["value"] == again["value"]


def check_groups(page: Page, url: str, servers: str, admin: Admin) -> None:
    orders = TopicPartition("orders", 0)
    admin.groups.set_offsets(f"a/{SCRIPT}?", {orders: OffsetAndMetadata(60)})
    admin.groups.set_share_offsets("workers", {orders: 50})
    page.keyboard.press("Control+k")
    page.keyboard.type("bill")
    expect(page.locator("#places a")).to_have_text(["billing group"])
    page.keyboard.press("Enter")
    shows(page, "It has no members", "Lag in records 100")
    with Consumer(servers, group_id="billing", client_id="visitor", enable_auto_commit=False) as consumer:
        consumer.subscribe(["orders"])
        wait_until(lambda: consumer.poll(100))
        shows(page, "visitor joined", "visitor 127.0.0.1 orders-0, orders-1")
    shows(page, "visitor left", within="#rebalances")
    expect(page.locator(".timeline circle").nth(1)).to_be_visible()
    press(page, "Reset offsets")
    field(page, "to").fill("+30")
    press(page, "Preview")
    shows(page, "orders-0 10 40 skips 30", within="#preview")
    assert admin.offsets.committed("billing", None)[orders].offset == 10
    press(page, "Set these offsets", then="Set 2 offsets")
    assert admin.offsets.committed("billing", None)[orders].offset == 40
    visit(page, f"{url}/groups", "billing Why. consumer · Empty 40", "workers Why. share · Empty 10")
    page.get_by_role("link", name=SCRIPT).click()
    shows(page, re.escape(SCRIPT) + ". is healthy", "classic group")
    press(page, "Delete", then="Deleted a/")


def test_an_empty_cluster_whose_broker_dies_hangs_and_comes_back(page: Page, mortal: BrokerProcess) -> None:
    page.set_viewport_size({"width": 1200, "height": 800})
    with serving("console", "-b", mortal.bootstrap_servers) as url:
        visit(page, url, "No topics yet", "No groups yet")
        press(page, "Switch between light and dark")
        for path in ("groups", "connectors", "streams", "schemas", "transactions", "topics"):
            visit(page, f"{url}/{path}", "No [A-Za-z\\s]+(yet|is configured)")
        expect(page.locator("html")).to_have_css("color-scheme", "dark")
        mortal.kill()
        shows(page, "The cluster does not respond")
        mortal.start()
        fill(mortal.bootstrap_servers)
        shows(page, "orders 2 120")
        expect(page.locator("#trouble")).not_to_contain_text("does not respond")
        mortal.send_signal(signal.SIGSTOP)
        try:
            shows(page, "The cluster does not respond", "orders 2 120")
            visit(page, f"{url}/topics/orders/messages", "The cluster does not respond")
        finally:
            mortal.send_signal(signal.SIGCONT)
        shows(page, "order-119")
    shows(page, "The console does not respond")


def test_connectors_schemas_and_streams(page: Page, mortal: BrokerProcess, tmp_path: Path) -> None:
    servers = mortal.bootstrap_servers
    with Admin(servers) as admin, Producer(servers) as producer:
        admin.topics.create([NewTopic(name=name, partitions=1) for name in ("lines", "words")])
        producer.send_and_wait("lines", b"to be or not to be")
    with (
        distributed(servers, tmp_path / "worker", task_restarts_max="0") as worker,
        serving("registry", "-b", servers) as registry,
        serving("console", "-b", servers, "--connect", worker.rest.address, "--registry", registry) as url,
    ):
        check_connectors(page, url, worker.rest.address, tmp_path / "archive.txt")
        for fields in ([], [{"name": "paid", "type": "boolean", "default": False}]):
            schema = json.dumps({"type": "record", "name": "Line", "fields": fields})
            httpx.post(
                f"{registry}/subjects/lines-value/versions", json={"schema": schema}, timeout=60
            ).raise_for_status()
        visit(page, f"{url}/schemas", "lines-value lines")
        visit(page, f"{url}/schemas/lines-value", "BACKWARD", r'since version 1.*\+ "name": "paid"')
        check_streams(page, url, servers, tmp_path)


def check_connectors(page: Page, url: str, worker: str, file: Path) -> None:
    config = {"topics": "lines", "file": str(file), "value.converter": "org.apache.kafka.connect.json.JsonConverter"}
    httpx.put(
        f"{worker}/connectors/strict/config", json=config | {"connector.class": "FileStreamSink"}, timeout=60
    ).raise_for_status()
    visit(page, f"{url}/plugins", "Sinks")
    page.get_by_role("link", name="FileStreamSink").click()
    shows(page, "Essentials")
    press(page, "Create")
    expect(field(page, "name")).to_have_attribute("aria-invalid", "true")
    field(page, "name").fill("archive")
    config |= {"errors.tolerance": "all", "some.password": "hunter2"}
    queue = {"topic.name": "dead", "topic.replication.factor": "1", "context.headers.enable": "true"}
    config |= {f"errors.deadletterqueue.{key}": value for key, value in queue.items()}
    field(page, "_more").fill("\n".join(f"{key}={value}" for key, value in config.items()))
    press(page, "Create", then="Created archive")
    shows(page, "1 waiting in dead")
    visit(page, f"{url}/connectors", r"strict.*Failed Why\?.*archive Running")
    visit(page, url, "Connector strict has failed")
    visit(page, f"{url}/connectors/archive/settings", "Essentials")
    assert "hunter2" not in page.content()
    field(page, "value.converter").fill(TEXT)
    press(page, "Save", then="Saved archive")
    press(page, "Replay", then="Replayed 1 dead letter; 0 failed again")
    assert "to be or not to be" in file.read_text()


def check_streams(page: Page, url: str, servers: str, directory: Path) -> None:
    def settings(state: str) -> dict[str, str]:
        own = {"state.dir": str(directory / state), "application.server": f"127.0.0.1:{free_port()}"}
        return {"application.id": "word-count", "bootstrap.servers": servers, "commit.interval.ms": "100", **own}

    with Streams(topology(), settings("first")):
        visit(page, f"{url}/streams", "word-count")
        visit(page, f"{url}/streams/word-count", "lines.*source · 1 record", "source · 6 records", "counts store")
    seen = threading.Event()
    with Streams(topology(), settings("second"), restore_listener=lambda at: at.restored_records and seen.wait(120)):
        try:
            shows(page, r"1_0 (Restoring|Running) \d+ of \d+", within="#tasks")
        finally:
            seen.set()
