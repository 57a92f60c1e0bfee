"""A registry whose topic has corrupt records."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import httpx
import pytest
import trio

import ottla
from ottla.client import ResourceType
from ottla.offline.segment import BatchAt, walk
from ottla.registry.subjects import Defaults
from ottla.registry.topic import SchemasTopic


def register(url: str, subject: str, kind: str) -> int:
    response = httpx.post(f"{url}/subjects/{subject}/versions", json={"schema": json.dumps(kind)}, timeout=60)
    return int(response.json()["id"])


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Path:
    data_dir = tmp_path_factory.mktemp("stopped") / "data"
    with ottla.embedded(data_dir, registry=True) as broker:
        assert register(broker.registry_url, "kept", "int") == 1
        assert register(broker.registry_url, "lost", "long") == 2
    return data_dir


def corrupt_newest_schema(data_dir: Path) -> int:
    """Flip a bit in the record of id 2, and return its offset."""
    (path,) = data_dir.glob("_schemas-0/*.log")
    content = bytearray(path.read_bytes())
    position = content.index(b'"lost"')
    batches = [found for found in walk(path) if isinstance(found, BatchAt) and found.position < position]
    content[position] ^= 1
    path.write_bytes(content)
    return batches[-1].batch.base_offset


def test_the_id_of_a_lost_schema_is_skipped_once(stopped: Path, tmp_path: Path) -> None:
    data_dir = shutil.copytree(stopped, tmp_path / "data")
    offset = corrupt_newest_schema(data_dir)
    with ottla.embedded(data_dir) as broker:
        broker.admin.configs.alter(
            ResourceType.TOPIC, "_schemas", {"ottla.accept.lost.offsets": f"0:{offset}-{offset}"}
        )
    for kind, expected in ("string", 3), ("bytes", 4):
        with ottla.embedded(data_dir, registry=True) as broker:
            assert register(broker.registry_url, kind, kind) == expected
            assert httpx.get(f"{broker.registry_url}/schemas/ids/2").status_code == 404


def test_a_registry_logs_the_corrupt_offset_at_which_it_waits(
    stopped: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    data_dir = shutil.copytree(stopped, tmp_path / "data")
    offset = corrupt_newest_schema(data_dir)

    async def load(servers: str) -> None:
        topic = SchemasTopic(servers, "_schemas", Defaults(), timeout_ms=10_000)
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(topic.run)
                while f"offset {offset} cannot be read" not in caplog.text:  # noqa: ASYNC110
                    await trio.sleep(0.02)
                nursery.cancel_scope.cancel()
        assert not topic.ready.is_set()

    with ottla.embedded(data_dir) as broker:
        trio.run(load, broker.bootstrap_servers)
