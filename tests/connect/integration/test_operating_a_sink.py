"""What the command line and the console do with a worker's sinks and their dead letters."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import httpx
import pytest

from ottla.client.sync import Admin, Producer
from ottla.connect.api import DataError, Secret, SinkRecord
from ottla.connect.connectors.sql_sink.config import UpsertConfig
from ottla.connect.connectors.sql_sink.rows import write_of
from tests.kit.connect_worker import distributed, lines_of
from tests.kit.console import serving
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until

pytestmark = pytest.mark.slow
SINK = {"connector.class": "FileStreamSink", "topics": "t", "value.converter": "StringConverter"}
QUEUE = "errors.deadletterqueue.topic.name"


def write_letters(servers: str, topic: str, *connectors: str) -> None:
    with Producer(servers) as producer:
        for name in connectors:
            headers = [("__connect.errors.topic", b"t"), ("__connect.errors.connector.name", name.encode())]
            producer.send_and_wait(topic, f"of-{name}".encode(), headers=headers)


def replay(directory: Path, *words: str) -> subprocess.CompletedProcess[str]:
    command = [*OTTLA, "connect", "replay", *words, "--json"]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120, check=False)


def test_a_sink_with_a_secret_and_a_shared_dead_letter_topic(servers: str, tmp_path: Path) -> None:
    write_letters(servers, "shared", "mine", "other")
    (tmp_path / "mine").mkdir()  # named like the connector
    config = SINK | {
        QUEUE: "shared",
        "file": str(tmp_path / "mine" / "out"),
        "some.password": "tweety",
    }
    with Producer(servers) as producer, Admin(servers) as admin, distributed(servers, tmp_path) as worker:
        producer.send_and_wait("t", b"live")
        assert worker.rest.request("POST", "/connectors", {"name": "mine", "config": config})[0] == 201
        wait_until(lambda: lines_of(tmp_path / "mine" / "out") == ["live"])
        group = admin.groups.describe("connect-mine")
        assert [member.client_id for member in group.members] == ["connector-consumer-mine-0"]

        with serving("console", "-b", servers, "--connect", worker.rest.address) as url:
            page = wait_until(
                lambda: "of-mine" in (text := httpx.get(f"{url}/connectors/mine", timeout=60).text) and text
            )
        assert "1 waiting in" in page
        assert "of-other" not in page

        done = replay(tmp_path, "mine", "--url", worker.rest.address)
        assert done.returncode == 0, done.stderr
        assert json.loads(done.stdout) == {"sent": 1, "failed": 0, "skipped": 1}
    assert lines_of(tmp_path / "mine" / "out") == ["live", "of-mine"]


def test_a_replay_from_a_file_uses_the_connectors_own_brokers(servers: str, tmp_path: Path) -> None:
    write_letters(servers, "dead", "mine")
    overrides = {f"{client}.override.bootstrap.servers": servers for client in ("consumer", "producer")}
    (tmp_path / "sink.json").write_text(json.dumps(SINK | overrides | {QUEUE: "dead", "name": "mine", "file": "out"}))
    done = replay(tmp_path, "sink.json", "-b", "127.0.0.1:1")
    assert done.returncode == 0, done.stderr
    assert lines_of(tmp_path / "out") == ["of-mine"]


def test_the_sql_sink_says_that_a_record_has_no_key() -> None:
    record = SinkRecord(topic="t", value={"id": 1}, original_topic="t", original_partition=0, offset=0)
    with pytest.raises(DataError, match=r"has no key.*pk\.mode=none"):
        write_of(UpsertConfig(connection_url=Secret("postgresql://localhost/db")), record)
