"""How the console shows what Streams applications write, and their topologies."""

from __future__ import annotations

import itertools
import json
import random
import struct
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import anyio
import pytest

import ottla
from ottla.client import Admin, Producer
from ottla.console.markup import key_line
from ottla.console.pages import streams
from ottla.console.topology import BOX_HEIGHT, ELEMENTS_MAX, TASKS_MAX, Application, Box, lay_out
from ottla.console.watch import Watcher

NOON_MS = 1_767_268_800_000


@pytest.mark.parametrize(
    ("suffix", "shown"),
    [
        (struct.pack(">q", NOON_MS), "@ 12:00:00Z"),
        (struct.pack(">qi", NOON_MS, 7), "@ 12:00:00Z"),
        (struct.pack(">qq", NOON_MS + 90_000, NOON_MS), "@ 12:00:00\N{EN DASH}12:01:30Z"),
    ],
)
def test_a_windowed_key_is_shown_with_its_window(suffix: bytes, shown: str) -> None:
    text = key_line(b"<ann>" + suffix)
    assert text.startswith("&lt;ann&gt; ")
    assert shown in text
    assert "hex" in key_line(b"ann" + bytes(8))


@pytest.mark.parametrize("seed", range(20))
def test_edges_neither_share_a_point_nor_pass_under_a_box(seed: int) -> None:
    chance, boxes = random.Random(seed), [Box("processor", str(number)) for number in range(12)]
    graph = lay_out(chance.sample(list(itertools.combinations(boxes, 2)), 16))
    points = [point for edge in graph.edges for point in edge.points]
    assert len(set(points)) == len(points)
    for (x1, y1), (x2, y2) in itertools.combinations(graph.places.values(), 2):
        assert y1 != y2 or abs(x1 - x2) > 220
    for edge in graph.edges:
        assert (edge.points[0][1] - BOX_HEIGHT, edge.points[-1][1]) == tuple(graph.places[b][1] for b in edge[:2])
        assert not [
            1 for x, y in edge.points[1:-1] for at, top in graph.places.values() if y == top and abs(x - at) < 112
        ]
    assert all(0 <= x <= graph.width and 0 <= y <= graph.height for x, y in points)


def chain(number: int, length: int) -> dict[str, Any]:
    """Return a subtopology whose nodes each have the previous and the first node as parents."""
    node = {"kind": "processor", "stores": [], "topics": []}
    nodes = [node | {"name": str(i), "parents": [str(i - 1), "0"] if i else []} for i in range(length)]
    return {"id": number, "nodes": nodes}


def test_the_graphs_and_tasks_of_a_page_are_limited() -> None:
    app = Application()
    for instance in range(50):
        app.on_status(str(instance), {"subtopologies": [chain(0, 20)], "tasks": []})
    assert not app.is_truncated
    app.on_status("a", {"subtopologies": [chain(1, 200)], "tasks": []})
    assert (list(app.graphs), app.is_truncated) == (["0"], True)

    app = Application()
    app.on_status("a", {"subtopologies": [chain(i, 0) for i in range(ELEMENTS_MAX + 1)], "tasks": []})
    assert len(app.graphs) == ELEMENTS_MAX

    app, restore = Application(), dict.fromkeys(("restored_records", "remaining_records", "remaining_ms"))
    task = {"id": "0_0", "state": "running", "restore": restore, "records": {}}
    app.on_status("a", {"subtopologies": [], "tasks": [task] * (TASKS_MAX + 2)})
    assert (len(app.tasks), app.is_truncated) == (TASKS_MAX, True)


@pytest.mark.parametrize(("user", "unlisted"), [(None, []), ("ann", ["other:2"])])
def test_a_console_with_logins_queries_only_listed_instances(user: str | None, unlisted: list[str]) -> None:
    requested: set[tuple[str, int]] = set()

    async def describe(*_: object) -> Any:
        hosts = [json.dumps({"host": host}).encode() for host in ("listed:1", "other:2")]
        members = [SimpleNamespace(member_metadata=struct.pack(">hii", 0, 0, len(host)) + host) for host in hosts]
        return SimpleNamespace(groups=[SimpleNamespace(members=members)])

    async def rest(url: str, path: str, *, max_bytes: int) -> Any:
        requested.add((url + path, max_bytes))
        return {"application_id": "app", "subtopologies": [], "tasks": []}

    site: Any = SimpleNamespace(
        user=user,
        admin=SimpleNamespace(network=SimpleNamespace(send_to_coordinator=describe)),
        snapshot=SimpleNamespace(groups={"app": SimpleNamespace(kind="classic")}),
        options=SimpleNamespace(streams={"listed:1": "https://listed:1"}),
        request_slot=nullcontext,
        rest=rest,
        page=lambda *_, **values: values,
    )
    request: Any = SimpleNamespace(path_params={"name": "app"}, query_params={})
    shown: Any = anyio.run(streams.application, site, request, backend="trio")
    assert shown["unlisted"] == unlisted
    urls = ["https://listed:1/status", *([] if unlisted else ["http://other:2/status"])]
    assert requested == {(url, 1 << 20) for url in urls}


@pytest.mark.anyio
async def test_rates_leave_out_transaction_markers() -> None:
    async with ottla.embedded() as broker, Admin(servers := broker.bootstrap_servers) as admin:
        name, watcher = await anyio.to_thread.run_sync(broker.create_topic), Watcher(admin, servers)
        await watcher.poll()
        topic = watcher.snapshot.topics[name]
        before_ms = topic.seen_ms
        async with Producer(servers, transactional_id="t") as producer:
            for _ in range(5):
                async with producer.transaction():
                    await producer.send(name, b"x", partition=0)
        await watcher.poll()
        assert topic.ends[0] >= 9
        assert topic.rate.last * (topic.seen_ms - before_ms) / 1000 == pytest.approx(5)
