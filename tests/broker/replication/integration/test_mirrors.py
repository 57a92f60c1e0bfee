"""Read-only copies of another cluster's topics: the append that keeps offsets, and promotion."""

from __future__ import annotations

import shutil
import uuid
from pathlib import Path

import pytest

import ottla
from ottla._native import build_batch, decode_batches
from ottla._protocol.messages.alter_configs import AlterConfigsRequest, AlterConfigsResource
from ottla._protocol.messages.alter_mirror_state import SourceEpoch
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from ottla._protocol.messages.write_txn_markers import WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest
from ottla._protocol.versions import ApiKey
from ottla.client import ResourceType, TopicPartition
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.broker import BrokerProcess, EmbeddedBroker
from tests.kit.mirroring import OLD_MS, SOURCE_EPOCH, Copy, batch_at
from tests.kit.transactional import TransactionalProducer
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

BASE_EPOCH = SOURCE_EPOCH + 2**20


def epochs(copy: Copy) -> list[int]:
    request = MetadataRequest(topics=(MetadataRequestTopic(name=copy.name),))
    (topic,) = copy.wire.request(ApiKey.METADATA, 12, request).topics
    assert topic.topic_id == copy.topic_id
    return [partition.leader_epoch for partition in topic.partitions]


def epoch_end(copy: Copy, epoch: int) -> tuple[int, int]:
    wanted = OffsetForLeaderPartition(partition=0, current_leader_epoch=-1, leader_epoch=epoch)
    request = OffsetForLeaderEpochRequest(topics=(OffsetForLeaderTopic(topic=copy.name, partitions=(wanted,)),))
    found = copy.wire.request(ApiKey.OFFSET_FOR_LEADER_EPOCH, 4, request).topics[0].partitions[0]
    return found.leader_epoch, found.end_offset


def test_batches_keep_their_bytes_whatever_the_topic_says(wire: Wire) -> None:
    copy = Copy(wire).create(
        compression_type="gzip",
        message_timestamp_type="LogAppendTime",
        max_message_bytes="100",
        segment_bytes=str(2**20),
        cleanup_policy="compact",
    )
    large = build_batch([(None, bytes(2**21), OLD_MS, ())], base_offset=20)
    copy.append(0, 30, batch_at(3, 5, compression="zstd"), large)
    stored = wire.fetch(copy.name).records or b""
    assert stored[16:].startswith(batch_at(3, 5, compression="zstd")[16:])  # all but the offset, length and epoch
    assert decode_batches(stored)[0].partition_leader_epoch == BASE_EPOCH
    assert (wire.fetch(copy.name, 20).records or b"")[16:] == large[16:]
    (trailing,) = decode_batches(wire.fetch(copy.name, 21).records or b"")
    assert (trailing.last_offset, trailing.records) == (29, [])


@pytest.mark.parametrize(
    ("expected", "end", "batches", "code"),
    [
        (-1, -1, [], ErrorCode.OFFSET_OUT_OF_RANGE),
        (0, 5, [batch_at(0, 5)], ErrorCode.OFFSET_OUT_OF_RANGE),
        (6, 7, [batch_at(6)], ErrorCode.OFFSET_OUT_OF_RANGE),
        (5, 7, [batch_at(5), batch_at(6)[:-1] + b"x"], ErrorCode.CORRUPT_MESSAGE),
        (5, 7, [batch_at(5), batch_at(6)[:-1]], ErrorCode.CORRUPT_MESSAGE),
        (5, 9, [batch_at(4, 2)], ErrorCode.INVALID_RECORD),
        (5, 9, [batch_at(7), batch_at(6)], ErrorCode.INVALID_RECORD),
        (5, 6, [batch_at(5, 2)], ErrorCode.INVALID_RECORD),
        (5, 6, [(2**63 - 1).to_bytes(8) + batch_at(5, 2)[8:]], ErrorCode.INVALID_RECORD),
        (5, 4, [], ErrorCode.INVALID_RECORD),
        (5, 2**62, [], ErrorCode.INVALID_RECORD),
        (5, 6, [batch_at(5, producer_id=1, producer_epoch=0, base_sequence=0)], ErrorCode.INVALID_RECORD),
    ],
    ids=lambda value: str(len(value)) if isinstance(value, list) else None,
)
def test_a_rejected_append_changes_nothing(
    wire: Wire, expected: int, end: int, batches: list[bytes], code: ErrorCode
) -> None:
    copy = Copy(wire).create()
    copy.append(0, 5, batch_at(0, 5))
    result = copy.try_append(expected, end, *batches, start=2)
    assert (result.error_code, copy.name in (result.error_message or "")) == (code, True)
    assert result.log_end_offset == (5 if code is ErrorCode.OFFSET_OUT_OF_RANGE else -1)
    assert copy.append(5, 5).log_start_offset == 0


def test_only_promotion_makes_a_copy_writable(broker: EmbeddedBroker, wire: Wire) -> None:
    copy = Copy(wire).create()
    copy.append(0, 3, batch_at(0, 3))
    admin, at = broker.admin, TopicPartition(copy.name, 0)
    rejected = wire.produce(copy.name, b"x")
    assert (rejected.error_code, "--promote" in (rejected.error_message or "")) == (ErrorCode.POLICY_VIOLATION, True)
    assert TransactionalProducer(wire, "t").init().produce(copy.name, b"x") is ErrorCode.POLICY_VIOLATION
    topics = (WritableTxnMarkerTopic(name=copy.name, partition_indexes=(0,)),)
    markers = WriteTxnMarkersRequest(markers=(WritableTxnMarker(producer_id=1, topics=topics),))
    assert not wire.request(ApiKey.WRITE_TXN_MARKERS, 1, markers).markers[0].topics[0].partitions[0].error_code
    with pytest.raises(KafkaError, match="POLICY_VIOLATION"):
        admin.topics.delete_records({at: 1})
    with pytest.raises(KafkaError, match="read-only"):
        admin.topics.set_partition_count(copy.name, 2)
    with pytest.raises(KafkaError, match="no setting"):
        admin.configs.alter(ResourceType.TOPIC, copy.name, {"ottla.mirror.promoted.epoch": "1"})
    admin.configs.alter(ResourceType.TOPIC, copy.name, {"ottla.mirror.base.epoch": None, "retention.ms": "5"})
    cleared = AlterConfigsRequest(resources=(AlterConfigsResource(resource_type=2, resource_name=copy.name),))
    assert not wire.request(ApiKey.ALTER_CONFIGS, 2, cleared).responses[0].error_code
    assert not [entry for entry in admin.configs.describe(ResourceType.TOPIC, copy.name) if "mirror" in entry.name]
    assert copy.promote(Copy(wire)).error_code is ErrorCode.OPERATION_NOT_ATTEMPTED
    assert wire.produce(copy.name, b"x").error_code is ErrorCode.POLICY_VIOLATION
    copy.append(3, 4, batch_at(3))

    assert [copy.promote().error_code for _ in range(2)] == [ErrorCode.NONE] * 2
    assert copy.describe().topics[0].is_promoted
    assert copy.try_append(4, 5, batch_at(4)).error_code is ErrorCode.POLICY_VIOLATION
    assert wire.produce(copy.name, b"4").base_offset == 4
    admin.topics.set_partition_count(copy.name, 2)
    assert epochs(copy) == [BASE_EPOCH + 1] * 2
    assert wire.produce(copy.name, b"0", partition=1).error_code is ErrorCode.NONE


def test_an_epoch_of_the_source_ends_at_the_promotion_offset(wire: Wire) -> None:
    def diverges_at(offset: int) -> int:
        wanted = FetchPartition(partition=0, fetch_offset=offset, last_fetched_epoch=3, partition_max_bytes=1)
        request = FetchRequest(topics=(FetchTopic(topic=copy.name, partitions=(wanted,)),))
        return int(wire.request(ApiKey.FETCH, 12, request).responses[0].partitions[0].diverging_epoch.end_offset)

    copy = Copy(wire).create()
    copy.append(0, 10, batch_at(0, 8))
    assert (epoch_end(copy, 3), diverges_at(10)) == ((3, 10), -1)
    copy.promote()
    wire.produce(copy.name, b"10", b"11")
    assert [epoch_end(copy, epoch)[1] for epoch in (0, SOURCE_EPOCH, BASE_EPOCH, BASE_EPOCH + 1)] == [10, 10, 10, 12]
    assert (diverges_at(10), diverges_at(11)) == (-1, 10)


def test_creation_is_idempotent_and_adopts_no_other_topic(wire: Wire) -> None:
    copy = Copy(wire).create().create(partitions=3).create(partitions=2)
    assert epochs(copy) == [BASE_EPOCH] * 3
    recreated, renamed, ordinary = Copy(wire, copy.name), Copy(wire), Copy(wire)
    renamed.topic_id = copy.topic_id
    wire.create_with(ordinary.name)
    for result, text in (
        (recreated.try_create(), "an earlier topic"),
        (renamed.try_create(), "has the id of"),
        (ordinary.try_create(), "is not a copy"),
        (copy.try_create(cluster_id="other"), "not from other"),
    ):
        assert (result.error_code, text in (result.error_message or "")) == (ErrorCode.TOPIC_ALREADY_EXISTS, True)
    assert recreated.try_append(0, 1).error_code is ErrorCode.INCONSISTENT_TOPIC_ID
    assert Copy(wire, "__consumer_offsets").try_create().error_code is ErrorCode.INVALID_TOPIC_EXCEPTION


def test_producer_ids_move_away_from_the_sources(wire: Wire) -> None:
    def producer_id() -> int:
        return int(wire.request(ApiKey.INIT_PRODUCER_ID, 4, InitProducerIdRequest(transactional_id=None)).producer_id)

    before, cluster_id = producer_id(), uuid.uuid4().hex
    Copy(wire).create(cluster_id=cluster_id)
    after = producer_id()
    assert after > max(before + 10**6, 2**61)
    Copy(wire).create(cluster_id=cluster_id)
    assert producer_id() == after + 1


def test_gaps_far_offsets_and_the_commands_state_survive_a_kill(data_dir: Path) -> None:
    far = 2**33 + 5
    with BrokerProcess(data_dir) as broker, Wire(broker.port) as wire:
        copy, empty = Copy(wire).create(), Copy(wire).create()
        assert copy.append(0, far + 10, batch_at(far, 10), start=far + 8).log_start_offset == far + 8
        copy.append(far + 10, 2 * far + 9, batch_at(far + 20), batch_at(2 * far))
        empty.append(0, far, start=far + 100)
        for epoch, offset in (3, 50), (5, 90), (3, 40), (5, 95):
            copy.report(source_epochs=(SourceEpoch(epoch=epoch, start_offset=offset),), notes={"a": "1", "b": "2"})
        copy.report(source_end_offset=100, copied_offset=90, error="stopped", notes={"a": None})
        empty.report(source_epochs=tuple(SourceEpoch(epoch=epoch) for epoch in range(40)))
        reached = copy.report(source_epochs=(SourceEpoch(epoch=BASE_EPOCH),))
        assert reached.error_code is ErrorCode.POLICY_VIOLATION
        broker.kill()
        with Wire(broker.start().port) as copy.wire:
            assert copy.wire.fetch(copy.name, far + 7).error_code is ErrorCode.OFFSET_OUT_OF_RANGE
            assert copy.offsets(far + 8) == [far + 8, far + 9, far + 20, 2 * far]
            assert copy.try_append(-1, -1).log_end_offset == 2 * far + 9
            described = copy.describe()
            (stored,) = described.topics[0].partitions
            assert [(each.epoch, each.start_offset) for each in stored.source_epochs] == [(3, 40), (5, 90)]
            assert (stored.source_end_offset, stored.copied_offset, stored.error) == (100, 90, "stopped")
            assert 0 <= described.now_ms - stored.reported_ms < 60_000
            assert [(note.key, note.value) for note in described.notes] == [("b", "2")]
            empty.wire = copy.wire
            assert [each.epoch for each in empty.describe().topics[0].partitions[0].source_epochs] == [*range(8, 40)]
            empty.promote()
            produced = copy.wire.produce(empty.name, b"x")
            assert (produced.base_offset, produced.log_start_offset) == (far, far)


def test_retention_begins_with_promotion(data_dir: Path) -> None:
    settings = {"log.retention.check.interval.ms": "20", "log.initial.task.delay.ms": "0"}
    with EmbeddedBroker(data_dir, settings=settings) as broker, Wire(broker.port) as wire:
        kept, promoted = (Copy(wire).create(retention_ms="1", retention_bytes="0") for _ in range(2))
        for copy in kept, promoted:
            copy.append(0, 5, batch_at(0, 5))
        promoted.promote()
        wait_until(lambda: wire.fetch(promoted.name).error_code is ErrorCode.OFFSET_OUT_OF_RANGE)
        assert kept.offsets() == [0, 1, 2, 3, 4]


def test_the_log_of_an_earlier_copy_with_the_same_id_is_not_adopted(tmp_path: Path, data_dir: Path) -> None:
    """As on a broker that was down while the topic was deleted and copied again."""
    with EmbeddedBroker(data_dir) as broker, Wire(broker.port) as wire:
        copy = Copy(wire).create()
        copy.append(0, 5, batch_at(0, 5))
        copy.report(source_epochs=(SourceEpoch(epoch=1),), source_end_offset=5)
        shutil.copytree(data_dir / f"{copy.name}-0", tmp_path / "earlier")
        wire.delete(copy.name)
        (partition,) = copy.create().describe().topics[0].partitions
        assert (partition.source_epochs, partition.source_end_offset) == ((), -1)
        assert epochs(copy)[0] > BASE_EPOCH
    shutil.rmtree(data_dir / f"{copy.name}-0")
    shutil.copytree(tmp_path / "earlier", data_dir / f"{copy.name}-0")
    with EmbeddedBroker(data_dir) as broker, Wire(broker.port) as copy.wire:
        assert copy.try_append(-1, -1).log_end_offset == 0


def test_followers_get_gaps_and_the_log_start() -> None:
    far = 2**32
    with ottla.embedded(brokers=2) as cluster, Wire(int(cluster.bootstrap_servers.rpartition(":")[2])) as wire:
        copy = Copy(wire).create(replicas=2, min_insync_replicas="2")
        for broker in cluster.brokers.values():
            with Wire(broker.port) as copy.wire:
                copy.describe()  # waits for this broker's metadata
        leader, at = cluster.leader(copy.name), TopicPartition(copy.name, 0)
        with Wire(leader.port) as copy.wire:
            copy.append(0, far + 50, batch_at(far, 4), batch_at(far + 10), start=far + 2)
            copy.append(far + 50, far + 51, batch_at(far + 50))
        cluster.admin.replicas.reassign({at: [3 - leader.ready.node_id]})
        wait_until(lambda: cluster.leader(copy.name) is not leader)
        with Wire(cluster.brokers[3 - leader.ready.node_id].port) as copy.wire:
            assert copy.promote().error_code is ErrorCode.NONE
            assert copy.wire.produce(copy.name, b"%d" % (far + 51)).log_start_offset == far + 2
            assert copy.offsets(far + 2) == [far + 2, far + 3, far + 10, far + 50, far + 51]
            assert epoch_end(copy, SOURCE_EPOCH) == (SOURCE_EPOCH, far + 51)
