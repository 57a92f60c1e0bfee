"""How the console shows what Streams applications write, and their topologies."""

from __future__ import annotations

import itertools
import random
import struct

import anyio
import pytest

import ottla
from ottla.client import Admin, Producer
from ottla.console.markup import key_line
from ottla.console.topology import BOX_HEIGHT, Box, lay_out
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
