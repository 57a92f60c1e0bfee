"""An exactly-once pipeline of real clients and real brokers, through faults that a seed chooses.

A producer numbers records. Workers of one group copy them in transactions, and abort, are cancelled, leave and come
back. In the end both topics must hold each number once, in the order of its key. The seed fixes the faults; the
threads' timing is the machine's.
"""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import anyio
import pytest

import ottla
from ottla.client import Consumer, NewTopic, Producer
from ottla.errors import FencedError, KafkaError
from ottla.testing.cluster import LocalCluster, free_ports
from ottla.testing.embedded import SETTINGS
from ottla.testing.faults import Faults
from ottla.testing.inspector import Inspector
from tests.kit.seeds import soak_seeds
from tests.kit.waiting import wait_until

KEYS = 7
GROUPS: list[dict[str, Any]] = [{}, {"assignors": ["range"]}, {"assignors": ["cooperative-sticky"]}]
OF_COORDINATORS = ["NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE", "COORDINATOR_LOAD_IN_PROGRESS"]
ERRORS = {
    "Produce": ["NOT_LEADER_OR_FOLLOWER", "NOT_ENOUGH_REPLICAS", "REQUEST_TIMED_OUT"],
    "Fetch": ["NOT_LEADER_OR_FOLLOWER", "FENCED_LEADER_EPOCH"],
    "ListOffsets": ["OFFSET_NOT_AVAILABLE"],
    "Metadata": [],
    "AddPartitionsToTxn": ["CONCURRENT_TRANSACTIONS", *OF_COORDINATORS],
    "FindCoordinator": ["COORDINATOR_NOT_AVAILABLE"],
    **dict.fromkeys(["InitProducerId", "AddOffsetsToTxn", "TxnOffsetCommit", "EndTxn", "OffsetFetch"], OF_COORDINATORS),
    **dict.fromkeys(["ConsumerGroupHeartbeat", "Heartbeat", "JoinGroup", "SyncGroup"], OF_COORDINATORS),
}
SHORT_SESSIONS = {"group.consumer.session.timeout.ms": "6000", "group.consumer.min.session.timeout.ms": "6000"}


class Aborted(Exception):
    """The application decides to abort."""


class Pipeline:
    def __init__(self, servers: str, seed: int, *, replicas: int = 1) -> None:
        self._servers, self._seed, self._replicas = servers, seed, replicas
        self._is_calm = False
        self.sent = self.commits = 0

    def run(self, disturb: Callable[[], None]) -> None:
        inspector = Inspector(self._servers)
        try:
            topics = [NewTopic(name=name, partitions=3, replication_factor=self._replicas) for name in ("in", "out")]
            inspector.admin.topics.create(topics)
            anyio.run(self._main, disturb, inspector, backend=("asyncio", "trio")[self._seed % 2])
            for topic in ("in", "out"):
                wait_until(lambda topic=topic: len(inspector.records(topic, read_committed=True)) >= self.sent)
                records = inspector.records(topic, read_committed=True)
                for key in range(KEYS):
                    numbers = [int(record.value) for record in records if record.key == b"%d" % key]
                    assert numbers == list(range(key, self.sent, KEYS)), topic
        finally:
            inspector.close_clients()

    def wait_for_progress(self) -> None:
        before = self.commits
        wait_until(lambda: self.commits > before, "a commit", timeout_s=90, pause_s=0.01)

    async def _main(self, disturb: Callable[[], None], inspector: Inspector) -> None:
        async with anyio.create_task_group() as workers:
            for name in ("one", "two"):
                workers.start_soon(self._work, name)
            async with anyio.create_task_group() as feeding:
                feeding.start_soon(self._feed)
                await anyio.to_thread.run_sync(disturb, abandon_on_cancel=True)
                self._is_calm = True
            await anyio.to_thread.run_sync(lambda: inspector.assert_committed("g", {"in": self.sent}, timeout_s=90))
            workers.cancel_scope.cancel()

    async def _feed(self) -> None:
        async with Producer(self._servers, request_timeout_ms=10_000, linger_ms=5 * (self._seed % 2)) as producer:
            while not self._is_calm:
                # `send` may time out waiting for metadata. The final check still detects a record that was accepted
                # but lost.
                with suppress(KafkaError):
                    await producer.send("in", b"%d" % self.sent, key=b"%d" % (self.sent % KEYS))
                    self.sent += 1
                await anyio.sleep(0.02)

    async def _work(self, name: str) -> None:
        chance = random.Random(f"{self._seed} {name}")
        while True:
            async with (
                Consumer(
                    self._servers,
                    group_id="g",
                    auto_offset_reset="earliest",
                    enable_auto_commit=False,
                    session_timeout_ms=6_000,
                    heartbeat_interval_ms=100,
                    request_timeout_ms=10_000,
                    **GROUPS[self._seed % 3],
                ) as consumer,
                Producer(self._servers, transactional_id=name, request_timeout_ms=10_000) as producer,
            ):
                await consumer.subscribe("in")
                with suppress(KafkaError):
                    await producer.init_transactions()
                    while self._is_calm or chance.random() > 0.03:
                        await self._copy(consumer, producer, chance)

    async def _copy(self, consumer: Consumer, producer: Producer, chance: random.Random) -> None:
        try:
            records = await consumer.poll(200)
        except KafkaError as error:
            raise AssertionError("poll must ride out every fault here") from error
        if not records:
            return
        luck = 1 if self._is_calm else chance.random()
        try:
            with suppress(Aborted), anyio.move_on_after(chance.uniform(0, 0.03) if luck < 0.2 else None):
                async with producer.transaction(consumer):
                    await producer.send_many([(record.key, record.value) for record in records], topic="out")
                    if 0.2 < luck < 0.3:
                        await producer.flush()
                        raise Aborted
                self.commits += 1
        except KafkaError as error:
            if isinstance(error, FencedError):
                raise


def add_fault(faults: Faults, chance: random.Random) -> None:
    api, kind = chance.choice(list(ERRORS)), chance.randrange(4)
    if kind == 0 and ERRORS[api]:
        faults.fail(api, chance.choice(ERRORS[api]))
    elif kind == 1:
        faults.delay(api, seconds=chance.uniform(0, 0.05))
    else:
        faults.drop(api, is_carried_out=kind == 2)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_through_lost_requests_and_restarts(seed: int) -> None:
    lose_requests_and_restart(seed, rounds=12)


@pytest.mark.soak
def test_fresh_seeds(fresh_seed: int) -> None:
    for seed in soak_seeds(fresh_seed, 37):
        print("seed", seed)
        lose_requests_and_restart(seed, rounds=30)


def lose_requests_and_restart(seed: int, *, rounds: int) -> None:
    chance = random.Random(seed)
    with ottla.embedded(faults=True, port=free_ports(1)[0], settings=SHORT_SESSIONS) as broker:
        pipeline = Pipeline(broker.bootstrap_servers, seed)

        def disturb() -> None:
            for _ in range(rounds):
                for _ in range(3):
                    add_fault(broker.faults, chance)
                if chance.random() < 0.08:
                    broker.kill()
                    broker.start()
                pipeline.wait_for_progress()
            broker.faults.clear()

        pipeline.run(disturb)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(3))
def test_through_failovers_of_three_processes(tmp_path: Path, seed: int) -> None:
    """Each node is killed once and frozen once, so every leader and coordinator fails over after both faults."""
    with LocalCluster(tmp_path, settings={**SETTINGS, **SHORT_SESSIONS, "min.insync.replicas": "2"}) as cluster:
        pipeline, inspector = (
            Pipeline(cluster.bootstrap_servers, seed, replicas=3),
            Inspector(cluster.bootstrap_servers),
        )

        def is_in_sync() -> bool:
            topics = inspector.admin.topics.list_topics(internal=True)
            return all(len(one.isr) == 3 for topic in topics for one in topic.partitions.values())

        def disturb() -> None:
            pipeline.wait_for_progress()
            for how in ("kill", "freeze"):
                for node_id, node in cluster.nodes.items():
                    wait_until(is_in_sync, "all replicas in sync", timeout_s=90)
                    node.kill() if how == "kill" else node.send_signal(signal.SIGSTOP)
                    began_s = time.monotonic()
                    for _ in range(4):
                        pipeline.wait_for_progress()
                    print(f"{how} {node_id}: four commits after {time.monotonic() - began_s:.1f} s")
                    node.start() if how == "kill" else node.send_signal(signal.SIGCONT)

        try:
            pipeline.run(disturb)
        finally:
            inspector.close_clients()
