"""What makes a share group a job queue: backoff, complete dead letters, assignment, slices, and its figures."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from ottla._common.queues import COPIED_HEADERS, QUEUE_GROUP
from ottla._native import build_batch, decode_batches
from ottla._protocol.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from ottla._protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from tests.kit.operating import metrics_page
from tests.kit.packages import import_where_declared
from tests.kit.sharer import ACCEPT, REJECT, RELEASE, Sharer, configure, deliveries
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

SETTINGS = {"group.share.assignment.interval.ms": "0", "ottla.http.listeners": "HTTP://127.0.0.1:0"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    broker = BrokerProcess(tmp_path_factory.mktemp("data"), settings=SETTINGS).start()
    yield broker
    broker.kill()


@pytest.fixture
def wire(broker: BrokerProcess) -> Iterator[Wire]:
    with Wire(broker.port) as wire:
        yield wire


def create(wire: Wire, name: str, *, partitions: int = 1, **settings: str) -> None:
    """Create a topic, and configure the share group of the same name."""
    wire.create_with(name, partitions=partitions)
    configure(wire, name, share_auto_offset_reset="earliest", **settings)


def test_a_waiting_fetch_gets_a_released_record_when_its_backoff_ends(broker: BrokerProcess, wire: Wire) -> None:
    create(wire, "retried", ottla_share_retry_backoff_ms="200")
    wire.produce("retried", b"job")
    with Sharer(broker, "retried", "retried") as member:
        assert member.fetch() == [(0, 0, 1)]
        released_s = time.monotonic()
        assert member.acknowledge(0, 0, RELEASE) is ErrorCode.NONE
        assert member.fetch(max_wait_ms=50_000) == [(0, 0, 2)]
        assert 0.2 <= time.monotonic() - released_s < 40


def test_librdkafka_gets_the_backoff(broker: BrokerProcess, wire: Wire) -> None:
    confluent_kafka = import_where_declared("confluent_kafka")
    create(wire, "rdkafka", ottla_share_retry_backoff_ms="300", ottla_share_assign_all_partitions="true")
    wire.produce("rdkafka", b"job")
    settings = {"bootstrap.servers": broker.bootstrap_servers, "share.acknowledgement.mode": "explicit"}
    with closing(confluent_kafka.ShareConsumer(settings | {"group.id": "rdkafka"})) as consumer:
        consumer.subscribe(["rdkafka"])
        first = wait_until(lambda: list(consumer.poll(0.1)))[0]
        released_s = time.monotonic()
        consumer.acknowledge(first, confluent_kafka.AcknowledgeType.RELEASE)
        again = wait_until(lambda: list(consumer.poll(0.1)))[0]
        assert (again.value(), again.delivery_count()) == (b"job", 2)
        assert time.monotonic() - released_s >= 0.3


def test_figures_with_and_without_members(broker: BrokerProcess, wire: Wire) -> None:
    create(wire, "counted", ottla_share_retry_backoff_ms="600000")
    hour_ago_ms = int(time.time() * 1000) - 3_600_000
    wire.produce_batch("counted", build_batch([(None, b"job", hour_ago_ms + i * 600_000, ()) for i in range(6)]))
    before = deliveries(wire, "counted", "counted")
    assert (before.waiting, before.discarded, before.last_discard_age_ms) == (6, 0, -1)
    assert 3_600_000 <= before.oldest_age_ms < 3_700_000
    with Sharer(broker, "counted", "counted") as member:
        assert member.fetch(max_records=4, is_strict=True) == [(0, 3, 1)]
        for offset, kind in enumerate((ACCEPT, REJECT, RELEASE)):
            assert member.acknowledge(offset, offset, kind) is ErrorCode.NONE
        found = deliveries(wire, "counted", "counted")
        assert (found.waiting, found.acquired, found.in_backoff, found.discarded) == (2, 1, 1, 1)
        assert 2_400_000 <= found.oldest_age_ms < 2_500_000
    wait_until(lambda: deliveries(wire, "counted", "counted").in_backoff == 2)
    labels = 'group="counted",topic="counted",partition="0"'
    page = metrics_page(broker)
    assert f'ottla_share_unfinished_records{{{labels},state="in_backoff"}} 2\n' in page
    assert f"ottla_share_partition_discarded_records_total{{{labels}}} 1\n" in page
    assert "share_records_discarded group=counted topic=counted partition=0 offset=1" in broker.output_path.read_text()


def test_a_queue_has_metrics_before_its_first_worker(broker: BrokerProcess, wire: Wire) -> None:
    configure(wire, "idle", share_auto_offset_reset="earliest")
    wire.create_with("idle", **{QUEUE_GROUP: "idle"})
    wire.produce("idle", b"a", b"b")
    line = 'ottla_share_unfinished_records{group="idle",topic="idle",partition="0",state="waiting"} 2\n'
    wait_until(lambda: line in metrics_page(broker))


def test_a_dead_letter_has_the_original_headers_first(broker: BrokerProcess, wire: Wire) -> None:
    wire.create_with("dlq.copied", errors_deadletterqueue_group_enable="true", max_message_bytes="2000")
    copies = {"errors.deadletterqueue.copy.record.enable": "true", "ottla.deadletterqueue.copy.headers.enable": "true"}
    create(wire, "copied", errors_deadletterqueue_topic_name="dlq.copied", **copies)
    headers = [("a", b"1"), ("a", None), (COPIED_HEADERS, b"7")]
    wire.produce_batch("copied", build_batch([(None, None, 0, headers), (b"k", b"v", 0, [("large", bytes(3000))])]))
    with Sharer(broker, "copied", "copied") as member:
        assert member.fetch() == [(0, 1, 1)]
        assert member.acknowledge(0, 1, REJECT) is ErrorCode.NONE

    def letters() -> list[Any]:
        return [record for batch in decode_batches(wire.fetch("dlq.copied").records or b"") for record in batch.records]

    wait_until(lambda: len(letters()) == 2)
    complete, too_large = letters()
    assert list(complete[4][:3]) == headers
    assert list(complete[4][-2:]) == [("__dlq.errors.message", b"Offset rejected by client."), (COPIED_HEADERS, b"3")]
    assert (too_large[2], too_large[3], len(too_large[4])) == (None, None, 6)


def assignment(wire: Wire, group: str, member_id: str) -> list[int]:
    request = ShareGroupHeartbeatRequest(group_id=group, member_id=member_id, subscribed_topic_names=(group,))
    topics = wire.request(ApiKey.SHARE_GROUP_HEARTBEAT, 1, request).assignment.topic_partitions
    return [partition for topic in topics for partition in topic.partitions]


def test_all_partitions_are_assigned_to_every_member_while_that_is_configured(
    broker: BrokerProcess, wire: Wire
) -> None:
    create(wire, "shared", partitions=2)
    with Sharer(broker, "shared", "shared"):
        for value, count in (("false", 1), ("true", 2), ("false", 1)):
            configure(wire, "shared", ottla_share_assign_all_partitions=value)
            assert len(assignment(wire, "shared", "second")) == count


@pytest.mark.parametrize("change", ["added", "recreated"])
def test_a_new_partition_of_a_running_group_is_delivered_from_its_start(
    broker: BrokerProcess, wire: Wire, change: str
) -> None:
    """Although the group starts at the latest offset (KAFKA-20742)."""
    wire.create(change)
    wire.produce(change, b"before the group")
    with Sharer(broker, change, change) as first:
        assert first.fetch(max_wait_ms=0) == []
        partition = int(change == "added")
        if change == "added":
            topics = (CreatePartitionsTopic(name=change, count=2, assignments=None),)
            request = CreatePartitionsRequest(topics=topics, timeout_ms=30_000)
            assert wire.request(ApiKey.CREATE_PARTITIONS, 3, request).results[0].error_code is ErrorCode.NONE
        else:
            wire.delete(change)
            wire.create(change)
        wait_until(lambda: wire.produce(change, *[b"job"] * 20, partition=partition).error_code is ErrorCode.NONE)
        wait_until(lambda: partition in assignment(wire, change, first.member_id))
        with Sharer(broker, change, change, partition=partition) as second:
            assert second.fetch(max_wait_ms=0) == [(0, 19, 1)]


@pytest.mark.parametrize("compression", ["none", "zstd"])
def test_a_strict_limit_gets_only_its_records_of_a_large_batch(
    broker: BrokerProcess, wire: Wire, compression: str
) -> None:
    name = f"sliced-{compression}"
    create(wire, name)
    for base in (0, 600):
        jobs = [(b"k", b"%0100d" % at, 1000 + at, [("at", b"%d" % at)]) for at in range(base, base + 600)]
        wire.produce_batch(name, build_batch(jobs, compression=compression))
    with Sharer(broker, name, name) as member:
        offsets: list[int] = []
        while len(offsets) < 1200:
            member.begin_fetch(max_records=70, is_strict=True)
            found = member.end_fetch()
            acquired = [at for one in found.acquired_records for at in range(one.first_offset, one.last_offset + 1)]
            records = [record for batch in decode_batches(found.records or b"") for record in batch.records]
            assert [(*record[:4], list(record[4])) for record in records] == [
                (at, 1000 + at, b"k", b"%0100d" % at, [("at", b"%d" % at)]) for at in acquired
            ]
            offsets += acquired
        assert offsets == list(range(1200))
