"""Deletions through the REST API, which a restarted registry reads from its topic."""

from __future__ import annotations

import json
from pathlib import Path

import httpx

import ottla


def test_deleted_versions_and_modes_stay_deleted(tmp_path: Path) -> None:
    with (
        ottla.embedded(tmp_path, registry=True) as broker,
        httpx.Client(base_url=broker.registry_url, timeout=60) as api,
    ):
        for version in range(3):
            schema = {"type": "record", "name": "R", "fields": [{"name": f"f{version}", "type": "int", "default": 0}]}
            assert api.post("/subjects/s/versions", json={"schema": json.dumps(schema)}).json()["id"] == version + 1
        assert api.delete("/subjects/s/versions/1?permanent=true").json()["error_code"] == 40407
        assert [api.delete(f"/subjects/s/versions/{version}").json() for version in (1, 3)] == [1, 3]
        assert api.delete("/subjects/s/versions/1").json()["error_code"] == 40406
        assert api.delete("/subjects/s/versions/1?permanent=true").json() == 1
        assert api.put("/mode/s", json={"mode": "READONLY"}).is_success
        assert api.delete("/subjects/s/versions/2").json()["error_code"] == 42205
        assert api.delete("/mode/s").json() == {"mode": "READONLY"}
    with (
        ottla.embedded(tmp_path, registry=True) as broker,
        httpx.Client(base_url=broker.registry_url, timeout=60) as api,
    ):
        assert api.get("/subjects/s/versions").json() == [2]
        assert api.get("/subjects/s/versions?deleted=true").json() == [2, 3]
        assert [api.get(f"/schemas/ids/{number}").status_code for number in (1, 2, 3)] == [404, 200, 200]
        assert api.get("/mode/s?defaultToGlobal=true").json() == {"mode": "READWRITE"}


def test_only_an_empty_context_is_deleted_and_its_ids_are_not_issued_again(tmp_path: Path) -> None:
    def register(context: str, kind: str) -> int:
        return int(api.post(f"/subjects/:{context}:s/versions", json={"schema": json.dumps(kind)}).json()["id"])

    with (
        ottla.embedded(tmp_path, registry=True) as broker,
        httpx.Client(base_url=broker.registry_url, timeout=60) as api,
    ):
        assert (register(".eu", "int"), register(".us", "long")) == (1, 1)
        for query in "", "?permanent=true":
            assert api.delete("/contexts/.eu").json()["error_code"] == 42211
            assert api.delete(f"/subjects/:.eu:s{query}").json() == [1]
        assert api.get("/contexts").json() == [".", ".eu", ".us"]
        assert [api.delete("/contexts/.eu").status_code for _ in range(2)] == [204, 204]
        assert api.get("/contexts").json() == [".", ".us"]
    with (
        ottla.embedded(tmp_path, registry=True) as broker,
        httpx.Client(base_url=broker.registry_url, timeout=60) as api,
    ):
        assert api.get("/contexts").json() == [".", ".us"]
        assert api.get("/contexts/.us/schemas/ids/1").json()["schema"] == '"long"'
        assert register(".eu", "string") == 2
