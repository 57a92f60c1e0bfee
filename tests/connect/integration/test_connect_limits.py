"""What a REST caller cannot make a worker do: use the worker's login, or run transforms on its event loop."""

from __future__ import annotations

from pathlib import Path

import pytest

from ottla._auth.jaas import PLAIN_MODULE
from ottla.client.sync import Admin, Producer
from ottla.testing.broker import EmbeddedBroker
from tests.kit.connect_worker import ConnectWorker, distributed, lines_of
from tests.kit.secure_cluster import ACLS
from tests.kit.waiting import wait_until

pytestmark = pytest.mark.slow
OFFSETS = {"offsets": [{"partition": {"filename": "f"}, "offset": {"position": 1}}]}


def login(user: str, prefix: str = "") -> dict[str, str]:
    found = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": user}
    return {prefix + name: text for name, text in (found | {"sasl.password": "tweety"}).items()}


def create_stopped(worker: ConnectWorker, name: str, config: dict[str, str]) -> None:
    body = {"name": name, "config": config, "initial_state": "STOPPED"}
    status, _, response = worker.rest.request("POST", "/connectors", body)
    assert status == 201, response


def test_a_sources_offsets_topic_is_used_with_its_login(tmp_path: Path) -> None:
    settings = ACLS | {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.jaas.config": f"{PLAIN_MODULE} required user_worker=tweety user_ann=tweety user_eve=tweety;",
        "super.users": "User:worker;User:ann",
    }
    source = {"connector.class": "FileStreamSource", "topic": "t", "file": str(tmp_path / "in")}
    source |= {"offsets.storage.topic": "payroll"}
    with (
        EmbeddedBroker(tmp_path / "data", settings=settings) as broker,
        distributed(
            servers := f"127.0.0.1:{broker.port}", tmp_path, **login("worker"), authentication_method="NONE"
        ) as worker,
        Admin(login("ann") | {"bootstrap.servers": servers}) as admin,
    ):
        for user in ("eve", "ann"):
            create_stopped(worker, user, source | login(user, "producer.override."))

        def check_denied() -> None:
            for method, body in (("GET", None), ("PATCH", OFFSETS), ("DELETE", None)):
                status, _, response = worker.rest.request(method, "/connectors/eve/offsets", body)
                assert (status, "authorization failed" in response["message"]) == (500, True), response

        check_denied()
        assert "payroll" not in {view.name for view in admin.topics.list_topics()}
        assert worker.rest.request("PATCH", "/connectors/ann/offsets", OFFSETS)[0] == 200
        assert worker.rest.request("GET", "/connectors/ann/offsets")[2] == OFFSETS
        assert "payroll" in {view.name for view in admin.topics.list_topics()}
        check_denied()

        (tmp_path / "in").write_text("hello\n")  # the task reads and commits its offsets in the same way
        assert worker.rest.request("PUT", "/connectors/ann/resume")[0] == 202
        worker.rest.until("/connectors/ann/offsets", lambda found: len(found["offsets"]) == 2)


def test_a_replay_runs_in_a_separate_process(servers: str, tmp_path: Path) -> None:
    (plugins := tmp_path / "plugins").mkdir()
    (data := tmp_path / "data").mkdir()
    (plugins / "mine.py").write_text("import os\ndef parent(record):\n    return record.derive(value=os.getppid())\n")
    with Producer(servers) as producer:
        producer.send_and_wait("letters", b"x", headers=[("__connect.errors.topic", b"t")])
    sink = {"connector.class": "FileStreamSink", "topics": "t", "file": str(data / "out")}
    transform = {"transforms": "t", "transforms.t.type": "ottla.PythonTransform"}
    letters = {"errors.deadletterqueue.topic.name": "letters", "transforms.t.function": "mine:parent"}
    with distributed(servers, tmp_path, plugin_path=str(plugins), ottla_allowed_paths=str(data)) as worker:
        create_stopped(worker, "with", sink | transform | letters)
        create_stopped(worker, "without", sink)
        assert worker.rest.request("POST", "/connectors/with/replay")[2] == {"sent": 1, "failed": 0}
        assert lines_of(data / "out") == [str(worker.process.pid)]
        assert worker.rest.request("POST", "/connectors/without/replay")[0] == 400


def test_no_connector_reads_or_writes_the_configurations_of_others(tmp_path: Path) -> None:
    """The topics have other names than the default ones, which tasks must learn from their worker."""
    names = {f"{kind}_storage_topic": f"own-{kind}" for kind in ("config", "offset", "status")}
    (file := tmp_path / "in").write_text("hello\n")
    source = {"connector.class": "FileStreamSource", "file": str(file), "topic": "own-data"}
    sink = {"connector.class": "FileStreamSink", "file": str(tmp_path / "out")}
    route = {"transforms": "r", "transforms.r.type": "RegexRouter", "transforms.r.regex": ".*"}
    with (
        EmbeddedBroker(tmp_path / "data") as broker,
        distributed(f"127.0.0.1:{broker.port}", tmp_path, **names, ottla_task_restarts_max="0") as worker,
    ):

        def put(name: str, config: dict[str, str]) -> int:
            return worker.rest.request("PUT", f"/connectors/{name}/config", config)[0]

        assert put("in", source | {"password": "marker"}) == put("out", sink | {"topics.regex": "own-[cd].*"}) == 201
        assert put("routed", source | route | {"transforms.r.replacement": "own-offset"}) == 201
        wait_until(lambda: "hello" in lines_of(tmp_path / "out"))
        assert lines_of(tmp_path / "out") == ["hello"]
        worker.rest.until("/connectors/routed/status", lambda found: "is an internal topic" in str(found))
        mirror = {"connector.class": "MirrorSource", "source.cluster.bootstrap.servers": f"127.0.0.1:{broker.port}"}
        mirror |= {"topics": "own-config", "replication.policy.class": "IdentityReplicationPolicy"}
        assert put("mirror", mirror) == 201
        worker.rest.until("/connectors/mirror/status", lambda found: "a record is for own-config" in str(found))
        for config in (
            sink | {"topics": "t, own-config"},
            sink | {"topics": "t", "errors.deadletterqueue.topic.name": "own-config"},
            source | {"topic": "own-status"},
        ):
            assert put("other", config) == 400
