"""The broker beyond the sizes at which it takes another path, with a restart there. See docs/thresholds.md.

The constants have their real values, unless a test lowers them.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import ottla
from ottla._native import build_batch
from ottla._protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirTopic,
)
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.versions import ApiKey
from ottla.client import AlterOperation, NewTopic, OffsetAndMetadata, ResourceType, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from tests.kit.groups.wire_members import commit
from tests.kit.sharer import ACCEPT, REJECT, Sharer, configure
from tests.kit.thresholds import Limits
from tests.kit.transactional import TransactionalProducer
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

pytestmark = pytest.mark.slow

MIB = 1 << 20
SETTINGS = {
    "message.max.bytes": str(4 * MIB),
    "log.cleaner.backoff.ms": "50",
    "group.share.assignment.interval.ms": "0",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
}


@pytest.fixture
def broker(data_dir: Path) -> Iterator[BrokerProcess]:
    with BrokerProcess(data_dir, settings=SETTINGS) as running:
        yield running


def restart(broker: BrokerProcess) -> None:
    broker.kill()
    broker.start()


def restarts(broker: BrokerProcess) -> Iterator[Wire]:
    """Yield a connection after a kill, and another after a clean shutdown."""
    for stop in broker.kill, broker.terminate:
        stop()
        broker.start()
        with Wire(broker.port) as wire:
            yield wire


def read(broker: BrokerProcess, topic: str, count: int) -> list[bytes]:
    """Return the committed values of partition 0 up to its last stable offset, which must give `count` of them."""
    with Consumer(broker.bootstrap_servers, isolation_level="read_committed", auto_offset_reset="earliest") as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        found: list[bytes] = []
        wait_until(lambda: found.extend(r.value for r in consumer.poll(100)) or len(found) >= count, pause_s=0)
        return found


def test_a_segment_of_40_mib_with_transactions_across_its_producer_snapshot(broker: BrokerProcess) -> None:
    values = [b"%d" % n + bytes(3 * MIB // 2 if n % 2 else 500_000) for n in range(40)]
    with Wire(broker.port) as wire:
        wire.create("t")
        aborted, late, left_open = (TransactionalProducer(wire, name).init() for name in ("a", "late", "open"))
        assert aborted.produce("t", b"aborted") is late.produce("t", b"late") is ErrorCode.NONE
        for number, value in enumerate(values):
            if number == 1:  # only the snapshot inside the segment remembers this producer
                once = build_batch(
                    [(None, b"once", round(time.time() * 1000), ())],
                    producer_id=1 << 40,
                    producer_epoch=0,
                    base_sequence=0,
                )
                once_offset = wire.produce_batch("t", once).base_offset
            assert wire.produce("t", value).error_code is ErrorCode.NONE
        assert aborted.end(commit=False) is left_open.produce("t", b"open") is ErrorCode.NONE
        assert list((broker.data_dir / "t-0").glob("*.snapshot"))
    for wire in restarts(broker):
        assert wire.produce_batch("t", once).base_offset == once_offset
        assert wire.fetch("t").last_stable_offset == 1
    with Wire(broker.port) as late.wire:
        left_open.wire = late.wire
        wait_until(lambda: late.end(commit=True) is ErrorCode.NONE)
        assert left_open.end(commit=True) is ErrorCode.NONE
    assert read(broker, "t", 43) == [b"late", values[0], b"once", *values[1:], b"open"]


def test_thousands_of_pipelined_batches_in_more_segments_than_files_are_open(broker: BrokerProcess) -> None:
    values = [b"%d" % n for n in range(5_000)]
    with Wire(broker.port) as wire:
        wire.create_with("segments", internal_segment_bytes="1024", retention_ms="-1")
        wire.create_with("one", retention_ms="-1")
        for topic in "segments", "one":
            for first in range(0, len(values), 1_250):
                for value in values[first : first + 1_250]:
                    data = PartitionProduceData(index=0, records=build_batch([(None, value, 0, ())]))
                    topics = (TopicProduceData(name=topic, partition_data=(data,)),)
                    wire.send(ApiKey.PRODUCE, 9, ProduceRequest(acks=-1, timeout_ms=60_000, topic_data=topics))
                responses = [wire.receive(ApiKey.PRODUCE, 9).responses[0] for _ in range(1_250)]
                assert [each.partition_responses[0].base_offset for each in responses] == [*range(first, first + 1_250)]
    assert len(list((broker.data_dir / "segments-0").glob("*.log"))) > 300
    for wire in restarts(broker):
        assert wire.values("segments") == wire.values("one") == values


@pytest.mark.parametrize("is_last", [False, True], ids=["followed", "last"])
def test_corruption_of_more_than_a_mib_is_a_torn_write_only_at_the_end(broker: BrokerProcess, is_last: bool) -> None:
    with Wire(broker.port) as wire:
        wire.create("t")
        for value in (b"first", b"x" * 3 * MIB, *[b"acknowledged"] * (not is_last)):
            assert wire.produce("t", value).error_code is ErrorCode.NONE
    broker.kill()
    (segment,) = (broker.data_dir / "t-0").glob("*.log")
    for index in (broker.data_dir / "t-0").glob("*index"):  # which would lead past the corrupt batch
        index.unlink()
    with segment.open("r+b") as file:
        file.seek(5 * MIB // 2)
        file.truncate() if is_last else file.write(b"y")
    size_bytes = segment.stat().st_size
    broker.start()
    with Wire(broker.port) as wire:
        if is_last:
            assert wire.values("t") == [b"first"]
        else:
            assert wire.fetch("t", 1).error_code is ErrorCode.CORRUPT_MESSAGE
            assert wire.values("t", 2) == [b"acknowledged"]
            assert [kept.stat().st_size for kept in segment.parent.glob("corrupt/*")] == [size_bytes]


@pytest.mark.soak
def test_compaction_of_more_keys_than_the_default_map_holds(broker: BrokerProcess) -> None:
    """128 MiB hold about 5 million keys. The last batch replaces a key of each earlier one."""
    batches, size = 120, 50_000
    with Wire(broker.port) as wire:
        wire.create_with("t", cleanup_policy="compact", min_cleanable_dirty_ratio="0", segment_bytes=str(512 * MIB))
        for first in range(0, batches * size, size):
            rows = [(key.to_bytes(4), b"", 0, ()) for key in range(first, first + size)]
            assert wire.produce_batch("t", build_batch(rows)).error_code is ErrorCode.NONE
        rows = [(key.to_bytes(4), b"new", 0, ()) for key in range(0, batches * size, size)]
        assert wire.produce_batch("t", build_batch(rows)).error_code is ErrorCode.NONE
        assert wire.produce_batch("t", build_batch([(b"roll", b"", 1 << 40, ())])).error_code is ErrorCode.NONE

    def rounds() -> int:
        return broker.output_path.read_text().count("log_compacted")

    wait_until(lambda: rounds() == 2, rounds, timeout_s=300)
    restart(broker)
    offsets = ottla.scan("t", servers=broker.bootstrap_servers).to_arrow()["offset"].to_pylist()
    end = batches * size
    assert offsets == [offset for offset in range(end + batches + 1) if offset % size or offset == end]


def test_compaction_of_several_mib_and_of_more_keys_than_its_map_holds(data_dir: Path) -> None:
    chance, latest = random.Random(0), {}
    with BrokerProcess(data_dir, settings=SETTINGS | {"log.cleaner.dedupe.buffer.size": "65536"}) as broker:
        with Wire(broker.port) as wire:
            configs = {"cleanup_policy": "compact", "min_cleanable_dirty_ratio": "0", "segment_bytes": str(4 * MIB)}
            wire.create_with("t", **configs)
            for _ in range(40):
                rows = [(b"%d" % chance.randrange(5_000), chance.randbytes(1_000), 0, ()) for _ in range(300)]
                latest |= {key: value for key, value, _, _ in rows}
                assert wire.produce_batch("t", build_batch(rows)).error_code is ErrorCode.NONE
            roll = build_batch([(b"roll", bytes(4 * MIB - 100), 0, ())])
            assert wire.produce_batch("t", roll).error_code is ErrorCode.NONE
            wait_until(lambda: "log_compacted" in broker.output_path.read_text())
        for wire in restarts(broker):
            wait_until(lambda wire=wire: len(wire.values("t")) == len(latest) + 1, pause_s=0.3)
            assert sorted(wire.values("t")[:-1]) == sorted(latest.values())


def test_a_move_of_more_than_one_step_to_another_directory(tmp_path: Path) -> None:
    values = [b"%d" % n + bytes(700_000) for n in range(30)]
    directories = [tmp_path / "a", tmp_path / "b"]
    with BrokerProcess(tmp_path / "a", settings={"log.dirs": ",".join(map(str, directories))}) as broker:
        with Wire(broker.port) as wire:
            wire.create("t")
            for value in values:
                assert wire.produce("t", value).error_code is ErrorCode.NONE
            source, target = sorted(directories, key=lambda directory: not (directory / "t-0").exists())
            moved = AlterReplicaLogDir(path=str(target), topics=(AlterReplicaLogDirTopic(name="t", partitions=(0,)),))
            wire.request(ApiKey.ALTER_REPLICA_LOG_DIRS, 2, AlterReplicaLogDirsRequest(dirs=(moved,)))
            wait_until(lambda: (target / "t-0").exists() and not (source / "t-0").exists())
        for wire in restarts(broker):
            assert wire.values("t") == values


def test_offsets_that_take_several_batches_to_load_and_to_delete(broker: BrokerProcess) -> None:
    partitions = [TopicPartition("t", index) for index in range(70)]
    offsets = {at: OffsetAndMetadata(at.partition, metadata="m" * 200) for at in partitions}
    groups = [f"group-{number}" for number in range(20)]
    with Wire(broker.port) as wire, Admin(broker.bootstrap_servers) as admin:
        wire.create_with("t", partitions=70)
        wire.create("kept")
        for group in groups:
            admin.groups.set_offsets(group, offsets | {TopicPartition("kept", 0): 1})
    restart(broker)
    with Wire(broker.port) as wire, Admin(broker.bootstrap_servers) as admin:
        for group in groups:
            assert admin.offsets.committed(group, partitions) == offsets
        wire.delete("t")
    restart(broker)
    with Admin(broker.bootstrap_servers) as admin:
        assert {at.topic for group in groups for at in admin.offsets.committed(group)} == {"kept"}
        assert admin.offsets.committed(groups[-1], partitions) == {}


def test_a_transaction_of_many_partitions_and_many_transactions_at_once(broker: BrokerProcess) -> None:
    with Wire(broker.port) as wire:
        wire.create_with("wide", partitions=70)
        wire.create("t")
        wide = TransactionalProducer(wire, "wide").init()
        assert {wide.produce("wide", b"value", partition=index) for index in range(70)} == {ErrorCode.NONE}
        for number in range(70):
            abandoned = TransactionalProducer(wire, f"abandoned-{number}", timeout_ms=3_000).init()
            assert abandoned.produce("t", b"aborted") is ErrorCode.NONE
        wire.produce("t", b"after")
    restart(broker)
    with Wire(broker.port) as wide.wire:
        wait_until(lambda: wide.end(commit=True) is ErrorCode.NONE)
    restart(broker)
    with Wire(broker.port) as wire:
        # Markers are written again if the kill came before the transaction was recorded as complete.
        wait_until(lambda: all(wire.fetch("wide", partition=i).last_stable_offset >= 2 for i in range(70)))
        assert read(broker, "t", 1) == [b"after"]


def test_producer_ids_beyond_a_block_never_repeat(broker: BrokerProcess) -> None:
    def allocate(wire: Wire) -> int:
        request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=0)
        return int(wait_until(lambda: wire.request(ApiKey.INIT_PRODUCER_ID, 4, request).producer_id + 1, pause_s=0.01))

    with Wire(broker.port) as wire:
        ids = [allocate(wire) for _ in range(1_010)]
    restart(broker)
    with Wire(broker.port) as wire:
        ids.append(allocate(wire))
    assert ids == sorted(set(ids))


def test_metadata_whose_snapshot_takes_several_batches(broker: BrokerProcess) -> None:
    key = "listener.name.unused%d.sasl.kerberos.service.name"
    with Admin(broker.bootstrap_servers) as admin:
        for first in range(0, 400, 50):
            changes = {key % n: (AlterOperation.SET, f"{n:04}" * 1_000) for n in range(first, first + 50)}
            admin.configs.alter(ResourceType.BROKER, "1", changes)
        wait_until(lambda: [path for path in broker.data_dir.glob("*/*.checkpoint") if path.stat().st_size > MIB])
    restart(broker)
    with Admin(broker.bootstrap_servers) as admin:
        names = {entry.name for entry in admin.configs.describe(ResourceType.BROKER, "1")}
        assert names >= {key % n for n in range(400)}


def test_a_share_group_in_a_very_large_batch_with_more_dead_letters_than_one_write_takes(broker: BrokerProcess) -> None:
    values = [b"%0100d" % n for n in range(12_000)]
    with Wire(broker.port) as wire:
        wire.create("t")
        wire.create_with("dlq.t", errors_deadletterqueue_group_enable="true")
        letters = {"errors_deadletterqueue_topic_name": "dlq.t", "errors_deadletterqueue_copy_record_enable": "true"}
        configure(wire, "g", share_auto_offset_reset="earliest", **letters)
        assert wire.produce("t", *values).error_code is ErrorCode.NONE
        with Sharer(broker, "g", "t") as member:
            ((first, last, _),) = member.fetch(max_records=1_200)
            assert (first, last >= 1_199) == (0, True)
            assert member.acknowledge(0, 1_199, REJECT) is ErrorCode.NONE
            if last > 1_199:
                assert member.acknowledge(1_200, last, ACCEPT) is ErrorCode.NONE
    restart(broker)
    with Sharer(broker, "g", "t") as member:
        while last < 11_999:
            for first, end, _ in member.fetch(max_records=5_000):
                assert first == last + 1
                assert member.acknowledge(first, end, ACCEPT) is ErrorCode.NONE
                last = end
    with Wire(broker.port) as wire:
        wait_until(lambda: len(set(wire.values("dlq.t"))) >= 1_200)
        assert list(dict.fromkeys(wire.values("dlq.t"))) == values[:1_200]
    restart(broker)
    with Sharer(broker, "g", "t") as member:
        assert member.fetch(max_wait_ms=100) == []


@pytest.mark.parametrize("compression", ["none", "zstd"])
def test_clients_with_more_bytes_than_a_request_or_a_poll_takes(broker: BrokerProcess, compression: str) -> None:
    """The consumer is closed in the middle of what it has fetched, and another one continues."""
    with Wire(broker.port) as wire:
        wire.create_with("t", partitions=24)
    sent = [(index, b"%d %d" % (index, number)) for number in range(4) for index in range(24)]
    options = {"compression_type": compression, "linger_ms": 60_000, "batch_size": MIB, "buffer_memory_bytes": 64 * MIB}
    with Producer(broker.bootstrap_servers, **options) as producer:
        for index, key in sent:
            producer.send("t", key + bytes(450_000), key=key, partition=index)
    received = []
    for count in 10, len(sent):
        with Consumer(broker.bootstrap_servers, group_id="g", auto_offset_reset="earliest") as consumer:
            consumer.subscribe(["t"])
            while len(received) < count:
                for record in consumer.poll(1_000):
                    assert record.value == record.key + bytes(450_000)
                    received.append((record.partition, record.key))
            consumer.commit()
    assert sorted(received, key=lambda each: each[0]) == sorted(sent)


def test_a_follower_that_lags_by_thousands_of_appends_and_many_isr_changes(limits: Limits) -> None:
    count = 5 + max(
        limits.lower("broker.replication.runtime.PROPOSALS_MAX", 2),
        limits.lower("broker.replication.manager.PARTITIONS_PER_CALL", 2),
        limits.lower("broker.controller.core.partition_control.ELECTIONS_MAX", 2),
    )
    values = [b"%d" % n for n in range(4_200)]
    settings = {"leader.imbalance.check.interval.seconds": "1", "broker.session.timeout.ms": "60000"}
    with ottla.embedded(brokers=2, settings=settings) as cluster:
        first, second = cluster.brokers.values()
        cluster.admin.topics.create(
            [NewTopic(name="t", assignments=[(1, 2)] * count, configs={"min.insync.replicas": "2"})]
        )

        def is_led_by(node_id: int, *, isr: int) -> bool:
            (topic,) = cluster.admin.topics.describe("t")
            return all((each.leader_id, len(each.isr)) == (node_id, isr) for each in topic.partitions.values())

        with Wire(first.port) as wire:
            wait_until(lambda: wire.produce("t", values[0]).error_code is ErrorCode.NONE)
            second.stop()
            for value in values[1:]:
                assert wire.produce("t", value, acks=1).error_code is ErrorCode.NONE
            assert wire.fetch("t").high_watermark == 1
            second.start()
            wait_until(lambda: wire.fetch("t").high_watermark == len(values))
        wait_until(lambda: is_led_by(1, isr=2))
        first.stop()
        with Wire(second.port) as wire:
            wait_until(lambda: wire.fetch("t").high_watermark == len(values))
            assert wire.values("t") == values
        first.start()
        wait_until(lambda: is_led_by(1, isr=2))


def test_commits_of_more_topics_than_a_grant_holds_and_share_offsets_in_parts(limits: Limits) -> None:
    topics = [f"t{number}" for number in range(limits.lower("broker.groups.commit_grants.TOPICS_MAX", 2) + 2)]
    limits.lower("broker.groups.share.runtime.SMALL_ITEMS_MAX", 2)
    partitions = limits.either(3, 1)
    with ottla.embedded(settings=SETTINGS) as broker:
        for first in range(0, len(topics), 50):
            broker.admin.topics.create([NewTopic(name=name, partitions=partitions) for name in topics[first:][:50]])
        starts = {
            TopicPartition(topic, index): 10 * n + index
            for n, topic in enumerate(topics)
            for index in range(partitions)
        }
        broker.admin.groups.set_share_offsets("shared", starts)
        with Wire(broker.port) as wire:
            for offset in range(3):
                assert {commit(wire, "g", offset, topic=topic) for topic in topics} == {ErrorCode.NONE}
        broker.kill()
        broker.start()
        assert [each.offset for each in broker.admin.offsets.committed("g").values()] == [2] * len(topics)
        assert broker.admin.groups.share_offsets("shared") == starts
