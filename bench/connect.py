"""Compare Ottla Connect with Kafka Connect: `python -m bench.connect [--records N] [--runs N]`.

Each run starts a distributed worker on a fresh Ottla broker, copies a file of 100-byte lines into a topic, and then the
topic into a file. The first quarter warms the JVM up and is not timed. The two alternate; medians are shown.
"""

from __future__ import annotations

import argparse
import http.client
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

import psutil

from bench.servers import Ottla, free_port
from ottla.client import LATEST, NewTopic, TopicPartition
from ottla.client.sync import Admin

KAFKA = "org.apache.kafka.connect."
JARS = Path(__file__).parents[1] / ".tools/java/lib"
COMMANDS = {
    "Ottla": [str(Path(sys.executable).with_name("ottla")), "connect", "worker"],
    # The heap and the collector of connect-distributed.sh.
    "Kafka Connect": [
        "java",
        "-Xms256M",
        "-Xmx2G",
        "-XX:+UseG1GC",
        "-XX:MaxGCPauseMillis=20",
        "-cp",
        f"{JARS}/*",
        KAFKA + "cli.ConnectDistributed",
    ],
}
LINE_BYTES = 100


def round_trip(port: int, method: str, path: str, body: object = None) -> bool:
    with suppress(OSError), closing(http.client.HTTPConnection("127.0.0.1", port, timeout=90)) as connection:
        connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": "application/json"})
        return connection.getresponse().status < 300
    return False


def wait(is_so: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 300
    while not is_so():
        assert time.monotonic() < deadline, "the worker makes no progress"
        time.sleep(0.02)


def cpu_s(worker: psutil.Process) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in (worker, *worker.children(recursive=True)))


def rate(name: str, worker: psutil.Process, done: Callable[[], int], records: int) -> dict[str, float]:
    wait(lambda: done() >= records // 4)
    began_cpu_s, left, began_s = cpu_s(worker), records - done(), time.monotonic()
    wait(lambda: done() >= records)
    return {
        f"{name}, records/s": left / (time.monotonic() - began_s),
        f"{name}, µs of CPU a record": (cpu_s(worker) - began_cpu_s) / left * 1e6,
    }


def measure(command: list[str], directory: Path, source: Path, converter: str) -> dict[str, float]:
    port, target, lines = free_port(), directory / "out.txt", TopicPartition("lines", 0)
    records = source.stat().st_size // LINE_BYTES
    target.touch()
    with Ottla(directory) as broker, Admin(broker.bootstrap) as admin, (directory / "worker.log").open("w") as log:
        admin.topics.create([NewTopic(name="lines", partitions=1)])
        settings = {"bootstrap.servers": broker.bootstrap, "group.id": "g", "listeners": f"http://127.0.0.1:{port}"}
        settings |= {"key.converter": converter, "value.converter": converter}
        settings["ottla.allowed.paths"] = f"{directory},{source.parent}"
        for kind in ("config", "offset", "status"):
            settings |= {f"{kind}.storage.topic": kind, f"{kind}.storage.replication.factor": "1"}
        (file := directory / "worker.properties").write_text("".join(f"{k}={v}\n" for k, v in settings.items()))
        began_s, worker = time.monotonic(), psutil.Popen([*command, file], stdout=log, stderr=subprocess.STDOUT)
        try:
            wait(lambda: round_trip(port, "GET", "/connectors"))
            found = {"ready, s": time.monotonic() - began_s, "ready, s of CPU": cpu_s(worker)}
            config = {"connector.class": "FileStreamSource", "file": str(source), "topic": "lines"}
            wait(lambda: round_trip(port, "PUT", "/connectors/in/config", config))
            found |= rate("source", worker, lambda: admin.offsets.list_offsets({lines: LATEST})[lines].offset, records)
            config = {"connector.class": "FileStreamSink", "file": str(target), "topics": "lines"}
            wait(lambda: round_trip(port, "PUT", "/connectors/out/config", config))
            found |= rate("sink", worker, lambda: target.stat().st_size // LINE_BYTES, records)
            memory = [process.memory_full_info() for process in (worker, *worker.children(recursive=True))]
            found["all processes, MiB RSS"] = sum(part.rss for part in memory) / 2**20
            found["all processes, MiB PSS"] = sum(part.pss for part in memory) / 2**20
        finally:
            worker.terminate()
            worker.wait()
    assert target.read_bytes() == source.read_bytes()
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=2_000_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--json", action="store_true", help="JsonConverter with schemas instead of StringConverter")
    options = parser.parse_args()
    converter = KAFKA + ("json.JsonConverter" if options.json else "storage.StringConverter")
    runs: dict[str, list[dict[str, float]]] = {side: [] for side in COMMANDS}
    with tempfile.NamedTemporaryFile() as source:
        source.writelines(b"%099d\n" % number for number in range(options.records))
        source.flush()
        for side in list(COMMANDS) * options.runs:
            with tempfile.TemporaryDirectory() as directory:
                runs[side].append(measure(COMMANDS[side], Path(directory), Path(source.name), converter))
    print("| | Ottla | Kafka Connect | ratio |\n|---|---|---|---|")
    for name in runs["Ottla"][0]:
        ours, theirs = (statistics.median(run[name] for run in found) for found in runs.values())
        digits = 2 * (ours < 50)
        print(f"| {name} | {ours:.{digits}f} | {theirs:.{digits}f} | {ours / theirs:.2f} |")
    print(f"load average: {psutil.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
