"""`ottla migrate` keeps what the source has. tests/systems/test_migration.py adds Apache Kafka, and kills."""

from __future__ import annotations

import json
import random
import re
import signal
import threading
import time
from pathlib import Path
from typing import Any

import pytest

from ottla import embedded
from ottla._native import decode_batches
from ottla.cli.migrate import progress_line
from ottla.client import EARLIEST, OffsetAndMetadata, ResourceType, TopicPartition
from ottla.client.sync import Consumer, Producer
from ottla.errors import KafkaError
from ottla.migrate import copier, migration
from ottla.testing.broker import BrokerProcess
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.buckets import bucket_settings, listed, numbered, produce
from tests.kit.commands import Ottla
from tests.kit.cuts import Tails
from tests.kit.migration import ORDERS, fill, following, log_end, stored, unread, write
from tests.kit.waiting import wait_until

HOUR_MS = 3_600_000


def setting(broker: EmbeddedBroker, topic: str, name: str) -> str | None:
    return broker.admin.configs.describe(ResourceType.TOPIC, topic, keys=[name])[0].value


@pytest.mark.slow
def test_a_cutover_keeps_offsets_ids_and_groups(old: EmbeddedBroker, new: EmbeddedBroker, run: Any) -> None:
    fill(source := old.bootstrap_servers)
    target, only = new.bootstrap_servers, ("--topics", "orders")
    planned = run(old, new, *only, "--dry-run").json
    assert (planned["topics"], planned["groups"], planned["bytes"] > 500) == (["orders"], ["billing"], True)
    assert "orders" not in [view.name for view in new.admin.topics.list_topics()]
    assert "no copy" in run(old, new, *only, "--verify", status=1).err

    ran = run(old, new, *only)
    assert (ran.json["records"], ran.json["read_only"]) == (57, ["orders"])
    assert "read-only in the target until you run the command with --promote: orders" in ran.err
    with pytest.raises(KafkaError), Producer(target) as producer:
        producer.send_and_wait("orders", b"too early")

    write(source, range(60, 90))
    assert run(old, new, *only, "--verify").json["uncopied"].keys() == {"orders-0", "orders-1"}
    old.admin.groups.set_offsets("billing", {ORDERS: OffsetAndMetadata(10, 0, "rewound")})
    old.records("orders")  # waits for the markers
    done = run(old, new, *only, "--promote", "--verify").json
    assert (done["records"], done["verified"], done["promoted"]) == (30, 87, ["orders"])
    assert stored(target, "orders") == stored(source, "orders")
    assert new.admin.topics.describe("orders")[0].topic_id == old.admin.topics.describe("orders")[0].topic_id
    assert new.admin.offsets.committed("billing") == {ORDERS: OffsetAndMetadata(10, -1, "rewound")}
    assert unread(old.bootstrap_servers) != unread(source, "billing") == unread(target, "billing")
    assert new.admin.offsets.list_offsets({ORDERS: EARLIEST})[ORDERS].offset == 5

    with Producer(target) as producer:
        assert producer.send_and_wait("orders", b"new", partition=1).offset == log_end(old.admin, ORDERS)
    new.admin.groups.set_offsets("billing", {ORDERS: 30})
    assert run(old, new, *only, "--promote").json["records"] == 0
    assert new.admin.offsets.committed("billing")[ORDERS].offset == 30
    write(source, range(3))
    assert run(old, new, *only, "--verify").json["verified"] == 87
    assert "orders-1 is promoted, and lacks the offsets" in run(old, new, *only, status=1).err


def test_batches_are_copied_as_they_are(run: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The target's defaults would reject or delete each of these records."""
    strict = {"log.retention.ms": "1", "log.retention.bytes": "1", "log.cleanup.policy": "compact,delete"}
    strict |= {"message.max.bytes": "1000", "compression.type": "gzip", "log.retention.check.interval.ms": "20"}
    monkeypatch.setattr(copier, "FETCH_BYTES_MAX", 3000)
    with embedded(tmp_path / "old") as old, embedded(tmp_path / "new", settings=strict) as new:
        old.create_topic("mixed", configs={"message.timestamp.after.max.ms": str(2**62)})
        old.create_topic("stamped", configs={"message.timestamp.type": "LogAppendTime"})
        codecs: Any = ["none", "gzip", "snappy", "lz4", "zstd"]
        for codec, timestamp_ms in zip(
            codecs, (time.time_ns() // 10**6 - 24 * HOUR_MS, 2**42, *[None] * 3), strict=True
        ):
            with Producer(old.bootstrap_servers, compression_type=codec) as producer:
                for topic in ("mixed", "stamped"):
                    producer.send_and_wait(topic, random.randbytes(2000) * 2, timestamp_ms=timestamp_ms)
        run(old, new, "--promote", "--verify")
        for topic in ("mixed", "stamped"):
            assert stored(new.bootstrap_servers, topic) == stored(old.bootstrap_servers, topic)
            for name in ("retention.ms", "retention.bytes", "cleanup.policy", "max.message.bytes"):
                assert setting(new, topic, name) == setting(old, topic, name)
        assert setting(new, "stamped", "message.timestamp.type") == "LogAppendTime"
        one, other = (next(tmp_path.glob(f"{side}/**/mixed-0/*.log")).read_bytes() for side in ("old", "new"))
        assert [(b.compression, b.size_bytes) for b in decode_batches(other)] == [
            (b.compression, b.size_bytes) for b in decode_batches(one)
        ]

        old.create_topic("excluded")
        said = run(old, new, "--topics", "excluded", "--exclude-configs", "retention.ms", status=1).err
        assert "topic excluded: it has retention.ms=1 in the target" in said


def test_the_log_start_follows_the_source(old: EmbeddedBroker, new: EmbeddedBroker, run: Any) -> None:
    at = TopicPartition(old.create_topic("purged"), 0)
    with Producer(old.bootstrap_servers, linger_ms=60_000) as producer:
        for value in numbered(1000):
            producer.send("purged", value)
    for start in (300, 301, 1000):
        old.admin.topics.delete_records({at: start})
        run(old, new, "--topics", "purged")
        assert listed(new.admin, "purged", EARLIEST) == start
        assert stored(new.bootstrap_servers, "purged") == stored(old.bootstrap_servers, "purged")
    new.admin.topics.delete("purged")
    run(old, new, "--topics", "purged")
    assert (listed(new.admin, "purged", EARLIEST), log_end(new.admin, at)) == (1000, 1000)


def test_an_empty_topic_is_replaced_and_keeps_longer_retention(
    old: EmbeddedBroker, new: EmbeddedBroker, run: Any
) -> None:
    for topic, retention_ms in (("kept-short", HOUR_MS), ("kept-long", -1)):
        old.create_topic(topic, partitions=2)
        new.create_topic(topic, configs={"retention.ms": str(retention_ms)})
    assert run(old, new, "--topics", "kept-.*", "--dry-run").json["errors"] == []
    run(old, new, "--topics", "kept-.*")
    run(old, new, "--topics", "kept-.*", "--verify")
    assert setting(new, "kept-short", "retention.ms") == setting(old, "kept-short", "retention.ms")
    assert setting(new, "kept-long", "retention.ms") == "-1"


def test_a_setting_that_the_source_has_removed_is_reset_or_named(
    old: EmbeddedBroker, new: EmbeddedBroker, run: Any
) -> None:
    configs = {"max.message.bytes": "1000", "retention.ms": "-1", "compression.type": "gzip"}
    old.create_topic("unset", configs=configs)
    assert "keeps" not in run(old, new, "--topics", "unset").err
    old.admin.configs.alter(ResourceType.TOPIC, "unset", dict.fromkeys(configs))
    ran = run(old, new, "--topics", "unset", "--promote")
    assert setting(new, "unset", "max.message.bytes") == setting(old, "unset", "max.message.bytes")
    assert "unset keeps retention.ms=-1 in the target, and has 604800000 in the source" in ran.err
    assert "unset keeps compression.type=gzip in the target" in ran.err


def test_a_setting_that_the_target_rejects_is_listed(new: EmbeddedBroker, run: Any, tmp_path: Path) -> None:
    with embedded(settings=bucket_settings(tmp_path)) as old:
        for topic, name in (("tiered", "remote.storage.enable"), ("diskless", "diskless.enable")):
            old.create_topic(topic, configs={name: "true"})
            produce(old.bootstrap_servers, topic, numbered(5))
        done = run(old, new).json
        assert done["records"] == 10
        assert {"diskless.enable=true", "remote.storage.enable=true"} <= set(
            re.findall(r"\S+=true", " ".join(done["not_copied"]))
        )


def test_a_group_with_members_in_the_target_keeps_its_offsets(
    old: EmbeddedBroker, new: EmbeddedBroker, run: Any
) -> None:
    at = TopicPartition(old.create_topic("shared"), 0)
    produce(old.bootstrap_servers, "shared", numbered(5))
    run(old, new, "--topics", "shared")
    for group, offset in (("busy", 2), ("connect-sink", 3), ("ahead", 99)):
        old.admin.groups.set_offsets(group, {at: offset})
    with Consumer(new.bootstrap_servers, group_id="busy", auto_offset_reset="earliest") as consumer:
        consumer.subscribe(["shared"])
        wait_until(lambda: consumer.poll(50))
        done = run(old, new, "--topics", "shared").json
    assert (done["groups"], done["active_groups"]) == (["ahead", "connect-sink"], ["busy"])
    assert new.admin.offsets.committed("ahead")[at].offset == 5


def test_a_growing_source_is_promoted_only_by_force(
    old: EmbeddedBroker, new: EmbeddedBroker, run: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    old.create_topic("growing")
    check = migration.Migration._check_tombstones

    async def write_and_check(self: Any) -> None:
        (thread := threading.Thread(target=produce, args=(old.bootstrap_servers, "growing", [b"late"]))).start()
        thread.join()
        await check(self)

    monkeypatch.setattr(migration.Migration, "_check_tombstones", write_and_check)
    ran = run(old, new, "--topics", "growing", "--promote", status=1)
    assert ("growing-0: the source still grows" in ran.err, ran.json["promoted"]) == (True, [])
    ran = run(old, new, "--topics", "growing", "--promote", "--force", status=1)
    assert ("growing-0 lacks the offsets 1 to 1" in ran.err, ran.json["promoted"]) == (True, ["growing"])


def test_a_partition_that_is_added_at_the_last_moment_prevents_the_promotion(
    old: EmbeddedBroker, new: EmbeddedBroker, run: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def add_partition(_: Any) -> None:
        old.admin.topics.set_partition_count("widened", 2)
        wait_until(lambda: log_end(old.admin, TopicPartition("widened", 1)) == 0)

    monkeypatch.setattr(migration.Migration, "_check_tombstones", add_partition)
    assert run(old, new, "--topics", old.create_topic("widened"), "--promote", status=1).json["promoted"] == []


def test_a_forced_promotion_needs_no_source(new: EmbeddedBroker, run: Any, ottla: Ottla) -> None:
    with embedded() as old:
        for topic in ("orphan-1", "orphan-2"):
            produce(old.bootstrap_servers, old.create_topic(topic), numbered(7))
        with Producer(old.bootstrap_servers, transactional_id="open") as producer, producer.transaction():
            producer.send_and_wait("orphan-2", b"undecided")
            assert "'open' of producer" in run(old, new, "--dry-run").err
            said = run(old, new, "--topics", "orphan-2", "--promote", "--force", status=1).err
            assert "orphan-2-0 lacks the offsets 7 to 7" in said
        run(old, new, "--topics", "orphan-1")
    ran = ottla("migrate", "--to", new.bootstrap_servers, "--topics", "orphan-.", "--promote", "--force")
    assert (ran.status, "may be missing in orphan-1-0 from offset 7" in ran.err) == (0, True)
    assert "orphan-2" not in ran.err  # it was promoted earlier
    again = ottla("migrate", "--to", new.bootstrap_servers, "--topics", "orphan-1", "--promote", "--force")
    assert (again.status, "may be missing in orphan-1-0 from offset 7" in again.err) == (0, True)
    assert "Exactly-once processing does not survive" in ran.err
    produce(new.bootstrap_servers, "orphan-1", [b"new"])


@pytest.mark.slow
def test_a_standby_follows_new_topics_and_partitions(run: Any, tmp_path: Path) -> None:
    with embedded() as old, embedded() as new:
        servers, log = (old.bootstrap_servers, new.bootstrap_servers), tmp_path / "log"
        with following(*servers, log) as process:
            for topic, count in (("first", 1), ("first", 2), ("second", 1)):
                if count == 1:
                    old.create_topic(topic)
                else:
                    old.admin.topics.set_partition_count(topic, count)
                with Producer(old.bootstrap_servers) as producer:
                    producer.send_and_wait(topic, b"v", partition=count - 1)
                old.admin.groups.set_offsets("reader", {(at := TopicPartition(topic, count - 1)): 1})
                wait_until(lambda: at in new.admin.offsets.committed("reader"), log.read_text)
            process.send_signal(signal.SIGINT)
            assert process.wait(60) == 0, log.read_text()
        with following(*servers, log) as process:
            produce(old.bootstrap_servers, "second", [b"last"])
            wait_until(lambda: log_end(new.admin, at) == 2, log.read_text)
            assert run(old, new, "--promote", "--verify").json["verified"] == 4
            assert process.wait(60) == 0, log.read_text()


def test_the_progress_bar() -> None:
    assert (
        progress_line(1 << 30, 3 << 30, 50 << 20) == "[#####...............] 1.0 GiB of 4.0 GiB, 50.0 MiB/s, 61 s left"
    )
    assert progress_line(0, 0, 0).endswith("up to date")


@pytest.mark.parametrize(
    "options", [["--force"], ["--follow", "--promote"], ["--dry-run", "--verify"], ["--topics", "("]], ids=json.dumps
)
def test_wrong_options_are_rejected(ottla: Ottla, options: list[str]) -> None:
    assert ottla("migrate", "--from", "localhost:1", *options).status == 2


@pytest.mark.slow
def test_verify_fails_if_a_promoted_topic_has_lost_copied_records(
    old: EmbeddedBroker, run: Any, tmp_path: Path
) -> None:
    old.create_topic("events")
    produce(old.bootstrap_servers, "events", [b"one", b"two"])
    with BrokerProcess(tmp_path / "target", settings={"ottla.unsafe.skip.syncs": "true"}) as target:
        tails = Tails(target, "events-0")
        run(old, target, "--topics", "events", "--promote")
        tails.lose()
        target.start()
        error = run(old, target, "--topics", "events", "--verify", status=1).err
    assert "it was copied up to offset 2, but has lost the records from 0 on" in error
