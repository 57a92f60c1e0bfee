"""What stops the copy of a partition, and what `--verify` finds."""

from __future__ import annotations

import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

import pytest

from ottla import embedded
from ottla._native import build_batch
from ottla.client import EARLIEST, OffsetAndMetadata, TopicPartition
from ottla.client.sync import Producer
from ottla.migrate import requests
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.buckets import listed, numbered, produce
from tests.kit.corruption import WITHOUT_SCRUB
from tests.kit.migration import following, log_end, stored
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until

COMPACTED = {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}


def write_each(broker: EmbeddedBroker, topic: str, *pairs: tuple[bytes | None, bytes | None]) -> None:
    with Producer(broker.bootstrap_servers) as producer:
        for key, value in pairs:
            producer.send_and_wait(topic, value, key=key)


@pytest.mark.slow
def test_other_data_and_other_topics_stop_only_their_own_copy(
    old: EmbeddedBroker, new: EmbeddedBroker, run: Any
) -> None:
    for topic in ("a-used", "a-wide", "a-again", "a-gone", "a-fine"):
        produce(old.bootstrap_servers, old.create_topic(topic), numbered(3))
    run(old, new, "--topics", "a-again,a-gone")
    produce(new.bootstrap_servers, new.create_topic("a-used"), [b"other"])
    new.create_topic("a-wide", partitions=2)
    old.admin.topics.delete(["a-again", "a-gone"])
    produce(old.bootstrap_servers, old.create_topic("a-again"), numbered(9))
    for option in ("--dry-run", "--promote"):
        ran = run(old, new, "--topics", "a-.*,absent", option, status=1)
        assert (len(ran.json["errors"]), ran.json["promoted"]) == (5, [])
        for text in (
            "already has records in a-used-0",
            "a-wide: it has 1 partitions in the source and 2 in the target",
            "a-again: it was re-created in the source",
            "a-gone: it was deleted in the source",
            "absent: the source: UNKNOWN_TOPIC_OR_PARTITION",
        ):
            assert text in ran.err
    assert [len(new.records(topic)) for topic in ("a-used", "a-again", "a-gone", "a-fine")] == [1, 3, 3, 3]
    new.admin.topics.delete("a-again")
    assert run(old, new, "--topics", "a-again").json["records"] == 9
    assert "the same cluster" in run(old, old, status=1).err
    assert "no topic that matches" in run(old, new, "--topics", "none.*", status=1).err
    with embedded() as other:
        other.create_topic("a-fine")
        assert "a copy from another cluster" in run(other, new, status=1).err


def test_records_that_the_source_deleted_before_their_copy_fail_one_run(
    old: EmbeddedBroker, new: EmbeddedBroker, run: Any
) -> None:
    old.create_topic("expired", partitions=2)
    first, second = (TopicPartition("expired", index) for index in range(2))
    with Producer(old.bootstrap_servers, transactional_id="expiring") as producer:

        def write(partition: int) -> None:
            with producer.transaction():
                producer.send("expired", b"v", partition=partition)
            old.records("expired")  # waits for the marker

        write(0)
        run(old, new, "--topics", "expired")
        old.admin.topics.delete_records({first: 2})
        run(old, new, "--topics", "expired")
        for partition in (0, 0, 1):
            write(partition)
    old.admin.topics.delete_records({first: 4, second: 1})
    said = run(old, new, "--topics", "expired", status=1).err
    assert ("offsets 2 to 3 of expired-0" in said, "offsets 0 to 0 of expired-1" in said) == (True, True)
    assert run(old, new, "--topics", "expired").json["records"] == 0
    assert [row[:2] for row in stored(new.bootstrap_servers, "expired")] == [(0, 4)]


@pytest.mark.soak
def test_a_standby_reports_what_happens_to_its_source(old: EmbeddedBroker, new: EmbeddedBroker, tmp_path: Path) -> None:
    log, topics = tmp_path / "log", ("b-overtaken", "b-again")
    overtaken, again = (TopicPartition(old.create_topic(topic), 0) for topic in topics)
    for topic in topics:
        produce(old.bootstrap_servers, topic, numbered(3))
    with following(old.bootstrap_servers, new.bootstrap_servers, log, "--topics", "b-.*") as process:
        wait_until(lambda: log_end(new.admin, overtaken) == log_end(new.admin, again) == 3, log.read_text)
        process.send_signal(signal.SIGSTOP)
        write_each(old, "b-overtaken", *[(None, b"v")] * 20)  # a fetch that was waiting returns only the first
        old.admin.topics.delete_records({overtaken: 22})
        old.admin.topics.delete("b-again")
        produce(old.bootstrap_servers, old.create_topic("b-again"), numbered(9))
        process.send_signal(signal.SIGCONT)
        wait_until(lambda: log_end(new.admin, overtaken) == 23 and "re-created" in log.read_text(), log.read_text)
        assert log_end(new.admin, again) == 3
        new.admin.topics.delete("b-again")
        wait_until(lambda: log_end(new.admin, again) == 9, log.read_text)
        process.terminate()
        assert (process.wait(60), "to 21 of b-overtaken-0" in log.read_text()) == (1, True)


def test_a_run_ends_although_another_command_wins_every_append(
    old: EmbeddedBroker, new: EmbeddedBroker, run: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    at, append = TopicPartition(old.create_topic("raced"), 0), requests.append
    run(old, new, "--topics", "raced")
    produce(old.bootstrap_servers, "raced", numbered(3))
    old.admin.groups.set_offsets("racer", {at: 3})

    losses = []

    async def append_twice(cluster: Any, rows: Any, ids: Any) -> Any:
        if (found := await append(cluster, rows, ids)) and rows[at].records:
            losses.append(rows[at].end_offset)
            assert losses == [3], "it chases the other command"
            produce(old.bootstrap_servers, "raced", [b"more"])
            return await append(cluster, rows, ids)
        return found

    monkeypatch.setattr(requests, "append", append_twice)
    run(old, new, "--topics", "raced")
    assert (log_end(new.admin, at), new.admin.offsets.committed("racer")[at].offset) == (3, 3)


@pytest.mark.soak
def test_an_idle_standby_copies_again_what_the_target_has_lost(old: EmbeddedBroker, tmp_path: Path) -> None:
    at, log = TopicPartition(old.create_topic("idle"), 0), tmp_path / "log"
    with (
        embedded(brokers=2, settings={"unclean.leader.election.enable": "true"}) as new,
        following(old.bootstrap_servers, new.bootstrap_servers, log, "--topics", "idle"),
    ):
        wait_until(lambda: log_end(new.admin, at) == 0, log.read_text)
        leader = new.leader("idle")
        (stale := next(broker for broker in new.brokers.values() if broker is not leader)).stop()
        produce(old.bootstrap_servers, "idle", numbered(5))
        wait_until(lambda: log_end(new.admin, at) == 5, log.read_text)
        leader.stop()
        stale.start()
        wait_until(lambda: new.leader("idle") is stale and log_end(new.admin, at) == 5, log.read_text)


@pytest.mark.soak
def test_an_open_transaction_is_named(old: EmbeddedBroker, new: EmbeddedBroker) -> None:
    produce(old.bootstrap_servers, old.create_topic("open"), numbered(3))
    command = [*OTTLA, "migrate", "--from", old.bootstrap_servers, "--to", new.bootstrap_servers, "--topics", "open"]
    with Producer(old.bootstrap_servers, transactional_id="slow-shop") as producer:
        producer.begin_transaction()
        producer.send_and_wait("open", b"late")
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            line = next(line for line in process.stderr or () if b"open transaction" in line)
            producer.commit_transaction()
            assert (b"'slow-shop'" in line, b"offset 3 of open-0" in line) == (True, True)
            assert b"Records copied: 4." in process.communicate(timeout=60)[0]


def test_a_source_that_starts_on_a_backup_is_recognised_in_the_same_epoch(
    new: EmbeddedBroker, run: Any, tmp_path: Path
) -> None:
    with embedded(tmp_path / "original") as old:
        produce(old.bootstrap_servers, old.create_topic("forked"), numbered(3))
    shutil.copytree(tmp_path / "original", tmp_path / "backup")
    at = TopicPartition("forked", 0)
    with embedded(tmp_path / "original") as old:
        write_each(old, "forked", (None, b"." * 99 + b"lost"))
        old.admin.groups.set_offsets("forked", {at: OffsetAndMetadata(3)})
        run(old, new)
    with embedded(tmp_path / "backup") as old:
        write_each(old, "forked", (None, b"." * 99 + b"other"), (None, b"more"))
        old.admin.groups.set_offsets("forked", {at: OffsetAndMetadata(5)})
        assert "forked-0: needs a new copy" in run(old, new, status=1).err
        [error] = run(old, new, "--verify", status=1).json["errors"]
        assert error.startswith("forked-0: offset 3 has the value ...")
        assert "other' in the source" in error
    assert new.admin.offsets.committed("forked")[at].offset == 3  # the group has not read b"lost"
    assert len(new.records("forked")) == 4


def test_a_corrupt_batch_stops_its_partition(new: EmbeddedBroker, run: Any, tmp_path: Path) -> None:
    with embedded(tmp_path) as old:
        for topic in ("rotten", "sound"):
            write_each(old, old.create_topic(topic), (None, b"first"), (None, b"second"), (None, b"third"))
        with (path := next(tmp_path.glob("**/rotten-0/*.log"))).open("r+b") as file:
            file.seek(path.read_bytes().index(b"second"))
            file.write(b"S")
        assert "rotten-0: the source has a corrupt batch at offset 1" in run(old, new, status=1).err
    assert (len(new.records("rotten")), len(new.records("sound"))) == (1, 3)


def compact(broker: EmbeddedBroker, topic: str, key: bytes, values: list[bytes | None]) -> None:
    def is_compacted() -> bool:
        write_each(broker, topic, (b"filler", b"v"))
        return [record.value for record in broker.records(topic) if record.key == key] == values

    wait_until(is_compacted)


@pytest.mark.slow
def test_a_compacted_topic_needs_a_new_copy_only_if_it_has_missed_a_tombstone(
    old: EmbeddedBroker, new: EmbeddedBroker, run: Any
) -> None:
    only = "--topics", old.create_topic("table", configs=COMPACTED | {"delete.retention.ms": "0"})
    write_each(old, "table", (b"a", b"1"), (b"b", b"1"), (b"c", b"1"))
    run(old, new, *only)
    write_each(old, "table", (b"a", b"2"), (b"a", b"3"), (b"d", b"1"), (b"d", None))
    compact(old, "table", b"d", [])
    run(old, new, *only, "--verify")
    run(old, new, *only)
    run(old, new, *only, "--verify")
    write_each(old, "table", (b"b", None))
    compact(old, "table", b"b", [])
    for options in ((), (), ("--promote",)):
        assert (
            "table-0: needs a new copy, because the source has removed tomb"
            in run(old, new, *only, *options, status=1).err
        )
    said = run(old, new, *only, "--verify", status=1).err
    assert "the key b'b' has no record in the source, and its latest value at offset 1 in the target" in said
    new.admin.topics.delete("table")
    run(old, new, *only, "--promote", "--verify")


def test_verify_names_the_first_difference_in_what_both_retain(run: Any, tmp_path: Path) -> None:
    with embedded() as old, embedded(tmp_path, settings=WITHOUT_SCRUB) as new:
        at = TopicPartition(old.create_topic("changed"), 0)
        write_each(old, "changed", *[(None, b"%d" % number) for number in range(5)])
        run(old, new)
        with next(tmp_path.glob("**/changed-0/*.log")).open("r+b") as file:
            for record in old.records("changed"):
                value = b"x" if record.offset in (1, 3) else record.value
                file.write(build_batch([(None, value, record.timestamp_ms, ())], base_offset=record.offset))
        for start, offset in ((0, 1), (2, 3)):
            old.admin.topics.delete_records({at: start})
            ran = run(old, new, "--verify", status=1)
            assert ran.json["errors"] == [
                f"changed-0: offset {offset} has the value b'{offset}' in the source, and b'x' in the target"
            ]
        old.admin.topics.delete_records({at: 4})
        assert (run(old, new, "--verify").json["verified"], listed(new.admin, "changed", EARLIEST)) == (1, 0)
