"""Tiered topics on a `file://` bucket."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

import ottla
from ottla._objects.buffers import BUFFER_BYTES
from ottla._objects.directory import DirectoryStore
from ottla._objects.store import Fetched, StoreError
from ottla.broker.config import InvalidConfig
from ottla.broker.remote import folder, replica
from ottla.broker.remote.cache import Cache, Reader
from ottla.broker.remote.core.manifest import Manifest
from ottla.client import EARLIEST, LATEST, MAX_TIMESTAMP, NewTopic, ResourceType, TopicPartition
from ottla.client.sync import Consumer, Producer, ShareConsumer
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.embedded import BrokerFailed, EmbeddedBroker
from tests.kit.buckets import (
    DISKLESS,
    EARLIEST_LOCAL,
    LATEST_TIERED,
    PENDING_UPLOAD,
    TIERED,
    bucket_settings,
    consume,
    listed,
    numbered,
    produce,
    wait_offloaded,
)
from tests.kit.commands import Ottla
from tests.kit.commands import ottla as command  # noqa: F401
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire


@pytest.fixture(scope="module")
def bucket(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("bucket")


@pytest.fixture(scope="module")
def broker(bucket: Path) -> Iterator[EmbeddedBroker]:
    with ottla.embedded(settings=bucket_settings(bucket)) as broker:
        yield broker


def objects(broker: EmbeddedBroker, bucket: Path, topic: str) -> list[Path]:
    return sorted((bucket / "topics" / broker.admin.topics.describe(topic)[0].topic_id.hex).glob("0/*.log"))


def offloaded(broker: EmbeddedBroker, count: int = 20) -> str:
    topic = broker.create_topic(configs=TIERED)
    produce(broker.bootstrap_servers, topic, numbered(count))
    wait_offloaded(broker.admin, topic, count - 5)
    return topic


def test_deleted_segments_are_read_from_the_bucket(broker: EmbeddedBroker, command: Ottla) -> None:  # noqa: F811
    topic = offloaded(broker)
    wait_until(lambda: not (broker.data_dir / f"{topic}-0" / f"{0:020}.log").exists())
    assert consume(broker.bootstrap_servers, topic, 20, client_id="historian") == numbered(20)
    explained = command("why", "topic", topic, "--sample", "0", "-b", broker.bootstrap_servers).lines
    assert f"{topic} is tiered".encode() in explained[0]
    assert any(b"historian" in line for line in explained)


@pytest.mark.parametrize("buffer_bytes", [0, BUFFER_BYTES], ids=["no space for the footer", "usual"])
def test_a_long_read_downloads_each_byte_once_and_in_runs(
    broker: EmbeddedBroker, monkeypatch: pytest.MonkeyPatch, buffer_bytes: int
) -> None:
    get, spans, values = DirectoryStore.get, list[tuple[str, int, int]](), [os.urandom(900_000) for _ in range(30)]

    def recording_get(store: DirectoryStore, key: str, span: tuple[int, int] | None = None) -> Fetched:
        if span is not None and span[1] - span[0] > len(values[0]):
            spans.append((key, *span))
        return get(store, key, span)

    monkeypatch.setattr(folder, "BUFFER_BYTES", buffer_bytes)
    monkeypatch.setattr(DirectoryStore, "get", recording_get)
    topic = broker.create_topic(configs=TIERED | {"internal.segment.bytes": str(14_000_000)})
    produce(broker.bootstrap_servers, topic, [*values, values[0]])
    wait_offloaded(broker.admin, topic, 30)
    assert consume(broker.bootstrap_servers, topic, 31)[:30] == values
    assert sum(end - start for _, start, end in spans) // len(values[0]) == 30
    assert spans[0][1:] < (0, 3 << 20), "a miss needs only one chunk"
    assert len(spans) <= 6, "there are ten chunks"


def test_a_miss_that_crosses_its_chunk_downloads_nothing(
    broker: EmbeddedBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    load, downloaded = Reader._load, list[int]()

    async def load_twice(reader: Reader, offset: int, manifest: Manifest) -> None:
        await load(reader, offset, manifest)
        before = reader.downloaded_bytes
        await load(reader, offset, manifest)
        downloaded.append(reader.downloaded_bytes - before)

    monkeypatch.setattr(Reader, "_load", load_twice)
    monkeypatch.setattr(Cache, "ahead_bytes", lambda _: 0)
    topic = broker.create_topic(configs=TIERED)
    produce(broker.bootstrap_servers, topic, numbered(12))
    wait_offloaded(broker.admin, topic, 8)
    assert consume(broker.bootstrap_servers, topic, 12) == numbered(12)
    assert downloaded[0] == 0


def test_list_offsets_responds_as_kafka(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic(configs=TIERED | {"retention.ms": "-1", "segment.ms": str(2**62)})

    def special() -> list[int]:
        return [listed(broker.admin, topic, each) for each in (EARLIEST_LOCAL, LATEST_TIERED, PENDING_UPLOAD)]

    assert special() == [0, -1, -1]
    with Producer(broker.bootstrap_servers) as producer:
        for number, value in enumerate(numbered(10)):
            producer.send(topic, value, timestamp_ms=4_000_000_000 if number == 4 else 1000 * number + 1)
            producer.flush()
            if number == 0:
                assert special() == [0, -1, 0]
    wait_until(lambda: special() == [9, 8, 9], special)
    assert [listed(broker.admin, topic, each) for each in (EARLIEST, 1500, MAX_TIMESTAMP, LATEST)] == [0, 2, 4, 10]


def test_an_abort_marker_many_objects_later_hides_its_records(broker: EmbeddedBroker) -> None:
    topic, servers = broker.create_topic(configs=TIERED), broker.bootstrap_servers
    with Producer(servers, transactional_id="aborts") as producer, pytest.raises(ZeroDivisionError):  # noqa: PT012
        with producer.transaction():
            producer.send(topic, b"aborted")
            producer.flush()
            produce(servers, topic, numbered(10))
            wait_offloaded(broker.admin, topic, 6)
            assert consume(servers, topic, 1, isolation_level="read_uncommitted")[0] == b"aborted"  # now it is cached
            raise ZeroDivisionError
    assert consume(servers, topic, 10, isolation_level="read_committed") == numbered(10)
    produce(servers, topic, numbered(10, 10))
    wait_offloaded(broker.admin, topic, 15)
    assert consume(servers, topic, 20, isolation_level="read_committed") == numbered(20)


def test_a_share_group_reads_from_the_bucket(broker: EmbeddedBroker) -> None:
    topic, found = offloaded(broker), list[bytes | None]()
    broker.admin.configs.alter(ResourceType.GROUP, "sharers", {"share.auto.offset.reset": "earliest"})
    with ShareConsumer(broker.bootstrap_servers, group_id="sharers") as consumer:
        consumer.subscribe(topic)
        wait_until(lambda: found.extend(record.value for record in consumer.poll(100)) or len(found) >= 20)
    assert found == numbered(20)


def test_retention_and_delete_records_delete_objects(broker: EmbeddedBroker, bucket: Path) -> None:
    topic = offloaded(broker)
    at = TopicPartition(topic, 0)
    assert broker.admin.topics.delete_records({at: 7}) == {at: 7}
    assert consume(broker.bootstrap_servers, topic, 13) == numbered(13, 7)
    broker.admin.configs.alter(ResourceType.TOPIC, topic, {"retention.ms": "1"})
    wait_until(lambda: listed(broker.admin, topic, EARLIEST) == 20 and not objects(broker, bucket, topic))


def test_a_compacted_topic_is_compacted_in_the_bucket(broker: EmbeddedBroker) -> None:
    compacted = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "0"}
    topic = broker.create_topic(configs=TIERED | compacted)
    with Producer(broker.bootstrap_servers) as producer:

        def write(key: bytes, value: bytes | None) -> None:
            producer.send(topic, value, key=key)
            producer.flush()

        for key, value in ((b"kept", b"old"), (b"deleted", b"value"), (b"kept", b"new"), (b"deleted", None)):
            write(key, value)

        def is_compacted() -> bool:
            write(b"filler", bytes(600))
            return [(r.key, r.value) for r in broker.records(topic) if r.key != b"filler"] == [(b"kept", b"new")]

        wait_until(is_compacted)
    assert listed(broker.admin, topic, EARLIEST_LOCAL) > 3


def test_a_corrupt_object_is_never_served(
    broker: EmbeddedBroker, bucket: Path, caplog: pytest.LogCaptureFixture
) -> None:
    topic = offloaded(broker)
    first = objects(broker, bucket, topic)[0]
    content = first.read_bytes()
    first.write_bytes(b"\1" + content[1:])  # the base offset, which a batch's own checksum does not cover
    with Consumer(broker.bootstrap_servers, auto_offset_reset="earliest") as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        wait_until(lambda: consumer.poll(50) or any(first.name in str(vars(each)) for each in caplog.records))
        assert consumer.position(TopicPartition(topic, 0)) == 0
        first.write_bytes(content)
        assert wait_until(lambda: consumer.poll(50))[0].value == numbered(1)[0]


@pytest.mark.slow
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_reader_gets_an_error_while_the_manifest_is_unavailable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, role: str
) -> None:
    get, is_down = DirectoryStore.get, True

    def failing_get(store: DirectoryStore, key: str, span: tuple[int, int] | None = None) -> Fetched:
        if is_down and key.endswith("/manifest"):
            raise StoreError("503 Slow Down")
        return get(store, key, span)

    with ottla.embedded(brokers=2, settings=bucket_settings(tmp_path)) as cluster:
        cluster.admin.topics.create([NewTopic(name="t", replication_factor=2, configs=TIERED)])
        produce(cluster.bootstrap_servers, "t", numbered(10))
        for each in cluster.brokers.values():
            wait_until(lambda: not (each.data_dir / "t-0" / f"{0:020}.log").exists())  # noqa: B023
        monkeypatch.setattr(DirectoryStore, "get", failing_get)
        monkeypatch.setattr(replica, "MANIFEST_WAIT_S", 0.2)
        restarted = cluster.brokers[3 - cluster.leader("t").ready.node_id]
        restarted.stop()
        restarted.start()
        if role == "leader":
            wait_until(lambda: len(restarted.admin.topics.describe("t")[0].partitions[0].isr) == 2)
            cluster.leader("t").stop()
        with Wire(restarted.port) as wire:
            wait_until(lambda: wire.fetch("t", max_wait_ms=1000).error_code is ErrorCode.KAFKA_STORAGE_ERROR)
            wait_until(lambda: any("0/manifest is still unavailable" in str(vars(each)) for each in caplog.records))
            is_down = False
            wait_until(lambda: wire.fetch("t", max_wait_ms=1000).records)


def test_turning_tiering_off_deletes_the_objects(broker: EmbeddedBroker, bucket: Path) -> None:
    topic = offloaded(broker)
    uploaded = objects(broker, bucket, topic)[0]
    uploaded.with_stem(f"{uploaded.stem}0").touch()  # as from an upload that is in no manifest yet
    with pytest.raises(KafkaError, match=r"remote\.log\.delete\.on\.disable"):
        broker.admin.configs.alter(ResourceType.TOPIC, topic, {"remote.storage.enable": None})
    off = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
    broker.admin.configs.alter(ResourceType.TOPIC, topic, off)
    wait_until(lambda: not objects(broker, bucket, topic))
    start = listed(broker.admin, topic, EARLIEST)
    broker.admin.configs.alter(ResourceType.TOPIC, topic, {"remote.storage.enable": "true"})
    produce(broker.bootstrap_servers, topic, numbered(10, 20))
    wait_offloaded(broker.admin, topic, 25)
    assert start >= 15
    assert consume(broker.bootstrap_servers, topic, 30 - start) == numbered(30 - start, start)


def test_a_deleted_topic_leaves_the_bucket(broker: EmbeddedBroker, bucket: Path) -> None:
    topic = offloaded(broker)
    folder = objects(broker, bucket, topic)[0].parent
    broker.admin.topics.delete(topic)
    wait_until(lambda: not any(folder.iterdir()))


@pytest.mark.parametrize(
    "configs",
    [
        TIERED | {"retention.ms": "10", "local.retention.ms": "11"},
        TIERED | {"retention.ms": "10", "local.retention.ms": "-1"},
        TIERED | {"retention.bytes": "0"},
        TIERED | {"remote.log.copy.disable": "true"},
        DISKLESS | {"remote.log.copy.disable": "true"},
    ],
)
def test_conflicting_settings_are_rejected(broker: EmbeddedBroker, configs: dict[str, str]) -> None:
    with pytest.raises(KafkaError) as raised:
        broker.create_topic(configs=configs)
    assert raised.value.code is ErrorCode.INVALID_CONFIG


def test_a_broker_rejects_a_bucket_that_it_cannot_use(broker: EmbeddedBroker, bucket: Path) -> None:
    with pytest.raises(InvalidConfig, match=r"needs ottla\.remote\.storage\.url"):
        ottla.embedded(settings={"remote.log.storage.system.enable": "true"})
    for location, reason in ((bucket, "belongs to cluster"), ("ftp://host", "must be s3://")):
        with pytest.raises(BrokerFailed, match=reason), ottla.embedded(settings=bucket_settings(location)):
            pytest.fail("the broker has started")


def test_a_new_replica_copies_only_the_tail(tmp_path: Path) -> None:
    with ottla.embedded(brokers=2, settings=bucket_settings(tmp_path)) as cluster:
        admin, at = cluster.admin, TopicPartition("t", 0)
        admin.topics.create(
            [NewTopic(name="t", replication_factor=1, configs=TIERED | {"local.retention.bytes": "-2"})]
        )
        produce(cluster.bootstrap_servers, "t", numbered(20))
        wait_until(lambda: listed(admin, "t", LATEST_TIERED) == 17)
        other = 3 - admin.topics.describe("t")[0].partitions[0].leader_id
        admin.replicas.reassign({at: [other]})
        wait_until(lambda: admin.topics.describe("t")[0].partitions[0].leader_id == other)
        assert listed(admin, "t", EARLIEST_LOCAL) == 18
        assert consume(cluster.bootstrap_servers, "t", 20) == numbered(20)
