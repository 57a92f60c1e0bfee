"""`ottla migrate` between two brokers. tests/systems/test_apache_kafka.py adds a real Kafka, and kills."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, suppress
from typing import Any, cast

import pytest
import trio

import ottla
from ottla.client import LATEST, NewTopic, ResourceType, TopicPartition
from ottla.client.sync import Admin, Producer
from ottla.connect.api import RetriableError
from ottla.connect.connectors.mirror.clusters import Clusters
from ottla.connect.connectors.mirror.config import MirrorConfig
from ottla.connect.connectors.mirror.connectors import MirrorSourceConfig, MirrorSourceTask
from ottla.connect.connectors.mirror.limits import AFTER, UNLIMITED
from ottla.connect.connectors.mirror.migration import Migration
from ottla.errors import ErrorCode, KafkaError
from tests.kit.migration import fill, migrate, unread, write
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until


@pytest.mark.slow
def test_records_settings_and_groups_move_and_a_second_run_resumes() -> None:
    with ottla.embedded() as one, ottla.embedded() as two, Admin(two.bootstrap_servers) as admin:
        fill(old := one.bootstrap_servers)
        new = two.bootstrap_servers
        assert migrate(old, new, "--dry-run")["topics"] == ["orders"]
        assert admin.topics.list_topics() == []
        assert migrate(old, new) == {"records": 57, "topics": ["orders"], "groups": ["billing"], "active_groups": []}
        write(old, range(60, 90))
        assert migrate(old, new)["records"] == 30
        wait_until(lambda: len(unread(new)) >= 87, "the last commit's markers are not written")
        assert unread(new) == unread(old) != unread(old, "billing") == unread(new, "billing")
        assert admin.configs.describe(ResourceType.TOPIC, "orders", keys=["retention.ms"])[0].value == "-1"
        assert "already has records in orders" in migrate(new, old)
        assert "the same cluster" in migrate(old, old)
        admin.topics.delete("orders")
        wait_until(lambda: "orders" not in [view.name for view in admin.topics.list_topics()], "it is still there")
        assert migrate(old, new)["records"] == 87


@pytest.fixture(scope="module")
def pair() -> Iterator[tuple[str, str]]:
    with ottla.embedded() as one, ottla.embedded() as two:
        yield one.bootstrap_servers, two.bootstrap_servers


def recreate(servers: str, topic: str, count: int, *, partitions: int = 2) -> None:
    """Create a topic with `count` records in partition 0, in place of any earlier one."""
    with Admin(servers) as admin:
        if topic in [view.name for view in admin.topics.list_topics()]:
            admin.topics.delete(topic)
        admin.topics.create([NewTopic(name=topic, partitions=partitions)])
    with Producer(servers) as producer:
        for number in range(count):
            producer.send(topic, b"%d of %d" % (number, count), partition=0)


def test_a_recreated_topic_is_not_resumed(pair: tuple[str, str]) -> None:
    old, new = pair
    recreate(old, "again", 10)
    assert migrate(old, new, "--topics", "again")["records"] == 10
    recreate(old, "again", 25)
    assert "again was re-created in the source" in migrate(old, new, "--topics", "again")
    recreate(new, "again", 0, partitions=3)
    assert "2 partitions in the source and 3 in the target" in migrate(old, new, "--topics", "again")
    recreate(new, "again", 0)
    assert migrate(old, new, "--topics", "again")["records"] == 25
    recreate(new, "again", 40)
    assert "already has records in again" in migrate(old, new, "--topics", "again")


def test_records_that_the_source_deleted_before_their_copy_fail_one_run(pair: tuple[str, str]) -> None:
    old, new = pair
    recreate(old, "expired", 10)
    with Admin(old) as admin, Producer(old, transactional_id="expiring") as producer:

        def write(partition: int) -> None:
            with producer.transaction():
                producer.send("expired", b"v", partition=partition)
            at = TopicPartition("expired", partition)
            wait_until(
                lambda: (
                    len({admin.offsets.list_offsets({at: LATEST}, read_committed=c)[at].offset for c in (True, False)})
                    == 1
                )
            )

        write(0)
        assert migrate(old, new, "--topics", "expired")["records"] == 11
        admin.topics.delete_records({TopicPartition("expired", 0): 12})  # copied records, and a marker after them
        assert migrate(old, new, "--topics", "expired")["records"] == 0
        for partition in (0, 0, 1):
            write(partition)
        admin.topics.delete_records({TopicPartition("expired", 0): 14, TopicPartition("expired", 1): 1})
    said = migrate(old, new, "--topics", "expired")
    assert "offsets 12 to 13 of expired-0" in said
    assert "offsets 0 to 0 of expired-1" in said
    assert migrate(old, new, "--topics", "expired")["records"] == 0  # the failed run copied the rest
    wait_until(lambda: len(unread(new, topic="expired")) == 12)


def test_a_copy_that_retention_overtakes_continues_and_fails_at_the_end(pair: tuple[str, str]) -> None:
    old, new = pair
    recreate(old, "overtaken", 3)
    command = [*OTTLA, "migrate", "--from", old, "--to", new, "--topics", "overtaken", "--follow"]
    with Admin(old) as admin, Admin(new) as target, Producer(old) as producer, ExitStack() as stack:
        process = stack.enter_context(subprocess.Popen(command, stderr=subprocess.PIPE, text=True))
        stack.callback(process.kill)
        wait_until(lambda: "overtaken" in [view.name for view in target.topics.list_topics()])
        wait_until(lambda: len(unread(new, topic="overtaken")) == 3)
        process.send_signal(signal.SIGSTOP)
        for number in range(20):  # a fetch that was waiting returns only the first of these
            producer.send_and_wait("overtaken", b"%d" % number, partition=0)
        admin.topics.delete_records({TopicPartition("overtaken", 0): 22})
        process.send_signal(signal.SIGCONT)
        wait_until(lambda: unread(new, topic="overtaken")[-1][2] == b"19")
        process.terminate()
        assert "to 21 of overtaken-0" in process.communicate(timeout=60)[1]
        assert process.returncode == 1


def test_a_source_whose_log_has_diverged_fails_the_copy(pair: tuple[str, str]) -> None:
    """After an unclean election, the consumer raises the same error code as after retention."""
    old, new = pair
    recreate(old, "diverged", 3)
    errors = [KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, "the log was truncated")]

    class Diverging(Clusters):
        async def poll(self, records_max: int) -> list[Any]:
            if errors:
                raise errors.pop()
            return await super().poll(records_max)

    async def copy() -> None:
        policy = "IdentityReplicationPolicy"
        clusters = Diverging(
            MirrorConfig(source_cluster_bootstrap_servers=old, topics=("diverged",), replication_policy_class=policy)
        )
        migration, target = Migration(clusters, lambda *_: None, print), {"bootstrap.servers": new}
        async with AsyncExitStack() as stack:
            await clusters.open_source(stack)
            await clusters.open_target(stack, target)
            await migration.open(stack, target)
            with pytest.raises(KafkaError, match="truncated"):
                await migration.round(follow=False)

    trio.run(copy)


def test_records_that_the_targets_settings_reject_are_copied(pair: tuple[str, str]) -> None:
    old, new = pair
    with Admin(old) as source, Admin(new) as target, Producer(old) as producer:
        source.topics.create([NewTopic(name="odd", partitions=2, configs={AFTER: UNLIMITED})])
        producer.send_and_wait("odd", b"no key", partition=0)
        producer.send_and_wait("odd", b"future", key=b"k", partition=1, timestamp_ms=2**42)
        source.configs.alter(ResourceType.TOPIC, "odd", {"cleanup.policy": "compact"})
        assert migrate(old, new, "--topics", "odd")["records"] == 2
        assert unread(new, topic="odd") == unread(old, topic="odd")
        entries = target.configs.describe(ResourceType.TOPIC, "odd")
        assert {e.name: e.value for e in entries if "TOPIC" in e.source.name} == {"cleanup.policy": "compact"}


def test_an_open_transaction_is_named(pair: tuple[str, str]) -> None:
    old, new = pair
    recreate(old, "open", 3)
    command = [*OTTLA, "migrate", "--from", old, "--to", new, "--topics", "open"]
    with Producer(old, transactional_id="slow-shop") as producer, ExitStack() as stack:
        with producer.transaction():
            producer.send_and_wait("open", b"late", partition=0)
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE))
            assert process.stderr is not None
            line = next(line for line in process.stderr if b"open transaction" in line)
        assert b"'slow-shop'" in line
        assert b"offset 3 of open-0" in line
        assert b"Records copied: 4." in process.communicate(timeout=60)[0]


class Context:
    """The part of a source task's context that MirrorSource uses."""

    task, client_settings = 0, None

    def __init__(self, resources: AsyncExitStack, offsets: dict[int, Any]) -> None:
        self.resources, self._offsets = resources, offsets

    def offset(self, partition: Any) -> Any:
        return self._offsets.get(partition["partition"], {})


@pytest.mark.parametrize("count", [4, 25])
def test_mirror_source_copies_a_recreated_topic_from_its_beginning(pair: tuple[str, str], count: int) -> None:
    old, offsets = pair[0], dict[int, Any]()

    async def copy(*counts: int) -> None:
        async with AsyncExitStack() as resources:
            config = MirrorSourceConfig(source_cluster_bootstrap_servers=old, topics=("mirrored",))
            task = MirrorSourceTask(config, cast(Any, Context(resources, offsets)))
            for wanted in counts:
                await trio.to_thread.run_sync(recreate, old, "mirrored", wanted)
                if wanted == counts[0]:
                    await task.start()
                values: list[Any] = []
                with trio.fail_after(120):
                    while len(values) < wanted:
                        with suppress(RetriableError):
                            for record in await task.poll():
                                values.append(record.value)
                                offsets[0] = record.source_offset
                assert values == [b"%d of %d" % (number, wanted) for number in range(wanted)]

    trio.run(copy, 10, count)  # the topic is recreated while the task runs
    trio.run(copy, 30)  # the topic is recreated while the task is stopped
