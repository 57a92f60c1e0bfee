"""The same loads in each Python library. Arguments: library, load, servers, name, state directory.

Each has one thread, state on disk with a changelog, at least once, and a commit every second.
"""

from __future__ import annotations

import os
import sys
from functools import partial
from itertools import cycle
from typing import Any


def json_load(load: str, builder: Any, name: str) -> Any:
    """The results of a load of events.py."""
    from ottla.streams import JoinWindows, SessionWindows, TimeWindows

    stream = builder.stream(f"{name}-in")
    if load == "json":
        large = stream.filter(lambda _, order: order["amount"] >= 500)
        return large.map_values(lambda order: {"id": order["id"], "item": order["item"], "price": order["price"]})
    if load == "stream-join":
        windows = JoinWindows(time_difference_ms=5_000, grace_ms=3_600_000)
        return stream.join(builder.stream(f"{name}-table"), lambda a, b: {"left": a["id"], "right": b["id"]}, windows)
    if load == "tumbling":
        minutes = stream.group_by_key().windowed_by(TimeWindows(size_ms=60_000, grace_ms=10_000))
        return minutes.aggregate(int, lambda _, order, total: total + order["amount"]).to_stream()
    if load == "sessions":
        return stream.group_by_key().windowed_by(SessionWindows(inactivity_gap_ms=30_000)).count().to_stream()
    return stream.group_by_key().count().to_stream()


def avro_load(load: str, builder: Any, name: str, *, has_codec: bool) -> None:
    """Add a typed load, as the tutorial writes it. Without the codec, two constant dicts become instances."""
    from orders import LargeOrder, Order  # type: ignore[import-not-found]  # this file runs as a script

    from ottla._schemas.models import Model
    from ottla.client import serializers
    from ottla.streams import serdes

    url = os.environ["BENCH_REGISTRY"]
    orders, large_orders = serializers.avro(url, Order), serializers.avro(url, LargeOrder)
    if not has_codec:
        rows = cycle([{"id": 1, "item": "a", "amount": amount, "price": 0.25, "country": "b"} for amount in (1, 999)])
        instances = map(Model(Order).from_plain, map(dict.copy, rows))
        orders = large_orders = serdes.Serde(lambda _: b"about twenty bytes..", partial(next, instances))
    stream = builder.stream(f"{name}-in", value_serde=orders)
    if load == "avro":
        large = stream.filter(lambda _, order: order.amount >= 500)
        large = large.map_values(lambda order: LargeOrder(id=order.id, item=order.item, price=order.price))
        large.to(f"{name}-out", value_serde=large_orders)
    else:
        totals = stream.group_by_key().aggregate(int, lambda _, order, total: total + order.amount)
        totals.to_stream().to(f"{name}-out", value_serde=serdes.JSON)


def add_load(load: str, builder: Any, name: str, *, is_json: bool) -> None:
    from ottla.streams import serdes

    stream: Any = json_load(load, builder, name) if is_json else builder.stream(f"{name}-in")
    if load.startswith("count"):
        stream = stream.group_by_key().count().to_stream().map_values(str)
    elif load.startswith("join"):
        stream = stream.join(builder.table(f"{name}-table"), lambda value, row: value + row)
    elif load == "arrow":
        import pyarrow.compute

        stream = stream.map_batches(lambda batch: pyarrow.compute.utf8_upper(batch["value"]))
    elif not is_json:
        stream = stream.map_values(lambda value: value.upper())
    stream.to(f"{name}-out", value_serde=serdes.JSON if is_json else None)


def run_ottla(
    load: str, servers: str, name: str, directory: str, guarantee: str = "at_least_once", *, has_codec: bool = True
) -> None:
    from ottla.streams import Streams, StreamsBuilder, serdes

    builder = StreamsBuilder()
    is_json = load in ("avro-sum", "json", "tumbling", "sessions", "stream-join", "many-keys")
    if load.startswith("avro"):
        avro_load(load, builder, name, has_codec=has_codec)
    else:
        add_load(load, builder, name, is_json=is_json)
    settings: dict[str, object] = {
        "application.id": name,
        "bootstrap.servers": servers,
        "state.dir": directory,
        "commit.interval.ms": 1000,
        "session.timeout.ms": 300_000,  # it is paused while the others run
        "default.value.serde": serdes.JSON if is_json else serdes.STRING,
        "processing.guarantee": guarantee,
    }
    if load.endswith("uncached"):
        settings["statestore.cache.max.bytes"] = 0
    Streams(builder.build(), settings).run()


def run_quix(load: str, servers: str, name: str, directory: str) -> None:
    from quixstreams import Application

    app = Application(
        servers, consumer_group=name, auto_offset_reset="earliest", commit_interval=1, state_dir=directory
    )
    text = {f"{part}_{way}": "str" for part in ("key", "value") for way in ("serializer", "deserializer")}

    def count(value: str, state: Any) -> str:
        state.set("count", total := state.get("count", 0) + 1)
        return str(total)

    stream = app.dataframe(app.topic(f"{name}-in", **text))
    if load == "count":
        stream = stream.apply(count, stateful=True)
    elif load == "join":
        table = app.dataframe(app.topic(f"{name}-table", **text))
        stream = stream.join_asof(table, how="inner", on_merge=lambda value, row: value + row)
    else:
        stream = stream.apply(lambda value: value.upper())
    stream.to_topic(app.topic(f"{name}-out", **text))
    app.run()


def run_faust(load: str, servers: str, name: str, directory: str) -> None:
    import faust

    app = faust.App(
        name,
        broker=f"kafka://{servers}",
        store="rocksdb://",
        datadir=directory,
        web_enabled=False,
        topic_partitions=2,
        topic_disable_leader=True,
        broker_commit_interval=1,
        producer_max_batch_size=256 * 1024,
        producer_linger=0.02,
    )
    raw = {"key_serializer": "raw", "value_serializer": "raw"}
    out = app.topic(f"{name}-out", **raw)
    table = None if load == "stateless" else app.Table("state", default=int)

    @app.agent(app.topic(f"{name}-in", **raw))
    async def process(stream: Any) -> None:
        async for key, value in stream.items():
            if load == "count":
                table[key.decode()] = total = table[key.decode()] + 1
                result = str(total)
            else:
                result = value.decode() + table[key.decode()] if load == "join" else value.decode().upper()
            await out.send(key=key, value=result.encode())

    if load == "join":  # Faust has no joins: an agent fills a table

        @app.agent(app.topic(f"{name}-table", **raw))
        async def fill(stream: Any) -> None:
            async for key, value in stream.items():
                table[key.decode()] = value.decode()

    sys.argv[1:] = ["worker"]
    app.main()


if __name__ == "__main__":
    exactly_once = partial(run_ottla, guarantee="exactly_once_v2")
    libraries: dict[str, Any] = {"ottla": run_ottla, "eos": exactly_once, "quix": run_quix, "faust": run_faust}
    libraries["control"] = partial(run_ottla, has_codec=False)
    libraries[sys.argv[1]](*sys.argv[2:])
