"""Run the same loads in Ottla Streams, Kafka Streams, Quix Streams and Faust, on one Ottla broker.

The applications alternate. In each round one of them is paused, its input is written, and it resumes. The round ends
when it has committed all input and written all results. It is then paused again, so that deferred work counts
towards its next round. Warm-up rounds continue until the JVM has almost stopped compiling. Figures are medians of the
rounds after those, and the peak of resident memory. The cost of each round is printed too, to show that it is flat.

`--against eos` adds Ottla with exactly-once processing, and `--baseline` another copy of the `ottla` package.
`--against control` adds the typed loads without any decoding or encoding: no codec can be faster than that.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from itertools import cycle, islice
from pathlib import Path
from statistics import geometric_mean, median
from typing import NamedTuple

import psutil

import ottla
from bench.servers import Ottla
from bench.streams.events import KEYS, TYPED_KEYS, Events
from bench.streams.orders import LargeOrder, Order
from ottla.client import LATEST, NewTopic, TopicPartition, serializers
from ottla.client.sync import Admin, Consumer, Producer

HERE = Path(__file__).parent
VALUE, ROW = b"an order of about fifty bytes, as plain text......", b" by a customer"
GOALS = {"avro": 1.0, "avro-sum": 3.0}
GOALS |= {"stateless": 0.5, "count": 0.5, "join": 0.5, "count-uncached": 0.25, "join-uncached": 0.25, "arrow": 1.0}
"""Ottla's records per CPU second, relative to Kafka Streams."""
GOALS |= dict.fromkeys(KEYS, 2.0)
MEAN_GOAL, MEMORY_GOAL, EOS_GOAL = 3.0, 0.5, 1.15
"""For the JSON loads: the geometric mean, memory relative to Kafka Streams, and CPU with exactly-once processing."""
PYTHON_LOADS, PYTHON_GOAL = ("stateless", "count", "join"), 3.0
"""Ottla's records per second, relative to Quix Streams and Faust."""
SMALLER = {"ottla": 1, "kafka": 1, "eos": 1, "control": 1, "baseline": 1, "quix": 10, "faust": 100}
"""The slower libraries get fewer records, so that all rounds take seconds."""
OTHERS = ["kafka", "eos", "control", "quix", "faust"]
ROUND_SECONDS_MAX = 180
COMPILING_MAX = 0.05
"""A JVM is warm once its JIT compilers take less than this share of its CPU time in two successive rounds."""


class Round(NamedTuple):
    """Seconds per record."""

    cpu: float
    compiling: float
    """The part of `cpu` that JIT compilers took."""
    wall: float


class Application:
    """One load in one library, with dedicated topics."""

    def __init__(
        self,
        library: str,
        load: str,
        command: list[str],
        servers: str,
        admin: Admin,
        directory: Path,
        keys: int,
        events: Events | None,
    ) -> None:
        self.keys = [b"customer-%05d" % number for number in range(keys)]
        self.library, self.load, self.name = library, load, f"{library}-{load}"
        self.servers, self.admin, self.written = servers, admin, 0
        self.events = events
        self.warm_ups: list[Round] = []
        self.rounds: list[Round] = []
        self.peak_bytes = 0
        admin.topics.create([NewTopic(name=f"{self.name}-{topic}", partitions=2) for topic in ("in", "table", "out")])
        self.log = directory / f"{self.name}.log"
        with self.log.open("wb") as log:
            self.process = psutil.Popen(
                [*command, load, servers, self.name, directory / self.name], stdout=log, stderr=log
            )

    def end(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()

    def write(self, topic: str, value: bytes, records: int) -> None:
        with Producer(self.servers) as producer:
            producer.send_many(
                islice(cycle([(key, value) for key in self.keys]), records), topic=f"{self.name}-{topic}"
            )

    def ends(self, topic: str) -> dict[TopicPartition, int]:
        requested = {TopicPartition(f"{self.name}-{topic}", partition): LATEST for partition in range(2)}
        return {partition: found.offset for partition, found in self.admin.offsets.list_offsets(requested).items()}

    def wait(self, topic: str, results: int) -> None:
        ends, until_s = self.ends(topic), time.monotonic() + ROUND_SECONDS_MAX
        ends |= self.ends("table") if self.load == "stream-join" else {}
        while True:
            self.peak_bytes = max(self.peak_bytes, self.process.memory_info().rss)
            committed = {p: found.offset for p, found in self.admin.offsets.committed(self.name, list(ends)).items()}
            if committed == ends and sum(self.ends("out").values()) >= results:
                return
            if self.process.poll() is not None or time.monotonic() > until_s:
                raise RuntimeError(f"{self.name} is at {committed} of {ends}: {self.log.read_text()[-2000:]}")
            time.sleep(0.05)

    def clocks(self) -> tuple[float, float, float]:
        """The seconds so far, in the order of `Round`."""
        threads = self.process.threads() if self.library == "kafka" else []
        compilers = [each for each in threads if "Compiler" in Path(f"/proc/{each.id}/comm").read_text()]
        compiling_s = sum(each.user_time + each.system_time for each in compilers)
        return sum(self.process.cpu_times()[:2]), compiling_s, time.monotonic()

    def round(self, records: int) -> Round:
        records = max(1, records // SMALLER[self.library] // len(self.keys)) * len(self.keys)
        if self.load.startswith("join") and not self.written:
            self.write("table", ROW, len(self.keys))
            self.wait("table", 0)
        self.process.send_signal(signal.SIGSTOP)
        if self.events is None:
            self.write("in", VALUE, records)
        else:
            with Producer(self.servers) as producer:
                producer.send_many(self.events.take(self.written, records, f"{self.name}-in", f"{self.name}-table"))
        self.written += records
        before = self.clocks()
        self.process.send_signal(signal.SIGCONT)
        has_cache = self.load == "count" and self.library not in ("quix", "faust")
        self.wait("in", 0 if has_cache or self.events else self.written)
        self.process.send_signal(signal.SIGSTOP)
        return Round(*((now - then) / records for now, then in zip(self.clocks(), before, strict=True)))

    def check(self) -> None:
        """Raises RuntimeError unless the last result of each partition is right, or else the total of `events`."""
        if self.events is not None:
            with Consumer(self.servers, auto_offset_reset="earliest", max_poll_records=10_000) as consumer:
                consumer.assign(self.ends("out"))
                total = self.events.total_of(record for records in consumer.read_to_end() for record in records)
            if total != self.events.total:
                raise RuntimeError(f"the results of {self.name} add up to {total}, not {self.events.total}")
            return
        results = {"count": b"%d" % (self.written // len(self.keys)), "join": VALUE + ROW}
        wanted = results.get(self.load.removesuffix("-uncached"), VALUE.upper())
        with Consumer(self.servers) as consumer:
            for partition, end in self.ends("out").items():
                consumer.assign([partition])
                consumer.seek(partition, end - (2 if self.library == "eos" else 1))  # before the marker
                if (found := consumer.poll(30_000)[0].value) != wanted:
                    raise RuntimeError(f"{self.name} wrote {found!r}, not {wanted!r}")

    def medians(self) -> Round:
        return Round(*map(median, zip(*self.rounds, strict=True)))


def measure(applications: list[Application], options: argparse.Namespace) -> None:
    """All applications get the same rounds, so that their stores have the same size."""
    for number in range(options.warm_ups):
        for each in applications:
            each.warm_ups.append(each.round(options.records))
        if number and all(r.compiling < COMPILING_MAX * r.cpu for each in applications for r in each.warm_ups[-2:]):
            break
    for each in applications * options.rounds:
        each.rounds.append(each.round(options.records))
    for each in applications:
        if each.library != "control":  # it ignores the values of its input
            each.check()


def commands(options: argparse.Namespace, directory: Path) -> dict[str, list[str]]:
    """Install and compile what the chosen libraries need."""
    python, script = str(options.environment / "bin/python"), str(HERE / "applications.py")
    if {"quix", "faust"} & set(options.against):
        if not options.environment.exists():
            subprocess.run([sys.executable, "-m", "venv", options.environment], check=True)
        subprocess.run([python, "-m", "pip", "install", "--quiet", "-r", HERE / "requirements.txt"], check=True)
    if "kafka" in options.against:
        subprocess.run(
            ["javac", "-proc:none", "-cp", f"{options.jars}/*", "-d", directory, HERE / "Application.java"], check=True
        )
    java = ["java", "-Xmx1G", f"-Djava.io.tmpdir={directory}", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
    return {
        "ottla": [sys.executable, script, "ottla"],
        "eos": [sys.executable, script, "eos"],
        "control": [sys.executable, script, "control"],
        "baseline": ["env", f"PYTHONPATH={options.baseline}", sys.executable, script, "ottla"],
        "kafka": [*java, "-cp", f"{directory}:{options.jars}/*", "Application"],
        "quix": [python, script, "quix"],
        "faust": [python, script, "faust"],
    }


def report(ours: Application, others: list[Application]) -> None:
    def verdict(text: str, ratio: float, goal: float, *, at_most: bool = False) -> str:
        is_met = ratio <= goal if at_most else ratio >= goal
        return f"   {text.format(f'{ratio:.2f}')}, goal {goal:g}{'' if is_met else ' MISSED'}"

    our_cpu, _, our_wall = ours.medians()
    for each in (ours, *others):
        (cpu, compiling, wall), memory = each.medians(), each.peak_bytes
        line = f"{each.load:15} {each.library:8} {cpu * 1e6:7.2f} µs of CPU per record {1 / wall:9.0f} records/s"
        line += f" {memory >> 20:5} MiB"
        if each.library == "kafka":
            line += verdict("Ottla: {} times the records per CPU second", cpu / our_cpu, GOALS[each.load])
            line += verdict("{} of the memory", ours.peak_bytes / memory, MEMORY_GOAL, at_most=True)
            line += verdict("{} of its CPU for compiling", compiling / cpu, COMPILING_MAX, at_most=True)
        elif each.library == "eos":
            line += verdict("{} times the CPU", cpu / our_cpu, EOS_GOAL, at_most=True)
        elif each.library in ("baseline", "control"):
            line += f"   Ottla: {cpu / our_cpu:.2f} times the records per CPU second"
        elif each is not ours:
            line += verdict("Ottla: {} times the records per second", wall / our_wall, PYTHON_GOAL)
        warm_ups, rounds = (" ".join(f"{r.cpu * 1e6:.1f}" for r in part) for part in (each.warm_ups, each.rounds))
        print(f"{line}\n{'':26}warm-up {warm_ups}, then {rounds}", flush=True)


def typed_events(load: str, stack: ExitStack) -> Events:
    """Start a registry for the applications. Java's reads its schemas from the subjects `Order` and `LargeOrder`."""
    url = os.environ["BENCH_REGISTRY"] = stack.enter_context(ottla.embedded(registry=True)).registry_url
    serializers.avro(url, LargeOrder).serialize(LargeOrder(id=0, item="", price=0))
    write = serializers.avro(url, Order).serialize
    write(Order(id=0, item="", amount=0, price=0, country=""))
    return Events(load, lambda text: write(Order.model_validate_json(text)))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.streams", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=GOALS, default=list(GOALS))
    parser.add_argument("--against", nargs="*", choices=OTHERS, default=OTHERS)
    parser.add_argument("--baseline", type=Path, help="a folder with an earlier build of the ottla package")
    parser.add_argument("--records", type=int, default=1_000_000, help="in one round")
    parser.add_argument("--keys", type=int, default=10_000, help="of the text loads")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--warm-ups", type=int, default=10, help="the most rounds before those that count")
    parser.add_argument("--jars", type=Path, default=Path(".tools/java/lib"), help="Kafka's: make compat-tools")
    parser.add_argument("--environment", type=Path, default=Path(".tools/streams"), help="for Quix Streams and Faust")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    ratios = []
    with tempfile.TemporaryDirectory() as folder:
        how = commands(options, Path(folder))
        for load in options.only:
            with ExitStack() as stack:
                directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
                servers = stack.enter_context(Ottla(directory / "broker")).bootstrap
                admin, applications = stack.enter_context(Admin(servers)), []
                events = typed_events(load, stack) if load in TYPED_KEYS else Events(load) if load in KEYS else None
                able = [
                    "kafka",
                    "eos",
                    *["control"] * (load in TYPED_KEYS),
                    *["quix", "faust"] * (load in PYTHON_LOADS),
                ]
                for library in [
                    "ottla",
                    *(each for each in options.against if each in able),
                    *(["baseline"] if options.baseline else []),
                ]:
                    applications.append(
                        Application(library, load, how[library], servers, admin, directory, options.keys, events)
                    )
                    stack.callback(applications[-1].end)
                measure(applications, options)
                report(applications[0], applications[1:])
                cpu = {each.library: each.medians().cpu for each in applications}
                ratios += [cpu["kafka"] / cpu["ottla"]] if load in KEYS and "kafka" in cpu else []
    if len(ratios) == len(KEYS):
        print(f"geometric mean of the JSON loads: {geometric_mean(ratios):.2f}, goal {MEAN_GOAL:g}")
    print(f"load average {os.getloadavg()[1]:.1f} on {os.cpu_count()} cores")


if __name__ == "__main__":
    main()
