"""The cost of a migration, for zstd batches of JSON records of 200 bytes.

    python -m bench.migrate --megabytes 200 --baseline DIRECTORY --mirror-maker

Each copier gets a new target. CPU is that of the copier and the target together, for each GB that the source stores.
The command's startup counts, and MirrorMaker 2 has first copied the same topic once. The source is Ottla for all.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import NamedTuple

from bench.servers import Ottla, Server, free_port, process_cpu_seconds
from ottla.client import LATEST, NewTopic, TopicPartition
from ottla.client.sync import Admin, Producer

PARTITIONS = 6
RECORD_BYTES = 200
SMALL_SHARE = 4
"""The memory is also measured for a topic that is smaller by this factor."""


class Cost(NamedTuple):
    copier_s: float
    target_s: float
    stored_bytes: int
    resident_bytes: int = 0


def partitions_of(topic: str) -> list[TopicPartition]:
    return [TopicPartition(topic, index) for index in range(PARTITIONS)]


def stored_bytes(server: Server, topic: str) -> int:
    return sum(path.stat().st_size for path in server.directory.glob(f"data/**/{topic}-*/*.log"))


def order(chance: random.Random, number: int) -> bytes:
    fields = {"id": number, "customer": chance.randbytes(16).hex(), "amount": chance.randrange(100_000) / 100}
    text = json.dumps(fields | {"status": chance.choice(["new", "paid", "shipped"]), "note": ""})
    return f"{text[:-2]}{('leave it at the front desk, ' * 5)[: RECORD_BYTES - len(text)]}{text[-2:]}".encode()


def fill(source: Server, topic: str, size_bytes: int) -> None:
    chance = random.Random(0)
    values = [order(chance, number) for number in range(100_000)]  # far more than a batch holds
    with Admin(source.bootstrap) as admin, Producer(source.bootstrap, compression_type="zstd") as producer:
        admin.topics.create([NewTopic(name=topic, partitions=PARTITIONS)])
        while stored_bytes(source, topic) < size_bytes:
            producer.send_many([(None, value) for value in values], topic=topic)
            producer.flush()


def migrate(source: Server, target: Server, topic: str, package: Path | None) -> Cost:
    environment = os.environ | ({"PYTHONPATH": str(package)} if package else {})
    command = [Path(sys.executable).with_name("ottla"), "migrate", "--from", source.bootstrap, "--to", target.bootstrap]
    before_s, peak_bytes = target.cpu_seconds(), 0
    with subprocess.Popen([*command, "--topics", topic], env=environment, stdout=subprocess.DEVNULL) as process:
        # The peak that wait4 reports would include this process's memory from before the exec.
        while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
            _, _, peak = Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")
            peak_bytes = int(peak.split()[0]) * 1024 if peak else peak_bytes
            time.sleep(0.02)
        process.returncode = os.waitstatus_to_exitcode(ended[1])
    if process.returncode:
        raise RuntimeError(f"ottla migrate ended with status {process.returncode}")
    cpu_s = ended[2].ru_utime + ended[2].ru_stime
    return Cost(cpu_s, target.cpu_seconds() - before_s, stored_bytes(target, topic), peak_bytes)


def put(url: str, body: object, worker: subprocess.Popen[bytes]) -> None:
    """Create a connector as soon as the worker has started."""
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"}, method="PUT")
    while worker.poll() is None:
        try:
            urllib.request.urlopen(request).close()
            return
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise RuntimeError(error.read().decode()) from error
        except OSError:
            time.sleep(1)
        time.sleep(0.2)


def mirror_maker(source: Server, target: Server, topic: str, directory: Path) -> Cost:
    """Run MirrorSourceConnector in a standalone worker: once to warm the JVM, and then measured."""
    from tests.systems.servers import classpath

    converter = "org.apache.kafka.connect.converters.ByteArrayConverter"
    worker = {"bootstrap.servers": target.bootstrap, "key.converter": converter, "value.converter": converter}
    worker |= {"offset.storage.file.filename": str(directory / "offsets"), "plugin.discovery": "service_load"}
    worker |= {"listeners": (url := f"http://127.0.0.1:{free_port()}"), "producer.compression.type": "zstd"}
    (directory / "offsets").unlink(missing_ok=True)
    (file := directory / "worker.properties").write_text("".join(f"{k}={v}\n" for k, v in worker.items()))
    connector = {"connector.class": "org.apache.kafka.connect.mirror.MirrorSourceConnector", "topics": topic}
    connector |= {"source.cluster.bootstrap.servers": source.bootstrap, "replication.factor": "1"}
    connector |= {"target.cluster.bootstrap.servers": target.bootstrap, "offset-syncs.topic.location": "target"}
    connector |= {"offset-syncs.topic.replication.factor": "1", "sync.topic.acls.enabled": "false"}

    def count(server: Server, name: str) -> int:
        with Admin(server.bootstrap) as admin:
            return sum(
                at.offset for at in admin.offsets.list_offsets(dict.fromkeys(partitions_of(name), LATEST)).values()
            )

    java = ["java", "-Xmx1G", "-cp", classpath("kafka"), "org.apache.kafka.connect.cli.ConnectStandalone", str(file)]
    with (directory / "worker.log").open("wb") as log, subprocess.Popen(java, stdout=log, stderr=log) as process:
        try:
            for alias in ("warm", "measured"):
                before_s = process_cpu_seconds(process.pid), target.cpu_seconds()
                put(f"{url}/connectors/{alias}/config", connector | {"source.cluster.alias": alias}, process)
                copy, total = f"{alias}.{topic}", count(source, topic)
                while not stored_bytes(target, copy) or count(target, copy) < total:
                    if process.poll() is not None:
                        raise RuntimeError((directory / "worker.log").read_text()[-3000:])
                    time.sleep(0.5)
            after_s = process_cpu_seconds(process.pid), target.cpu_seconds()
        finally:
            process.kill()
    return Cost(after_s[0] - before_s[0], after_s[1] - before_s[1], stored_bytes(target, copy))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=200, help="the size of the topic in the source")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--baseline", type=Path, help="a folder with an earlier build of the ottla package")
    parser.add_argument("--mirror-maker", action="store_true", help="also run Apache Kafka's MirrorMaker 2")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch, Ottla((directory := Path(scratch)) / "source") as source:
        fill(source, "large", options.megabytes * 10**6)
        fill(source, "small", options.megabytes * 10**6 // SMALL_SHARE)
        runs = {"ottla migrate": "large", "ottla migrate, less data": "small"}
        runs |= {"baseline": "large"} if options.baseline else {}
        runs |= {"MirrorMaker 2": "large"} if options.mirror_maker else {}
        costs: dict[str, list[Cost]] = {name: [] for name in runs}
        with Ottla(directory / "target") as target:
            for name, topic in [*runs.items()] * options.rounds:
                target.start_over()
                with Admin(target.bootstrap) as admin:
                    admin.topics.list_topics()  # waits for the end of the startup
                if name == "MirrorMaker 2":
                    costs[name].append(mirror_maker(source, target, topic, directory))
                else:
                    costs[name].append(migrate(source, target, topic, options.baseline if name == "baseline" else None))
        print("| | stored MB | CPU s per GB | in the target | ours by this | bytes by the source's | memory MB |")
        print("|---|---:|---:|---:|---:|---:|---:|")
        own = 0.0
        for name, found in costs.items():
            size_gb = stored_bytes(source, runs[name]) / 1e9
            total = statistics.median(cost.copier_s + cost.target_s for cost in found) / size_gb
            median, own = Cost(*map(statistics.median, zip(*found, strict=True))), own or total
            memory = f"{median.resident_bytes / 1e6:.0f}" if median.resident_bytes else ""
            print(
                f"| {name} | {size_gb * 1000:.0f} | {total:.1f} | {median.target_s / size_gb:.1f} | {own / total:.3f} "
                f"| {median.stored_bytes / 1e9 / size_gb:.3f} | {memory} |"
            )


if __name__ == "__main__":
    main()
