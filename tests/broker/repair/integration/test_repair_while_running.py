"""Corruption that appears in a running cluster, and records that an unclean election takes from a replica."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla import embedded
from ottla._common.storage_conditions import ConditionKind
from ottla._native import build_batch
from ottla._protocol.messages.read_replica import ReadReplicaRequest
from ottla._protocol.versions import ApiKey
from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Producer
from ottla.errors import ErrorCode
from ottla.testing.embedded_cluster import EmbeddedCluster
from tests.kit.commands import Ottla
from tests.kit.operating import create_topic
from tests.kit.replicas import (
    SEGMENTED,
    VALUES,
    conditions,
    fill,
    flip_bit,
    segments,
    served_values,
    stored_values,
    wait_served,
    wait_whole,
)
from tests.kit.thresholds import Limits
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster() -> Iterator[EmbeddedCluster]:
    with embedded(brokers=3) as cluster:
        yield cluster


@pytest.mark.parametrize(
    ("batch", "byte"),
    [
        pytest.param(1, 100, id="record"),
        pytest.param(1, 7, id="base-offset"),
        pytest.param(3, 7, id="base-offset-of-last-batch"),
        pytest.param(1, 10, id="length"),
        pytest.param(0, 14, id="leader-epoch"),
    ],
)
def test_a_new_replica_catches_up_with_a_leader_that_has_a_flipped_bit(
    cluster: EmbeddedCluster, batch: int, byte: int
) -> None:
    topic = f"flipped-{batch}-{byte}"
    fill(cluster, topic, (1, 2))
    flip_bit(segments(cluster.brokers[1], topic)[1], batch=batch, byte=byte)
    cluster.admin.replicas.reassign({TopicPartition(topic, 0): [1, 2, 3]})
    wait_served(cluster.brokers[3], topic, VALUES)
    wait_whole(cluster, topic)
    assert [each.kind for each in conditions(cluster.brokers[1], topic)] == [ConditionKind.REPAIRED]


def test_a_repair_of_more_than_one_piece_survives_a_restart(cluster: EmbeddedCluster, limits: Limits) -> None:
    piece_bytes = limits.lower("broker.repair.core.repair.PIECE_BYTES", 40_000)
    limits.lower("broker.repair.api.READ_BYTES_MAX", 10_000)
    topic, one = f"pieces-{piece_bytes}", cluster.brokers[1]
    values = [b"%04d" % number * (piece_bytes // 400) for number in range(250)]
    create_topic(cluster.bootstrap_servers, NewTopic(name=topic, assignments=[(1, 2)], configs={"retention.ms": "-1"}))
    with Wire(one.port) as wire:
        assert all(wire.produce(topic, value).error_code is ErrorCode.NONE for value in values)
    one.stop()
    segments(one, topic)[0].unlink()
    one.start()
    wait_whole(cluster, topic, values)
    assert len(conditions(one, topic)) == 3
    one.kill()
    one.start()
    wait_whole(cluster, topic, values)
    assert conditions(one, topic) == []


def test_a_compacted_replica_is_repaired_from_one_with_other_segments(cluster: EmbeddedCluster) -> None:
    one, two = cluster.brokers[1], cluster.brokers[2]
    configs = SEGMENTED | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"}
    create_topic(cluster.bootstrap_servers, NewTopic(name="compacted", assignments=[(1, 2)], configs=configs))
    keys = [b"hot" if number % 100 else b"cold %d" % number for number in range(len(VALUES))]
    with Wire(one.port) as wire:
        for start in range(0, len(VALUES), 50):
            records = [(keys[number], VALUES[number], 1_700_000_000_000, ()) for number in range(start, start + 50)]
            assert wire.produce_batch("compacted", build_batch(records)).error_code is ErrorCode.NONE
    one.stop()
    two.clock.advance(minutes=1)  # its cleaner runs
    wait_until(lambda: len(compacted := served_values(two, "compacted")) < 250 and VALUES[-1] in compacted)
    segments(one, "compacted")[1].unlink()
    one.start()
    wait_until(lambda: VALUES[-1] in served_values(one, "compacted"))
    found = served_values(one, "compacted")
    assert found == [value for value in VALUES if value in found]
    assert set(VALUES[::100]) < set(found)
    assert VALUES[250] not in found
    wait_until(lambda: [each.kind for each in conditions(one, "compacted")] == [ConditionKind.REPAIRED])


def test_a_topic_with_the_same_name_is_no_copy(cluster: EmbeddedCluster) -> None:
    fill(cluster, "recreated")
    old_id = cluster.admin.topics.describe("recreated")[0].topic_id
    cluster.admin.topics.delete(["recreated"])
    fill(cluster, "recreated")
    with Wire(cluster.brokers[2].port) as wire:
        request = ReadReplicaRequest(topic_id=old_id, end_offset=50, max_bytes=1 << 20)
        assert wire.request(ApiKey.READ_REPLICA, 0, request).error_code is ErrorCode.UNKNOWN_TOPIC_ID


def test_records_that_an_unclean_election_truncates_are_set_aside(cluster: EmbeddedCluster, ottla: Ottla) -> None:
    one, two = cluster.brokers[1], cluster.brokers[2]
    fill(cluster, "unclean", (1, 2), SEGMENTED | {"unclean.leader.election.enable": "true"})
    two.stop()
    lost = [b"lost %03d" % number * 12 for number in range(500)]
    with Wire(one.port) as wire:
        for start in range(0, len(lost), 50):
            assert wire.produce("unclean", *lost[start : start + 50]).error_code is ErrorCode.NONE
    one.stop()
    two.start()
    with Producer(two.bootstrap_servers) as producer:
        producer.send_and_wait("unclean", b"new")
    one.start()
    wait_whole(cluster, "unclean", [*VALUES, b"new"])
    reported = wait_until(lambda: conditions(one, "unclean"))
    assert {each.kind for each in reported} == {ConditionKind.SET_ASIDE}
    assert stored_values([Path(each.path) for each in reported]) == lost
    (finding,) = ottla("why", "topic", "unclean", "-b", one.bootstrap_servers, "--sample", "0", "--json").json
    assert ottla(*finding["command"].split()[1:]).out.count(b"value=lost") == len(lost)
