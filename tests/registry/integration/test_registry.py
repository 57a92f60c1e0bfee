"""`ottla registry` as its clients see it, through a restart."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from ottla.testing.broker import EmbeddedBroker
from tests.kit.console import serving


def call(method: str, url: str, body: object = None) -> tuple[int, Any]:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)


def test_schemas_survive_a_registry_restart(tmp_path: Path) -> None:
    with EmbeddedBroker(tmp_path / "data") as broker:
        with serving("registry", "-b", broker.bootstrap_servers) as url:
            status, answer = call("POST", f"{url}/subjects/shop%2Forders/versions", {"schema": '"int"'})
            assert (status, answer["id"]) == (200, 1)
            assert call("POST", f"{url}/subjects/shop%2Forders/versions", {"schema": '"string"'})[0] == 409
            assert call("GET", f"{url}/subjects/shop/versions")[1]["error_code"] == 40401
            assert call("GET", f"{url}/schemas/ids/{'9' * 5000}")[0] == 404
            assert call("GET", f"{url}/schemas?limit={'9' * 5000}")[0] == 404
            nested: list[object] = []
            for _ in range(900):
                nested = [nested]
            assert call("POST", f"{url}/subjects/deep/versions", nested)[0] in (400, 422)
        with serving("registry", "-b", broker.bootstrap_servers) as url:
            assert call("GET", f"{url}/schemas/ids/1")[1]["schema"] == '"int"'
            assert call("GET", f"{url}/subjects/") == (200, ["shop/orders"])
