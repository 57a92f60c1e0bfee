"""The Streams applications in Python. Arguments: library, load, servers, name, state directory.

Like those of Application.java, each has one thread, state on disk, at-least-once processing and a commit every second.
This file runs as a script, because Quix Streams has its own environment.
"""

from __future__ import annotations

import os
import sys
from typing import Any


def _project(order: dict[str, Any]) -> dict[str, Any]:
    return {"id": order["id"], "item": order["item"], "price": order["price"]}


def run_ottla(load: str, servers: str, name: str, directory: str) -> None:
    from orders import LargeOrder, Order  # type: ignore[import-not-found]

    from ottla.client import Topic
    from ottla.streams import Streams, StreamsBuilder

    builder, source, target = StreamsBuilder(), f"{name}-in", f"{name}-out"
    if load == "count":
        counts = builder.stream(Topic(source, str, key=str)).group_by_key().count()
        counts.to_stream().to(Topic(target, int, key=str))
    elif load == "json-filter":
        large = builder.stream(Topic(source, dict, key=str)).filter(lambda _, order: order["amount"] >= 500)
        large.map_values(_project).to(Topic(target, dict, key=str))
    elif load == "avro-filter":
        large = builder.stream(Topic(source, Order, key=str)).filter(lambda _, order: order.amount >= 500)
        large = large.map_values(lambda order: LargeOrder(id=order.id, item=order.item, price=order.price))
        large.to(Topic(target, LargeOrder, key=str))
    else:
        orders = builder.stream(Topic(source, Order, key=str)).group_by_key()
        totals = orders.aggregate(int, lambda _, order, total: total + order.amount)
        totals.to_stream().to(Topic(target, int, key=str))
    settings: dict[str, object] = {
        "application.id": name,
        "bootstrap.servers": servers,
        "state.dir": directory,
        "commit.interval.ms": 1000,
        "session.timeout.ms": 300_000,  # it is paused while its peer runs
    }
    if load.startswith("avro"):
        settings["schema.registry.url"] = os.environ["BENCH_REGISTRY"]
    Streams(builder.build(), settings).run()


def run_quix(_: str, servers: str, name: str, directory: str) -> None:
    from quixstreams import Application

    app = Application(
        servers, consumer_group=name, auto_offset_reset="earliest", commit_interval=1, state_dir=directory
    )
    large = app.dataframe(app.topic(f"{name}-in")).filter(lambda order: order["amount"] >= 500)
    large.apply(_project).to_topic(app.topic(f"{name}-out"))
    app.run()


if __name__ == "__main__":
    {"ottla": run_ottla, "quix": run_quix}[sys.argv[1]](*sys.argv[2:])
