"""The console in headless Chromium, on Ottla and on Apache Kafka.

The tests are few and long, because each starts its own servers. They wait for pages to update by themselves.
"""

from __future__ import annotations

import json
import re
import signal
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import Locator, Page, expect

from bench.servers import ApacheKafka, free_port
from examples.word_count import topology
from ottla._auth.authority import Authority
from ottla._auth.tls import client_context
from ottla._config.properties import format_properties, parse_properties
from ottla.broker.security.secured import secure_nodes
from ottla.client import NewTopic, OffsetAndMetadata, TopicPartition
from ottla.client._environment import security_settings
from ottla.client.sync import Admin, Consumer, Producer
from ottla.streams import Streams
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import LocalCluster
from tests.compat.batteries import TOOLS
from tests.kit.browser import chromium
from tests.kit.connect_worker import TEXT, distributed, lines_of
from tests.kit.console import SCRIPT, SETTINGS, fill, hang_transaction, serving
from tests.kit.operating import PATIENT, may_be_repeated
from tests.kit.waiting import wait_until

PATIENCE_MS = 90_000
CONTROLS = {"link", "button", "textbox", "searchbox", "combobox", "checkbox", "spinbutton", "DisclosureTriangle"}


@pytest.fixture
def page() -> Iterator[Page]:
    """A page 400 px wide. Errors of scripts and violations of the content security policy fail the test."""
    problems: list[str] = []
    expect.set_options(timeout=PATIENCE_MS)
    with chromium() as browser:
        page = browser.new_page(
            viewport={"width": 400, "height": 800}, reduced_motion="reduce", ignore_https_errors=True
        )
        page.set_default_timeout(PATIENCE_MS)
        page.on("pageerror", lambda error: problems.append(str(error)))
        page.on("console", lambda said: problems.append(said.text) if "Content Security" in said.text else None)
        page.on("dialog", lambda dialog: dialog.accept())
        yield page
    assert not problems


@pytest.fixture(params=["ottla", pytest.param("kafka", marks=pytest.mark.soak)])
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
        # This selector does not match the toast on a page that is about to reload.
        expect(page.locator("#poll ~ #toast:popover-open")).to_contain_text(then)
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
    visit(page, f"{url}/topics/odd/messages?where=total > 500", "2 records could not be decoded", "No decoded message")
    press(page, "Produce")
    field(page, "value").fill('{"total": 9007199254740993}')
    press(page, "Send", then="at offset 4")
    shows(page, "9007199254740993", within="#messages")
    expect(page.get_by_text("No decoded message")).to_be_hidden()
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
        expect(page.locator("#outage")).not_to_contain_text("does not respond")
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


@pytest.fixture
def secured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[str, str]]:
    """A cluster, a worker, a registry and the console, with TLS and logins. Yields the URL and admin's password."""
    offsets = {"offsets.topic.replication.factor": "2", "offsets.topic.num.partitions": "1"}
    cluster = LocalCluster(tmp_path / "cluster", brokers=2, settings=PATIENT | offsets)
    nodes = secure_nodes(tmp_path / "cluster", {node_id: node.settings for node_id, node in cluster.nodes.items()})
    for node_id, settings in nodes.items():
        cluster.nodes[node_id].settings = settings
    authority, servers = Authority(tmp_path / "cluster" / "security"), cluster.bootstrap_servers
    key_store = str(authority.issue("web.pem", "server", "web", hosts=["127.0.0.1"], days=1).path)
    kafka = parse_properties((authority.directory / "client.properties").read_text())
    (users := tmp_path / "users").write_text("console=secret\n")
    port = {"listeners.https.ssl.keystore.location": key_store, "ottla.password.file": str(users)}
    login = {"basic.auth.user.info": "console:secret", "ssl.truststore.location": str(authority.ca_path)}

    def below(prefix: str, settings: dict[str, str]) -> dict[str, str]:
        return {prefix + name: value for name, value in settings.items()}

    def file_of(name: str, settings: dict[str, str]) -> str:
        (tmp_path / name).write_text(format_properties(settings))
        return str(tmp_path / name)

    with cluster, ExitStack() as stack:
        with Admin(servers, **security_settings(kafka)) as admin, may_be_repeated():
            admin.topics.create([NewTopic(name=n, partitions=1, replication_factor=2) for n in ("lines", "payroll")])
        monkeypatch.setenv("OTTLA_CLIENT_CONFIG", file_of("no-login", {n: kafka[n] for n in kafka if "sasl" not in n}))
        config = file_of("registry", port | below("kafkastore.", kafka))
        registry = stack.enter_context(serving("registry", "-b", servers, "--config", config))
        for subject in ("lines-value", "payroll-value"):
            address, schema = f"{registry}/subjects/{subject}/versions", {"schema": '"string"'}
            with httpx.Client(verify=client_context(authority.ca_path), timeout=90) as client:
                assert client.post(address, json=schema).status_code == 401
                client.post(address, json=schema, auth=("console", "secret")).raise_for_status()
        settings = port | kafka | below("consumer.", kafka) | {"listeners": "https://127.0.0.1:0"}
        settings |= {"ottla.allowed.paths": str(tmp_path / "files")}
        (tmp_path / "files").mkdir()
        worker = stack.enter_context(distributed(servers, tmp_path / "worker", **settings))
        settings = below("connect.", login | {"url": worker.rest.address})
        settings |= below("schema.registry.", login | {"url": registry}) | {"ssl.keystore.location": key_store}
        url = stack.enter_context(
            serving("console", "-b", servers, "--login", "--config", file_of("console", settings))
        )
        yield url, str(security_settings(kafka)["sasl_password"])


def log_in(page: Page, user: str, password: str) -> None:
    """Log in. Like a person, try again if a busy host lets the login time out."""
    shows(page, "Log in to Ottla")
    field(page, "user").fill(user)
    field(page, "password").fill(password)

    def attempt() -> bool:
        with page.expect_response(lambda response: response.request.method == "POST") as outcome:
            press(page, "Log in")
        return outcome.value.ok

    wait_until(attempt, timeout_s=120, pause_s=1)
    expect(page.locator("#user")).to_have_text(user)


def submit(page: Page, opener: str, button: str, values: dict[str, str], *, then: str) -> None:
    press(page, opener)
    for name, value in values.items():
        page.locator(f'dialog[open] [name="{name}"]').fill(value)
    shows(page)
    press(page, button, then=then)


def test_a_secured_platform_shows_each_user_what_the_acls_allow(
    page: Page, secured: tuple[str, str], tmp_path: Path
) -> None:
    (url, password), file = secured, tmp_path / "files" / "archive.txt"
    assert url.startswith("https://")
    page.goto(f"{url}/security")
    log_in(page, "admin", password)
    assert page.evaluate("document.cookie") == ""
    submit(page, "Set a password", "Save the password", {"user": "ann", "password": "tweety"}, then="ann logs in by")
    expect(field(page, "password")).to_have_value("")
    for topic in ("lines", "payroll"):
        submit(page, "New ACL", "Add", {"user": "ann", "name": topic}, then=f"User:ann READ on TOPIC {topic}")
    submit(page, "Set a quota", "Save the quota", {"user": "*", "limit": "5000000"}, then="is now 5000000")
    shows(page, "User:ann Allow read topic lines", "ann SCRAM-SHA-512", r"\(default\) producer_byte_rate 5,000,000")
    press(page, "Remove producer_byte_rate", then="Removed producer_byte_rate")
    press(page, "Remove the ACL that allows User:ann READ on TOPIC payroll", then="Removed the ACL")
    expect(page.locator("#acls")).not_to_contain_text("payroll")
    shows(page, "No quotas are listed")

    visit(page, f"{url}/schemas", "lines-value.*payroll-value")
    visit(page, f"{url}/plugins/FileStreamSink", "Essentials")
    field(page, "name").fill("archive")
    field(page, "_more").fill(f"topics=lines\nfile={file}")
    press(page, "Create", then="Created archive")
    visit(page, f"{url}/topics/lines/messages", "lines")
    press(page, "Produce")
    field(page, "value").fill("to be")
    field(page, "raw").check()  # by default, the console would encode it with the topic's schema
    press(page, "Send", then="at offset 0")
    wait_until(lambda: lines_of(file)[:1] == ["to be"])

    press(page, "Log out")
    log_in(page, "ann", "tweety")
    for path in ("topics", "schemas"):
        visit(page, f"{url}/{path}", "lines")
        expect(page.locator("main")).not_to_contain_text("payroll")
    visit(page, f"{url}/connectors", "Viewing connectors needs DescribeConfigs on the cluster")
    visit(page, f"{url}/topics/lines/messages", "to be")
    submit(page, "Produce", "Send", {"value": "or not"}, then="Producing needs Write on the topic lines")
    page.context.clear_cookies()
    shows(page, "Log in to Ottla")
