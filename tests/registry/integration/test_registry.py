"""`ottla registry` as its clients see it, through a restart."""

from __future__ import annotations

import json
import re
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from ottla.client import NewTopic
from ottla.client.sync import Admin, Producer
from ottla.errors import KafkaError
from ottla.testing.broker import EmbeddedBroker
from tests.kit.commands import Ottla, ottla
from tests.kit.console import serving

__all__ = ["ottla"]


def call(method: str, url: str, body: object = None) -> tuple[int, Any]:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)


@pytest.mark.slow
def test_schemas_survive_a_registry_restart(tmp_path: Path) -> None:
    with EmbeddedBroker(tmp_path / "data") as broker:
        with serving("registry", "-b", broker.bootstrap_servers) as url:
            status, reply = call("POST", f"{url}/subjects/shop%2Forders/versions", {"schema": '"int"'})
            assert (status, reply["id"]) == (200, 1)
            assert call("POST", f"{url}/subjects/shop%2Forders/versions", {"schema": '"string"'})[0] == 409
            assert call("GET", f"{url}/subjects/shop/versions")[1]["error_code"] == 40401
            assert call("GET", f"{url}/schemas/ids/{'9' * 5000}")[0] == 404
            assert call("GET", f"{url}/schemas?limit={'9' * 5000}")[0] == 404
            for accept, expected in {"text/html, application/json;q=0.5": "json", "*/*": "v1+json"}.items():
                with urllib.request.urlopen(urllib.request.Request(url, headers={"Accept": accept})) as response:
                    assert re.split("[/.]", response.headers["Content-Type"])[-1] == expected
            nested: list[object] = []
            for _ in range(900):
                nested = [nested]
            assert call("POST", f"{url}/subjects/deep/versions", nested)[0] in (400, 422)
        with serving("registry", "-b", broker.bootstrap_servers) as url:
            assert call("GET", f"{url}/schemas/ids/1")[1]["schema"] == '"int"'
            assert call("GET", f"{url}/subjects/") == (200, ["shop/orders"])


def register(url: str, subject: str, size: int) -> int:
    schema = json.dumps({"type": "fixed", "name": "F", "size": size})
    status, response = call("POST", f"{url}/subjects/{subject}/versions", {"schema": schema})
    assert status == 200, response
    return int(response["id"])


@pytest.mark.slow
def test_two_registries_never_assign_an_id_twice(tmp_path: Path) -> None:
    with EmbeddedBroker(tmp_path / "data") as broker, serving("registry", "-b", broker.bootstrap_servers) as second:
        with serving("registry", "-b", broker.bootstrap_servers) as first, ThreadPoolExecutor(4) as threads:
            assert register(first, "s", 100) == 1
            ids = list(threads.map(lambda i: register((first, second)[i % 2], f"s{i}", i), range(40)))
            assert sorted(ids) == list(range(2, 42))
            assert call("GET", f"{second}/schemas/ids/{register(first, 'new', 101)}")[0] == 200
            assert call("POST", f"{second}/subjects/s/versions", {"schema": '"int"'})[0] == 409

            # Another producer fences the registry's writer, and exits without writing anything.
            with Producer(broker.bootstrap_servers, transactional_id="ottla-registry-_schemas") as producer:
                producer.init_transactions()
            assert register(first, "fenced", 102) == 43
        assert register(second, "alone", 103) == 44

        assert register(second, ":.eu:s", 104) == 1
        assert register(f"{second}/contexts/.eu", "t", 105) == 2
        assert call("GET", f"{second}/contexts") == (200, [".", ".eu"])
        assert call("GET", f"{second}/contexts/.eu/subjects") == (200, [":.eu:s", ":.eu:t"])
        for path, size in (
            ("schemas/ids/1", 100),
            ("schemas/ids/1?subject=:.eu:", 104),
            ("contexts/.eu/schemas/ids/1", 104),
        ):
            assert json.loads(call("GET", f"{second}/{path}")[1]["schema"])["size"] == size
        assert call("PUT", f"{second}/config/other", {"alias": "s"})[0] == 200
        assert call("GET", f"{second}/subjects/other/versions/1?format=resolved")[1]["subject"] == "s"


@pytest.mark.slow
def test_registries_that_cannot_reach_each_other_fence_each_other(tmp_path: Path) -> None:
    with EmbeddedBroker(tmp_path / "data") as broker:
        arguments = ("registry", "-b", broker.bootstrap_servers, "--advertised-url", "http://127.0.0.1:1")
        with serving(*arguments) as first, serving(*arguments) as second:
            assert [register((first, second)[i % 2], f"s{i}", i) for i in range(6)] == [1, 2, 3, 4, 5, 6]


@pytest.mark.slow
def test_a_registry_does_not_warn_of_its_own_earlier_run(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with EmbeddedBroker(tmp_path / "data") as broker:
        port = 0
        for number in (1, 2):
            with serving("registry", "-b", broker.bootstrap_servers, port=port) as url:
                assert register(url, f"s{number}", number) == number
                port = int(url.rpartition(":")[2])
    assert "no longer the writer" not in capfd.readouterr().err


def test_a_replaced_topic_is_neither_written_nor_trusted(tmp_path: Path, ottla: Ottla) -> None:
    with EmbeddedBroker(tmp_path / "data") as broker, Admin(broker.bootstrap_servers) as admin:
        with serving("registry", "-b", broker.bootstrap_servers) as url:
            assert register(url, "kept", 1) == 1
            admin.topics.delete(["_schemas"])
            with suppress(KafkaError):  # a client may have created it automatically
                admin.topics.create([NewTopic(name="_schemas", partitions=1)])
            for _ in range(2):
                status, response = call("POST", f"{url}/subjects/new/versions", {"schema": '"int"'})
                assert status == 500
            assert "was deleted and created again" in response["message"]
            assert [found["subject"] for found in call("GET", f"{url}/schemas?deleted=true")[1]] == ["kept"]
        ran = ottla("registry", "--port", "0", "-b", broker.bootstrap_servers)
        assert (ran.status, "set its cleanup.policy to compact" in ran.err) == (1, True), ran.err
