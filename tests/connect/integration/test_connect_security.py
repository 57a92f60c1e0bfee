"""Restrictions on callers of a worker's REST API. All input is harmless."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.kit.connect_worker import ConnectWorker, alone, distributed, lines_of
from tests.kit.waiting import wait_until

pytestmark = pytest.mark.slow
CANARY = "import pathlib\npathlib.Path('imported').touch()\n"
SOURCE = {"connector.class": "FileStreamSource", "topic": "t"}
PYTHON = {"transforms": "t", "transforms.t.type": "ottla.PythonTransform"}


def put(worker: ConnectWorker, name: str, config: dict[str, str]) -> Any:
    return worker.rest.request("PUT", f"/connectors/{name}/config", config)[0]


def test_only_the_operators_configuration_is_exempt(servers: str, tmp_path: Path) -> None:
    for name in ("canary", "brotli"):
        (tmp_path / f"{name}.py").write_text(CANARY)
    (tmp_path / "helper.py").write_text("SUFFIX = '!'\n")
    (tmp_path / "own.py").write_text(
        "def change(record):\n    import helper\n    return record.derive(value=record.value + helper.SUFFIX)\n"
    )
    (tmp_path / "in.txt").write_text("hello\n")
    (config := tmp_path / "c.yaml").write_text(
        """
        connectors:
          read: {connector.class: FileStreamSource, file: in.txt, topic: own,
                 transforms: {t: {type: ottla.PythonTransform, function: "own:change"}}}
          write: {connector.class: FileStreamSink, file: out.txt, topics: own}
        """
    )
    with alone(servers, tmp_path, config) as worker:
        wait_until(lambda: lines_of(tmp_path / "out.txt") == ["hello!"], "the operator's connectors do not run")
        (tmp_path / "trio.py").write_text(CANARY)
        assert worker.rest.request("POST", "/connectors/write/tasks/0/restart")[0] == 204
        assert worker.rest.request("GET", "/connector-plugins/canary:x/config")[0] == 404
        for function in ("canary:x", "own:change", "json:loads"):
            assert put(worker, "new", SOURCE | PYTHON | {"transforms.t.function": function}) == 400
        assert put(worker, "new", SOURCE | {"file": "in.txt"}) == 400
        assert worker.rest.request("PATCH", "/connectors/write/config", {"topics": "other"})[0] == 400
        (tmp_path / "in.txt").write_text("hello\nagain\n")
        wait_until(lambda: "again!" in lines_of(tmp_path / "out.txt"), "the task does not restart")
    assert not (tmp_path / "imported").exists()


def test_a_worker_of_a_group(servers: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data, plugins = tmp_path / "data", tmp_path / "plugins"
    for folder in (data, plugins, data / "tweety"):
        folder.mkdir()
    (plugins / "mine.py").write_text("def same(record):\n    return record\n")
    (data / "in.txt").write_text("hello\n")
    monkeypatch.setenv("CANARY", "tweety")
    settings = {"plugin.path": str(plugins), "config.providers": "env", "value.converter.note": "${env:CANARY}"}
    settings |= {"ottla.allowed.hosts": "connect.test"}
    with distributed(servers, tmp_path, ottla_allowed_paths=str(data), **settings) as worker:
        own = PYTHON | {"transforms.t.function": "mine:same"}
        assert put(worker, "good", SOURCE | own | {"file": str(data / "in.txt")}) == 201
        assert put(worker, "bad", SOURCE | {"file": f"{data}/${{env:CANARY}}"}) == 201
        worker.rest.until("/connectors/good/offsets", lambda found: found["offsets"])
        worker.rest.until("/connectors/bad/status", lambda found: "cannot be read" in str(found))
        for path in ("/connectors?expand=status&expand=info", "/connectors/bad/tasks", "/converters"):
            assert "tweety" not in str(worker.rest.request("GET", path))
        assert put(worker, "named", SOURCE | {"file": str(data / "in.txt"), "topic": "${env:CANARY}"}) == 201
        worker.rest.until("/connectors/named/topics", lambda found: found["named"]["topics"])
        assert worker.rest.request("PATCH", "/connectors/named/config", {"topic": "plain"})[0] == 200
        assert "tweety" not in str(worker.rest.request("GET", "/connectors/named/topics"))
        for headers, status in (
            ({"host": "rebound.test"}, 403),
            ({"host": "connect.test:8083", "origin": "http://connect.test:8083"}, 200),
            ({"origin": "http://other.test"}, 403),
            ({"origin": "http://127.0.0.1:1"}, 403),
            ({"sec-fetch-site": "cross-site"}, 403),
        ):
            assert httpx.get(worker.rest.address, headers=headers, timeout=60).status_code == status
    with distributed(servers, tmp_path, ottla_allowed_paths="", **settings) as worker:
        worker.rest.until("/connectors/good/status", lambda found: "ottla.allowed.paths" in str(found))
