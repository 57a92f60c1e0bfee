"""`ottla dev` with an ottla.toml."""

from __future__ import annotations

import json
import os
import re
import shlex
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import pytest

from ottla._config.client_file import dev_client_config
from ottla.client.sync import Admin, Producer
from tests.kit.dev import Dev, is_alive, running_dev
from tests.kit.operating import OTTLA
from tests.kit.pages import DOCS, titled_blocks
from tests.kit.ports import free_port
from tests.kit.waiting import wait_until

FILES = {
    "ottla.toml": """
[topics.orders]
partitions = 2
type = "events:orders"
[topics.counts]
[topics.lines]

[streams.counter]
source = "counter:builder"

[workers.billing]
command = ["python", "billing.py"]
[workers.idle]
command = ["python", "-m", "idle"]

[connectors.lines.config]
"connector.class" = "FileStreamSource"
file = "${env:INPUT}"
topic = "lines"
transforms = "shout"
"transforms.shout.type" = "ottla.PythonTransform"
"transforms.shout.function" = "plugin:shout"
[connectors.copy]
config = { "connector.class" = "FileStreamSink", file = "out.txt", topics = "lines" }

[users.api]
password = "${env:NOT_SET_IN_DEVELOPMENT}"
""",
    "events.py": """
from dataclasses import dataclass
from ottla.client import Topic

@dataclass
class Order:
    number: int

orders = Topic("orders", Order, key=str)
""",
    "counter.py": """
from events import orders
from ottla.streams import Materialized, StreamsBuilder, serdes

builder = StreamsBuilder()
counts = builder.stream(orders).group_by_key().count(Materialized(name="totals"))
counts.to_stream().foreach(lambda key, count: print("counted", key, count))
""",
    "billing.py": """
from events import orders
from ottla.client.sync import Consumer

with Consumer(topic=orders, group_id="billing") as consumer:
    consumer.run(lambda record: print("billed", record.value.number))
""",
    "idle.py": """
import subprocess, time
subprocess.Popen(["sleep", "600"])
try:
    print("idle 1")
    time.sleep(600)
finally:
    print("cleaned up")
""",
    "plugin.py": """
def shout(record):
    return record.derive(value=record.value + "!")
""",
    "send.py": """
import sys
from events import Order, orders
from ottla.client.sync import Producer

with Producer() as producer:
    for number in range(int(sys.argv[1]), int(sys.argv[2])):
        producer.send(orders, Order(number), key="a")
""",
    "in.txt": "hello\n",
}


def write(root: Path, files: dict[str, str]) -> Path:
    root.mkdir()
    for name, text in files.items():
        (root / name).write_text(text)
    return root


def run(root: Path, *command: str) -> subprocess.CompletedProcess[str]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("OTTLA_")}
    return subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True, check=False, timeout=150)


def send(dev: Dev, first: int, end: int) -> None:
    """Produce as a web server in another terminal would: without any variable."""
    ran = run(dev.root, sys.executable, "send.py", str(first), str(end))
    assert ran.returncode == 0, ran.stderr


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    root = write(tmp_path_factory.mktemp("dev") / "shop", FILES)
    with socket.create_server(("127.0.0.1", 0)) as production:
        address = f"127.0.0.1:{production.getsockname()[1]}"
        (root / "production").write_text(f"bootstrap.servers={address}\nconnect.url=http://{address}\n")
        variables = {"OTTLA_BOOTSTRAP_SERVER": address, "OTTLA_REGISTRY_URL": f"http://{address}", "INPUT": "in.txt"}
        with running_dev(root, variables | {"OTTLA_CLIENT_CONFIG": str(root / "production")}) as dev:
            yield dev
            processes = dev.descendants()
            assert dev.interrupt() == 0
            assert not any(map(is_alive, processes))
            assert "cleaned up" in dev.output.partition("Stopping.")[2]
            assert not re.search("WARNING|ERROR|Traceback", dev.output.partition("Stopping.")[2])
        assert not (root / ".ottla/client.properties").exists()
        production.setblocking(False)
        with pytest.raises(BlockingIOError):
            production.accept()


@pytest.mark.slow
def test_a_project_runs_and_follows_its_edits(dev: Dev, subtests: pytest.Subtests) -> None:
    """One test, because the steps share a stack and build on each other."""
    for step in (
        runs_everything,
        rejects_a_second_run,
        restarts_only_the_edited_part,
        waits_after_a_syntax_error,
        follows_a_folder_that_disappears_and_returns,
        holds_back_an_incompatible_type,
        protects_the_state_of_streams,
        follows_the_file,
        reloads_a_plugin,
        restricts_other_callers_of_connect,
        runs_the_documented_connector_file,
    ):
        with subtests.test(step.__name__):
            step(dev)


def runs_everything(dev: Dev) -> None:
    assert f"export OTTLA_CLIENT_CONFIG={dev.root}/.ottla/client.properties\n" in dev.output
    assert (dev.root / ".ottla/.gitignore").read_text() == "*\n"
    assert httpx.get(f"{dev.address('schema registry')}/subjects", timeout=60).json() == ["orders-value"]
    send(dev, 0, 3)
    dev.expect(r"^billing +\| billed 2$")
    dev.expect(r"^counter +\| counted a 3$")
    wait_until(lambda: (dev.root / "out.txt").exists() and (dev.root / "out.txt").read_text() == "hello!\n")
    with Admin(dev.address("broker")) as admin:
        assert "clicks" not in [topic.name for topic in admin.topics.list_topics()]
    assert not re.search("WARNING|ERROR|^(broker|console|registry|connect) +\\|", dev.output, re.MULTILINE), dev.output


def rejects_a_second_run(dev: Dev) -> None:
    (dev.root / "below").mkdir()
    ran = run(dev.root / "below", *OTTLA, "dev", "--port", "0")
    assert (ran.returncode, ran.stdout) == (1, "")
    assert f"already running in {dev.root}, as process {dev.process.pid}" in ran.stderr


def restarts_only_the_edited_part(dev: Dev) -> None:
    dev.edit("billing.py", "billed", "BILLED")  # the same size
    send(dev, 3, 200)
    dev.expect(r"^billing +\| .* restarted: billing.py changed")
    send(dev, 200, 201)
    dev.expect(r"BILLED 200$")
    assert list(map(int, re.findall(r"(?i)billed (\d+)", dev.output))) == list(range(3, 201))
    assert dev.output.count("started") == 1
    dev.expect("counted a 201$")


def waits_after_a_syntax_error(dev: Dev) -> None:
    dev.edit("idle.py", "try:", "try")
    dev.expect(r"cleaned up\n(.*\n)*idle +\| SyntaxError(.*\n)*idle .* ERROR ended with status 1: waiting for an edit")
    dev.edit("idle.py", "try\n", "import helper\ntry:\n")
    dev.expect(r"No module named 'helper'(.*\n)*.*waiting for an edit")
    assert dev.output.count("restarted") == 1
    dev.edit("helper.py", "", "print('helped')")
    dev.expect(r"^idle +\| helped\n(.*\n)*idle +\| idle 1")


def follows_a_folder_that_disappears_and_returns(dev: Dev) -> None:
    """As during a checkout. The folders have no `__init__.py`."""
    dev.edit("helper.py", "", "\nfrom lib import first")
    dev.expect(r"No module named 'lib'(.*\n)*.*waiting for an edit")
    (dev.root / "lib/deep").mkdir(parents=True)
    (dev.root / "lib/deep/second.py").write_text("print('returned')")
    dev.edit("lib/first.py", "", "import lib.deep.second")
    dev.expect(r"^idle +\| returned\n(.*\n)*idle +\| idle 1")
    (dev.root / "lib/deep").rename(dev.root.parent / "deep")
    dev.expect(r"No module named 'lib.deep'(.*\n)*.*waiting for an edit")
    dev.edit("idle.py", "", "\n")
    dev.expect(r"No module named 'lib.deep'(.*\n)*.*waiting for an edit")
    (dev.root.parent / "deep").rename(dev.root / "lib/deep")
    dev.expect(r"^idle +\| returned\n(.*\n)*idle +\| idle 1")


def holds_back_an_incompatible_type(dev: Dev) -> None:
    dev.edit("events.py", "@dataclass", "print('importing'); import time; time.sleep(600)\n@dataclass")
    dev.expect(r"^apply +\| importing")
    dev.edit(
        "events.py",
        "print('importing'); import time; time.sleep(600)\n@dataclass\nclass Order:",
        "@dataclass\nclass Order:\n    note: str",
    )
    dev.expect(r"^apply .* ERROR .*topics.orders(.*\n)*.*the running parts are unchanged")
    assert "restarted" not in dev.output
    dev.edit("events.py", "note: str\n    number: int", "number: int\n    note: str = ''")
    dev.expect(r"^billing .* restarted: events.py changed")
    dev.expect(r"^counter .* restarted: events.py changed")
    send(dev, 201, 202)
    dev.expect("counted a 202$")
    assert "idle" not in dev.output
    versions = httpx.get(f"{dev.address('schema registry')}/subjects/orders-value/versions", timeout=60)
    assert versions.json() == [1, 2]


def protects_the_state_of_streams(dev: Dev) -> None:
    dev.edit("counter.py", '"totals"', '"renamed"')
    command = dev.expect(r"- store totals: its contents are lost(?:.*\n)*.*\| +ottla (streams reset .*)")[1]
    dev.expect("^counter .*waiting for an edit")
    ran = run(dev.root, *OTTLA, *shlex.split(command), "--yes")
    assert ran.returncode == 0, ran.stderr
    dev.expect("counted a 202$")


def follows_the_file(dev: Dev) -> None:
    dev.edit("ottla.toml", "partitions = 2", "partitionz = 2")
    dev.expect(r"topics.orders.partitionz: .*(.*\n)*.*the running parts are unchanged")
    text = (dev.root / "ottla.toml").read_text()
    removed = text[text.index("[workers.billing]") : text.index("[workers.idle]")]
    dev.edit("ottla.toml", text, text.replace("partitionz", "partitions").replace(removed, "[queues.mail]\n"))
    dev.expect(r"^billing .* stopped: it is no longer in ottla.toml")
    assert re.search("^apply .*mail", dev.output, re.MULTILINE)
    assert "started" not in dev.output
    port = free_port()
    connect = f"import socket; socket.create_connection(('127.0.0.1', {port})); print('connected')"
    dev.edit("ottla.toml", "", f"[workers.early]\ncommand = {json.dumps(['python', '-c', connect])}\n")
    dev.expect(r"^early .* it could not connect, and restarts in 1 s")
    with socket.create_server(("127.0.0.1", port)):
        dev.expect(r"^early +\| connected\n(.*\n)*early .* finished")


def reloads_a_plugin(dev: Dev) -> None:
    dev.edit("plugin.py", '"!"', '"?"')
    text = (dev.root / "ottla.toml").read_text()
    dev.expect("^apply .* plugin.py changed")

    def is_changed() -> bool:
        with (dev.root / "in.txt").open("a") as file:
            file.write("again\n")
        return "again?" in (dev.root / "out.txt").read_text()

    wait_until(is_changed, lambda: dev.output, timeout_s=150, pause_s=0.5)
    dev.edit("ottla.toml", text[text.index("[connectors.copy]") : text.index("[users.api]")], "")
    dev.expect("deleted connector copy")
    assert httpx.get(f"{dev.address('connect worker')}/connectors", timeout=60).json() == ["lines"]


def restricts_other_callers_of_connect(dev: Dev) -> None:
    def status(file: str) -> int:
        config = {"connector.class": "FileStreamSource", "file": file, "topic": "other"}
        return httpx.put(
            f"{dev.address('connect worker')}/connectors/other/config", json=config, timeout=60
        ).status_code

    for file in ("ottla.toml", "billing.py", ".env", ".ottla/data/x", "../outside.txt"):
        assert status(file) == 400, file
    assert status("${env:INPUT}") == 201


def runs_the_documented_connector_file(dev: Dev) -> None:
    text = re.findall(r"(?s)```yaml\n(.*?)```", (DOCS / "connect.md").read_text())[0].replace(": lines", ": quick")
    folder = write(dev.root / "quick", {"lines.yaml": text, "in.txt": "hello\n"})
    with ExitStack() as stack:
        with suppress(OSError):  # if it is not free, the result is the same
            stack.enter_context(socket.create_server(("127.0.0.1", 8083)))
        worker = stack.enter_context(subprocess.Popen([*OTTLA, "connect", "run", "lines.yaml"], cwd=folder))
        stack.callback(worker.terminate)
        wait_until(
            lambda: worker.poll() is not None or "hello\n" in map(Path.read_text, folder.glob("out.txt")), timeout_s=150
        )
        assert worker.poll() is None


def test_an_invalid_file_starts_nothing(tmp_path: Path) -> None:
    root = write(tmp_path / "shop", {"ottla.toml": "[topics.orders]\npartitionz = 3\n"})
    ran = run(root, *OTTLA, "dev", "--port", "0")
    assert (ran.returncode != 0, ran.stdout) == (True, "")
    assert "topics.orders.partitionz" in ran.stderr
    assert "Traceback" not in ran.stderr
    assert not (root / ".ottla").exists()


@pytest.mark.soak
def test_a_killed_dev_leaves_no_process_and_no_usable_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The project is the example in docs/dev.md, with a worker that has a child."""
    files = titled_blocks("dev.md") | {"idle.py": FILES["idle.py"]}
    files["ottla.toml"] += '[workers.idle]\ncommand = ["python", "idle.py"]\n'
    root = write(tmp_path / "shop", files)
    monkeypatch.chdir(root)
    with running_dev(root) as dev:
        with Producer() as producer:
            producer.send("orders", b"tea")
        dev.expect(r"^billing  \| billing b'tea'$")
        dev.expect("idle 1")
        processes = dev.descendants()
        dev.process.kill()
    assert (root / ".ottla/client.properties").exists()
    assert dev_client_config() is None
    with running_dev(root) as dev:
        wait_until(lambda: not any(map(is_alive, processes)))
        with Producer() as producer:
            producer.send("orders", b"coffee")
        dev.expect("coffee")
        with Admin() as admin:  # the data is kept, and the worker has committed before the broker stopped
            assert sum(found.offset for found in admin.offsets.committed("billing").values()) >= 1
        assert not re.search("tea|create topic", dev.output.partition("client.properties")[2])
        (root / ".ottla").chmod(0o777)
        assert dev_client_config() is None
        (root / ".ottla/client.properties").unlink()
        assert dev.process.wait(150) == 1
        assert "stop `ottla dev` before you delete its data" in dev.output
