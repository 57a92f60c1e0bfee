"""Measure `ottla tables sync`: `python -m bench.tables [rate] [lag] [commits] [--records N] [--runs N]`.

rate: MiB of JSON per CPU second, against `ottla.scan` writing the same topic to one Parquet file with pyarrow's
defaults. Each side is a whole process. They alternate, and medians are shown, also without the CPU time of a run on a
topic with 1,000 records. lag: the time from a record's acknowledgement until a reader can see it. commits: the CPU time
of the commits around the 10th and around the 1000th, with the compaction and the cleanup that they cause.
"""

from __future__ import annotations

import argparse
import json
import random
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections import deque
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

from bench.servers import Ottla
from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Admin, Producer

OTTLA = str(Path(sys.executable).with_name("ottla"))
SCAN = """
import sys, ottla, pyarrow.parquet as pq
schema = {"id": int, "customer": str, "country": str, "amount": float, "paid": bool, "at": str, "note": str}
scan = ottla.scan(sys.argv[2], servers=sys.argv[1], schema=schema)
with pq.ParquetWriter(sys.argv[3], scan.schema) as writer:
    for batch in scan.batches():
        writer.write_batch(batch)
"""
WORDS = ["gift", "wrap", "leave", "at", "the", "door", "call", "before", "delivery", "fragile", "urgent", "second"]


def order(number: int, chance: random.Random) -> dict[str, object]:
    return {
        "id": number,
        "customer": f"customer-{chance.randrange(100_000)}",
        "country": chance.choice(("DE", "FR", "US", "JP", "BR")),
        "amount": chance.randrange(100_000) / 100,
        "paid": chance.random() < 0.9,
        "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(1_796_083_200 + number)),
        "note": " ".join(chance.choices(WORDS, k=10)),
    }


def fill(servers: str, topic: str, records: int) -> int:
    """Create a topic with orders, and return the size of their values in bytes."""
    chance, size_bytes = random.Random(1), 0
    with Admin(servers) as admin, Producer(servers) as producer:
        admin.topics.create([NewTopic(name=topic, partitions=4)])
        for start in range(0, records, 10_000):
            values = [json.dumps(order(n, chance)).encode() for n in range(start, min(records, start + 10_000))]
            size_bytes += sum(map(len, values))
            producer.send_many(values, topic=topic).wait()
    return size_bytes


def cpu_s(command: list[str]) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def rate(servers: str, records: int, runs: int) -> None:
    mib = {topic: fill(servers, topic, count) / 2**20 for topic, count in (("large", records), ("small", 1_000))}
    found: dict[tuple[str, str], list[float]] = {}
    for _ in range(runs):
        for topic in mib:
            with tempfile.TemporaryDirectory() as out:
                commands = {
                    "scan": [sys.executable, "-c", SCAN, servers, topic, f"{out}/scan.parquet"],
                    "sync": [OTTLA, "tables", "sync", topic, "--location", f"{out}/t", "--until-end", "-b", servers],
                }
                for side, command in commands.items():
                    found.setdefault((side, topic), []).append(cpu_s(command))
    cpu = {key: statistics.median(times) for key, times in found.items()}
    print(
        f"{mib['large']:.0f} MiB of JSON; startup: scan {cpu['scan', 'small']:.1f} s, sync {cpu['sync', 'small']:.1f} s"
    )
    for name, share in (("whole process", 0), ("without startup", 1)):
        scan, sync = (mib["large"] / (cpu[side, "large"] - share * cpu[side, "small"]) for side in ("scan", "sync"))
        print(f"{name}: scan {scan:.1f}, sync {sync:.1f} MiB per CPU second; ratio {sync / scan:.2f}")


def visible_offset(location: Path) -> int:
    with suppress(FileNotFoundError):
        version = (location / "metadata/version-hint.text").read_text()
        properties = json.loads((location / f"metadata/v{version}.metadata.json").read_text())["properties"]
        if "ottla.offsets" in properties:
            return int(json.loads(properties["ottla.offsets"])["live"]["offsets"]["0"])
    return -1


def lag(servers: str, location: Path, seconds: float) -> None:
    """Write 100 records ten times a second."""
    chance, lags, written = random.Random(1), [], 0
    waiting: deque[tuple[int, float]] = deque()
    with Admin(servers) as admin:
        admin.topics.create([NewTopic(name="live", partitions=1)])
    command = [OTTLA, "tables", "sync", "live", "--location", str(location), "-b", servers]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process, Producer(servers) as producer:
        try:
            while visible_offset(location) < 0 and process.poll() is None:
                time.sleep(0.1)
            end_s = time.monotonic() + seconds
            while (time.monotonic() < end_s or waiting) and process.poll() is None:
                if time.monotonic() < end_s:
                    values = [json.dumps(order(written + n, chance)).encode() for n in range(100)]
                    producer.send_many(values, topic="live").wait()
                    waiting.append((written := written + 100, time.monotonic()))
                time.sleep(0.1)
                visible = visible_offset(location)
                while waiting and waiting[0][0] <= visible:
                    lags.append(time.monotonic() - waiting.popleft()[1])
        finally:
            process.terminate()
    print(f"lag of {written} records: median {statistics.median(lags):.1f} s, maximum {max(lags):.1f} s")


def commits(location: Path, *, upsert: bool) -> None:
    """Commit 100 records at a time, without a broker. Each window has 15 commits and at least one compaction."""
    from ottla.connect.api import SinkRecord
    from ottla.connect.connectors.iceberg.config import IcebergConfig
    from ottla.connect.connectors.iceberg.task import IcebergTask
    from ottla.connect.runtime.sink import Context

    task = IcebergTask(IcebergConfig(topics=("t",), location=f"file://{location}", upsert=upsert), Context("c", 0))
    chance, costs_ms = random.Random(1), []
    task.start()
    for commit in range(1007):
        records = []
        for offset in range(commit * 100, commit * 100 + 100):
            raw = SimpleNamespace(key=b"%d" % chance.randrange(20_000), partition=0, offset=offset, headers=())
            place = {"topic": "t", "original_topic": "t", "original_partition": 0, "offset": offset}
            records.append(SinkRecord(key=raw.key, value=order(offset, chance), consumed=raw, **place))
        began_s = time.process_time()
        task.put(records)
        task.advance({TopicPartition("t", 0): commit * 100 + 100})
        task.flush()
        costs_ms.append((time.process_time() - began_s) * 1000)
    task.stop()
    early, late, all_late = (statistics.mean(part) for part in (costs_ms[2:17], costs_ms[-15:], costs_ms[500:]))
    print(
        f"{'upsert' if upsert else 'append'}: commits 3 to 17 cost {early:.1f} ms of CPU each, "
        f"993 to 1007 {late:.1f} ms (ratio {late / early:.2f}), 501 to 1007 {all_late:.1f} ms; "
        f"{len(task.table.data)} data files remain"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", default=["rate", "lag", "commits"])
    parser.add_argument("--records", type=int, default=3_000_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=60)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, Ottla(directory := Path(name)) as broker:
        if "rate" in options.parts:
            rate(broker.bootstrap, options.records, options.runs)
        if "lag" in options.parts:
            lag(broker.bootstrap, directory / "live", options.seconds)
        if "commits" in options.parts:
            for upsert in (False, True):
                commits(directory / f"commits-{upsert}", upsert=upsert)


if __name__ == "__main__":
    main()
