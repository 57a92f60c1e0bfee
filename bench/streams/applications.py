"""The same loads in each Python library. Arguments: library, load, servers, name, state directory.

Each has one thread, state on disk with a changelog, at least once, and a commit every second.
"""

from __future__ import annotations

import sys
from typing import Any


def run_ottla(load: str, servers: str, name: str, directory: str) -> None:
    from ottla.streams import Streams, StreamsBuilder, serdes

    builder = StreamsBuilder()
    stream: Any = builder.stream(f"{name}-in")
    if load.startswith("count"):
        stream = stream.group_by_key().count().to_stream().map_values(str)
    elif load.startswith("join"):
        stream = stream.join(builder.table(f"{name}-table"), lambda value, row: value + row)
    elif load == "arrow":
        import pyarrow.compute

        stream = stream.map_batches(lambda batch: pyarrow.compute.utf8_upper(batch["value"]))
    else:
        stream = stream.map_values(lambda value: value.upper())
    stream.to(f"{name}-out")
    settings: dict[str, object] = {
        "application.id": name,
        "bootstrap.servers": servers,
        "state.dir": directory,
        "commit.interval.ms": 1000,
        "session.timeout.ms": 45_000,
        "default.value.serde": serdes.STRING,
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
    {"ottla": run_ottla, "quix": run_quix, "faust": run_faust}[sys.argv[1]](*sys.argv[2:])
