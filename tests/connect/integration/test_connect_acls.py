"""The ACLs in docs/connect.md are sufficient, and a missing login or ACL is explained."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from ottla._auth.jaas import PLAIN_MODULE
from ottla.client import NewTopic
from ottla.client.sync import Admin
from ottla.testing.broker import EmbeddedBroker
from tests.connect.integration.test_connect_limits import login
from tests.kit.commands import Ottla, ottla
from tests.kit.connect_worker import ConnectWorker, distributed, lines_of
from tests.kit.secure_cluster import ACLS
from tests.kit.waiting import wait_until
from tests.systems.servers import free_port

__all__ = ["ottla"]
pytestmark = pytest.mark.slow
PAGE = Path(__file__).parents[3] / "docs/connect.md"


@pytest.fixture
def secured(tmp_path: Path, ottla: Ottla, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The address of a broker with the page's topics and ACLs. Commands log in as a super user."""
    settings = ACLS | {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.jaas.config": f"{PLAIN_MODULE} required user_admin=tweety user_worker=tweety user_connectors=tweety;",
    }
    with EmbeddedBroker(tmp_path / "data", settings=settings) as broker:
        config = login("admin") | {"bootstrap.servers": (servers := f"127.0.0.1:{broker.port}")}
        (file := tmp_path / "admin").write_text("".join(f"{name}={text}\n" for name, text in config.items()))
        monkeypatch.setenv("OTTLA_CLIENT_CONFIG", str(file))
        with Admin(config) as admin:
            admin.topics.create([NewTopic(name=name) for name in ("orders", "orders-dlq", "private")])
        for command in re.findall(r"(?m)^ottla (acls add .*)", PAGE.read_text()):
            assert ottla(*shlex.split(command)).status == 0
        yield servers


def put(worker: ConnectWorker, name: str, config: dict[str, str]) -> None:
    status, _, response = worker.rest.request("PUT", f"/connectors/{name}/config", config)
    assert status in (200, 201), response


@pytest.mark.parametrize("exactly_once", [pytest.param("disabled", marks=pytest.mark.soak), "enabled"])
def test_the_documented_acls(secured: str, tmp_path: Path, ottla: Ottla, exactly_once: str) -> None:
    def post(text: str) -> httpx.Response:
        responses = []

        def is_listening() -> bool:
            try:
                responses.append(httpx.post(f"http://127.0.0.1:{port}", content=text, timeout=90))
            except httpx.ConnectError:
                return False
            return True

        wait_until(is_listening, (tmp_path / "worker.log").read_text)
        return responses[0]

    port, out = free_port(), tmp_path / "out"
    source = {"connector.class": "HttpPushSource", "topic": "orders", "port": str(port)}
    sink = {"connector.class": "FileStreamSink", "topics": "orders", "file": str(out)}
    sink |= {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "orders-dlq"}
    cast = {"transforms": "a", "transforms.a.type": "Cast$Value", "transforms.a.spec": "int32"}
    settings = login("worker") | login("connectors", "consumer.") | {"exactly.once.source.support": exactly_once}
    with distributed(secured, tmp_path, authentication_method="NONE", **settings) as worker:
        status, _, response = worker.rest.request("PUT", "/connectors/in/config", source)
        assert (status, "set producer.security.protocol" in response["message"]) == (400, True)
        producer = login("connectors", "producer.override.")
        put(worker, "in", source | producer)
        put(worker, "out", sink | producer | cast)
        assert [post(text).status_code for text in ("one", "2")] == [204, 204]
        wait_until(lambda: lines_of(out) == ["2"], (tmp_path / "worker.log").read_text)
        worker.rest.request("PUT", "/connectors/out/stop")
        worker.rest.until("/connectors/out/status", lambda found: found["connector"]["state"] == "STOPPED")
        put(worker, "out", sink | producer)
        assert worker.rest.request("POST", "/connectors/out/replay")[2] == {"sent": 1, "failed": 0}
        assert worker.rest.request("DELETE", "/connectors/out/offsets")[0] == 200

        put(worker, "in", source | producer | {"topic": "private", "port": str(port := free_port())})
        for acl in (("describe", "topic:private"), ("write", "topic:private")):  # without and with its metadata
            response = post("denied")
            assert (response.status_code, "Write on the topic" in response.text) == (503, True)
            assert ottla("acls", "add", "connectors", *acl).status == 0
        wait_until(lambda: post("allowed").status_code == 204)
