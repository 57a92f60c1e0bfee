"""A cluster of real processes under load, through random faults. It needs root and iproute2.

`python -m tests.kit.faults.run DIRECTORY --brokers 5 --voters 3 --seconds 120 --seed 1`

The seed chooses the faults; the logs of nodes and clients stay in the directory. With `--upgrade-from`, the `ottla`
program of an earlier release, the nodes start with that and are upgraded one by one before the faults begin.
"""

from __future__ import annotations

import argparse
import signal
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Final

from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

from tests.kit.faults.clients import PARTITIONS, TOPICS, records_of, settings
from tests.kit.faults.history import History, anomalies
from tests.kit.faults.hosts import OTTLA, Host, address, cut, isolated, start_hosts
from tests.kit.waiting import wait_until

FAULTS: Final = (
    "kill",
    "kill-two",
    "kill-all",
    "restart",
    "freeze",
    "unplug",
    "isolate",
    "mute",
    "one-link",
    "full-disk",
)
JARS: Final = Path(__file__).parents[3] / ".tools/java/lib/*"


def inflict(fault: str, hosts: list[Host], seconds: float) -> None:
    """Inject a fault into the first host, then heal it."""
    victim, *others = hosts
    with ExitStack() as healing:
        match fault:
            case "kill" | "kill-two" | "kill-all":
                for host in hosts[: {"kill": 1, "kill-two": 2}.get(fault)]:
                    host.process.kill()
                    host.process.wait()
                    healing.callback(host.start)
            case "restart":
                victim.process.terminate()
                victim.process.wait(timeout=90)
                healing.callback(victim.start)
            case "freeze":
                victim.process.send_signal(signal.SIGSTOP)
                healing.callback(victim.process.send_signal, signal.SIGCONT)
            case "unplug":
                healing.enter_context(victim.unplugged())
            case "isolate":
                healing.enter_context(cut([victim], others))
                healing.enter_context(cut(others, [victim]))
            case "mute":
                healing.enter_context(cut([victim], others))
            case "one-link":
                healing.enter_context(cut([victim], others[:1]))
            case "full-disk":
                healing.enter_context(victim.full_disk())
        time.sleep(seconds)


def start_loads(servers: str, directory: Path, *, with_java: bool = True) -> dict[str, subprocess.Popen[bytes]]:
    commands = {
        name: [sys.executable, "-m", "tests.kit.faults.clients", servers, name]
        for name in ("idempotent", "transactional", "copier", "reader", "sharer")
    }
    source = str(Path(__file__).with_name("Writer.java"))
    if with_java:
        commands["java"] = ["java", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", str(JARS), source, servers]
    loads = {}
    for name, command in commands.items():
        with (directory / f"{name}.history").open("wb") as out, (directory / f"{name}.log").open("wb") as err:
            loads[name] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=out, stderr=err)
    return loads


def history_of(directory: Path) -> History:
    return History.parse(line for path in directory.glob("*.history") for line in path.read_text().split("\n")[:-1])


def out_of_sync(admin: AdminClient) -> list[str]:
    topics = admin.list_topics(timeout=60).topics.values()
    return [f"{t.topic}-{p.id}: {p.isrs}" for t in topics for p in t.partitions.values() if len(p.isrs) < 3]


def differing_replicas(hosts: list[Host]) -> list[str]:
    copies = defaultdict(set)
    for host in hosts:
        for topic in (*TOPICS, "__consumer_offsets", "__transaction_state"):
            for replica in host.disk.glob(f"data/{topic}-*"):
                copies[replica.name].add(b"".join(map(Path.read_bytes, sorted(replica.glob("*.log")))))
    assert copies
    return [name for name, contents in copies.items() if len(contents) > 1]


def main(
    directory: Path,
    *,
    brokers: int,
    voters: int,
    seconds: float,
    seed: int,
    faults: list[str],
    upgrade_from: Path | None,
) -> None:
    directory.mkdir(exist_ok=True)
    hosts = start_hosts(directory, brokers=brokers, voters=voters, program=upgrade_from or OTTLA)
    wait_until(lambda: all("listening on" in host.log.read_text() for host in hosts))
    servers = ",".join(f"{address(host.node_id)}:9092" for host in hosts)
    admin = AdminClient(settings(servers, socket_timeout_ms=60_000))
    earliest = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
    for future in (
        *admin.create_topics([NewTopic(topic, PARTITIONS, 3) for topic in TOPICS]).values(),
        *admin.incremental_alter_configs([ConfigResource("group", "sharer", incremental_configs=[earliest])]).values(),
    ):
        future.result()
    loads = start_loads(servers, directory)

    def wait_for_all_writers() -> None:
        before = history_of(directory).committed

        def writers() -> set[str]:
            return {group.split("/")[0] for group in history_of(directory).committed - before}

        wait_until(lambda: len(writers()) == 3, writers, timeout_s=180, pause_s=1)

    def wait_in_sync() -> None:
        wait_until(lambda: not out_of_sync(admin), lambda: out_of_sync(admin), timeout_s=120, pause_s=1)
        wait_for_all_writers()

    wait_for_all_writers()
    for host in hosts if upgrade_from else ():
        print(time.strftime("%X"), "upgrade", host.node_id, flush=True)
        host.program = OTTLA
        inflict("restart", [host], 0)
        wait_in_sync()
    random, deadline_s = Random(seed), time.monotonic() + seconds
    while time.monotonic() < deadline_s:
        fault, order, lasts_s = random.choice(faults), random.sample(hosts, brokers), random.choice((0.5, 3, 9, 20))
        print(time.strftime("%X"), fault, [host.node_id for host in order], f"{lasts_s:.1f} s", flush=True)
        inflict(fault, order, lasts_s)
        time.sleep(random.uniform(0, 12))
        assert not (ended := [h.node_id for h in hosts if h.process.poll() is not None]), f"nodes {ended} ended"

    wait_in_sync()
    for name in ("idempotent", "transactional", "java"):
        loads[name].communicate(b"stop\n", timeout=120)
        assert loads[name].returncode == 0, name

    def found() -> dict[str, tuple[int, list[str]]]:
        kinds = anomalies(history_of(directory), dict(records_of(servers, to_end=True)))
        return {kind: (len(values), values[:5]) for kind, values in kinds.items()}

    wait_until(lambda: not found(), found, timeout_s=90, pause_s=3)  # the readers catch up
    wait_until(lambda: not differing_replicas(hosts), lambda: differing_replicas(hosts), pause_s=1)
    history = history_of(directory)
    print(f"{len(history.committed)} committed, {len(history.aborted)} aborted, {len(history.read)} read: no anomaly")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    for option, default in {"--brokers": 3, "--voters": 3, "--seconds": 60, "--seed": 0}.items():
        parser.add_argument(option, type=int, default=default)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    parser.add_argument("--upgrade-from", type=Path, metavar="PROGRAM")
    arguments = parser.parse_args()
    isolated()
    main(**vars(arguments))
