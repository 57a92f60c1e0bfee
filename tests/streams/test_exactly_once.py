"""Instances and the broker are killed while an application counts words and joins two streams: each result comes once.

OTTLA_TEST_SERVERS=host:port runs it on another broker, which is then left alone.
"""

from __future__ import annotations

import os
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from bench.servers import ApacheKafka
from ottla.client import NewTopic, TopicPartition
from ottla.client._admin.offsets import LATEST
from ottla.client.sync import Admin, Consumer, Producer
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import LocalCluster
from tests.kit.streams_instance import STREAMS_GROUPS, TIMEOUT_S, TOPICS, Instance
from tests.kit.waiting import wait_until

WORDS = ("one", "two", "three", "five", "eight", "a", "b", "c", "d")
PARTITIONS = 2
JARS = Path(__file__).parents[2] / ".tools/java/lib"


class Work:
    """The input that was written, and the expected results."""

    def __init__(self, servers: str) -> None:
        self.servers = servers
        self.chance = random.Random(os.environ.get("OTTLA_SEED"))
        self.words: Counter[str] = Counter()
        self.orders = 0

    def write(self, lines: int) -> None:
        with Producer(self.servers) as producer:
            for _ in range(lines):
                self._write_one(producer)

    def write_until(self, stop: threading.Event) -> None:
        with Producer(self.servers, linger_ms=50, delivery_timeout_ms=600_000) as producer:
            while not stop.wait(0.02):
                self._write_one(producer)

    def _write_one(self, producer: Producer) -> None:
        words = [self.chance.choice(WORDS) for _ in range(4)]
        self.words.update(words)
        producer.send("lines", " ".join(words).encode(), partition=self.orders % PARTITIONS)
        key = str(self.orders).encode()
        for topic in self.chance.sample(("orders", "payments"), 2):
            producer.send(topic, topic[0].encode() + key, key=key)
        self.orders += 1

    def results(self) -> tuple[dict[str, list[int]], list[str]]:
        """Counts by word, and joined orders, as readers of committed records see them."""
        counts: dict[str, list[int]] = {word: [] for word in WORDS}
        paid: list[str] = []
        until_s = time.monotonic() + TIMEOUT_S
        with Consumer(self.servers, isolation_level="read_committed", auto_offset_reset="earliest") as consumer:
            consumer.assign([TopicPartition(t, p) for t in ("counts", "paid") for p in range(PARTITIONS)])
            quiet = 0
            while quiet < 2 and time.monotonic() < until_s:
                records = consumer.poll(500, max_records=10_000)
                for record in records:
                    assert record.key is not None
                    assert record.value is not None
                    if record.topic == "counts":
                        counts[record.key.decode()].append(int(record.value))
                    else:
                        paid.append(record.value.decode())
                complete = len(paid) >= self.orders and all(len(counts[w]) >= n for w, n in self.words.items())
                quiet = quiet + 1 if complete and not records else 0
        return counts, paid

    def check(self) -> None:
        counts, paid = self.results()
        assert {word: len(found) for word, found in counts.items()} == dict(self.words)
        assert counts == {word: list(range(1, self.words[word] + 1)) for word in WORDS}
        assert sorted(paid) == sorted(f"o{number}+p{number}" for number in range(self.orders))


@pytest.fixture
def broker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[BrokerProcess | None]:
    monkeypatch.setattr("ottla.testing.broker.START_TIMEOUT_S", TIMEOUT_S)
    if os.environ.get("OTTLA_TEST_SERVERS"):
        yield None
        return
    with BrokerProcess(tmp_path / "broker") as process:
        yield process


@pytest.fixture
def work(broker: BrokerProcess | None) -> Work:
    servers = broker.bootstrap_servers if broker is not None else os.environ["OTTLA_TEST_SERVERS"]
    with Admin(servers) as admin:
        admin.topics.create([NewTopic(name=name, partitions=PARTITIONS) for name in TOPICS])
    return Work(servers)


@pytest.mark.slow
def test_results_are_exactly_once_despite_kills(broker: BrokerProcess | None, work: Work, tmp_path: Path) -> None:
    instances = [Instance(work.servers, tmp_path) for _ in range(2)]
    try:
        instances[0].wait_for("RUNNING")
        for kill in ("instance", "broker", "instance"):
            work.write(300)
            time.sleep(work.chance.uniform(0, 0.5))
            if kill == "broker" and broker is not None:
                broker.kill()
                broker.start()
            else:
                instances.pop(0).kill()
                instances.append(Instance(work.servers, tmp_path))
        work.write(300)
        work.check()
        for instance in instances:
            instance.wait_for("REBALANCING")  # from this state on, the instance handles SIGTERM
        assert [instance.terminate() for instance in instances] == [0, 0]
    finally:
        for instance in instances:
            instance.kill()


@pytest.mark.soak
@pytest.mark.parametrize("protocol", ["classic", "streams"])
@pytest.mark.parametrize("system", ["ottla", "ottla-cluster", "kafka"])
def test_results_are_exactly_once_despite_a_fault_storm(tmp_path: Path, system: str, protocol: str) -> None:
    """Input never stops. Each fault hits an application that has caught up since the last one."""
    with ExitStack() as stack:
        if system == "kafka":
            lines = "".join(f"{key}={value}\n" for key, value in STREAMS_GROUPS.items())
            lines += "offsets.topic.num.partitions=2\ntransaction.state.log.num.partitions=2\n"
            brokers = [stack.enter_context(ApacheKafka(tmp_path / "kafka", JARS, settings=lines))]
            servers = brokers[0].bootstrap
        else:
            size = 3 if system == "ottla-cluster" else 1
            cluster = stack.enter_context(LocalCluster(tmp_path, brokers=size, settings=STREAMS_GROUPS))
            brokers, servers = list(cluster.nodes.values()), cluster.bootstrap_servers
        admin = stack.enter_context(Admin(servers, request_timeout_ms=TIMEOUT_S * 1000))
        admin.topics.create([NewTopic(name=t, partitions=PARTITIONS, replication_factor=len(brokers)) for t in TOPICS])
        work, stop = Work(servers), threading.Event()
        writing = stack.enter_context(ThreadPoolExecutor()).submit(work.write_until, stop)
        stack.callback(stop.set)

        def start(state: str) -> Instance:
            settings = (f"group.protocol={protocol}", f"replication.factor={len(brokers)}", "num.standby.replicas=1")
            instance = Instance(servers, tmp_path, *settings, f"state.dir={tmp_path / state}")
            stack.callback(instance.kill)
            return instance

        def catch_up() -> None:
            inputs = [TopicPartition(topic, p) for topic in ("lines", "orders") for p in range(PARTITIONS)]
            ends = admin.offsets.list_offsets(dict.fromkeys(inputs, LATEST))

            def has_caught_up() -> bool:
                assert all(each.process.poll() is None for each in instances), said()
                committed = admin.offsets.committed("mortal", None, require_stable=False)
                return all(p in committed and committed[p].offset > end.offset for p, end in ends.items())

            wait_until(has_caught_up, said, timeout_s=TIMEOUT_S, pause_s=0.2)

        def said() -> list[str]:
            return [each.output.read_text()[-1500:] for each in instances]

        def are_in_sync() -> bool:
            topics = admin.topics.list_topics(internal=True)
            return all(len(p.isr) == len(p.replicas) for topic in topics for p in topic.partitions.values())

        instances = [start("state"), start("state")]
        faults = ["instance", "instance and disk", "freeze", *range(max(2, len(brokers)))]
        for fault in work.chance.sample(faults, len(faults)):
            for instance in instances:
                instance.wait_for("RUNNING")
            catch_up()
            time.sleep(work.chance.uniform(0, 0.5))
            if isinstance(fault, int):
                wait_until(are_in_sync, timeout_s=TIMEOUT_S, pause_s=0.5)
                brokers[fault % len(brokers)].kill()
                if len(brokers) > 1:
                    catch_up()
                brokers[fault % len(brokers)].start()
            elif fault == "freeze":  # pause past the session timeout, so that the other instance takes over the tasks
                instances[0].process.send_signal(signal.SIGSTOP)
                time.sleep(8)
                instances[0].process.send_signal(signal.SIGCONT)
            else:
                instances.pop(0).kill()
                instances.append(start("state" if fault == "instance" else "new"))
        catch_up()
        stop.set()
        writing.result()
        work.check()
        print(f"{system}, {protocol}: {work.words.total()} counts and {work.orders} joined pairs, each once")
