"""Recovery times: standby takeover after a clean shutdown and after `kill -9`, and restores of a store.

`python -m bench.streams.recovery [takeover] [changelog] [restore]` prints medians of three runs.
"""

from __future__ import annotations

import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from bench.servers import Ottla
from ottla.client import NewTopic
from ottla.client.sync import Admin, Producer
from ottla.streams import KeyQuery, Materialized, Streams, StreamsBuilder, serdes
from tests.kit.waiting import wait_until
from tests.streams.test_takeover import takeover_s

RUNS = 3
KEYS, UPDATES, TAIL = 250_000, 4, 5_000


def takeover(directory: Path) -> None:
    for end, goal in (("terminate", "2 s"), ("kill", "6 s of session + 2 s")):
        times = [takeover_s(directory / f"{end}-{run}", end) for run in range(RUNS)]
        print(f"{end}: results again after {median(times):.2f} s (worst {max(times):.2f} s), goal {goal}", flush=True)


def changelog(directory: Path) -> None:
    for keys in (KEYS, KEYS * UPDATES):  # the second store fills the default memory budget
        replay(directory / str(keys), keys)


def replay(directory: Path, keys: int) -> None:
    builder = StreamsBuilder()
    builder.table("in", Materialized(name="rows"), value_serde=serdes.STRING)
    topology, runs = builder.build(), []
    with Ottla(directory / "broker") as broker:
        with Admin(broker.bootstrap) as admin, Producer(broker.bootstrap) as producer:
            admin.topics.create([NewTopic(name=name, partitions=1) for name in ("in", "app-rows-changelog")])
            records = ((b"%d" % (n * 7919 % keys), b"%050d" % n) for n in range(KEYS * UPDATES))
            producer.send_many(records, topic="app-rows-changelog")
        for run in range(RUNS):
            config = {"application.id": "app", "bootstrap.servers": broker.bootstrap, "state.dir": directory / str(run)}
            began_s, cpu_s = time.monotonic(), time.process_time()
            with Streams(topology, config) as streams:
                streams.wait()
                wall_s, running_s = time.monotonic() - began_s, time.process_time() - cpu_s
                assert streams.query("rows", KeyQuery(key="0"))[0][1].value == f"{KEYS * UPDATES - keys:050}"
            runs.append((wall_s, running_s, time.process_time() - cpu_s))
    wall_s, running_s, saved_s = (median(column) for column in zip(*runs, strict=True))
    print(f"{KEYS * UPDATES} changelog records with {keys} keys: RUNNING after {wall_s:.2f} s, goal 2 s")
    print(
        f"  {running_s:.2f} s of CPU until then, and {saved_s:.2f} s until the file is written and closed", flush=True
    )


def restore(directory: Path) -> None:
    builder = StreamsBuilder()
    builder.table("rows", Materialized(name="rows", caching=False), value_serde=serdes.STRING)
    topology, snapshots = builder.build(), {"state.snapshot.dir": str(directory / "snapshots")}
    with (
        Ottla(directory / "broker") as broker,
        Admin(broker.bootstrap) as admin,
        Producer(broker.bootstrap) as producer,
    ):
        admin.topics.create([NewTopic(name="rows", partitions=1)])
        config = {"application.id": "restore", "bootstrap.servers": broker.bootstrap, "state.dir": directory / "first"}

        def fill(records: int, last: str) -> None:
            producer.send_many(((b"%d" % (n * 7919 % KEYS), b"%050d" % n) for n in range(records)), topic="rows")
            producer.send_and_wait("rows", b"", key=last.encode())
            with Streams(topology, config) as streams:
                streams.wait()
                wait_until(lambda: streams.query("rows", KeyQuery(key=last)), timeout_s=600)

        fill(KEYS * UPDATES, "body")
        with Streams(topology, config | snapshots | {"state.snapshot.interval.ms": 1, "commit.interval.ms": 100}):
            wait_until((directory / "snapshots/restore/0_0.db").exists)
        fill(TAIL, "tail")
        runs: dict[bool, list[tuple[float, float]]] = {True: [], False: []}
        for run, has_snapshot in enumerate([True, False] * RUNS):
            began_s, cpu_s = time.monotonic(), time.process_time()
            fresh = {"state.dir": directory / str(run)} | (snapshots if has_snapshot else {})
            with Streams(topology, config | fresh) as streams:
                streams.wait()
                runs[has_snapshot].append((time.monotonic() - began_s, time.process_time() - cpu_s))
                assert all(streams.query("rows", KeyQuery(key=key)) for key in ("body", "tail"))
    print(f"from start to RUNNING: {KEYS} keys in {KEYS * UPDATES} changelog records, {TAIL} more behind the snapshot")
    for place, unit in enumerate(("s", "s of CPU")):
        fast, slow = (median(run[place] for run in runs[has_snapshot]) for has_snapshot in (True, False))
        print(f"  {fast:.2f} {unit} with a snapshot, {slow:.2f} without: {fast / slow:.3f}, goal 0.1", flush=True)


if __name__ == "__main__":
    for name in sys.argv[1:] or ("takeover", "changelog", "restore"):
        with tempfile.TemporaryDirectory() as folder:
            {"takeover": takeover, "changelog": changelog, "restore": restore}[name](Path(folder))
