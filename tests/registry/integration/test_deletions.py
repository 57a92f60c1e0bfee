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
