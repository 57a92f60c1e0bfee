"""Work that spans brokers: a queue whose partitions, states and dead letters are on different ones."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import pytest
import trio

from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages import delete_records
from ottla._protocol.messages import describe_share_group_offsets as share_offsets
from ottla._protocol.versions import ApiKey
from ottla.client import ShareConsumer
from ottla.client._admin.topics import NewTopic
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.cluster import LocalCluster
from tests.broker.integration.test_cluster import run_query
from tests.kit.operating import create_topic, wait_formed
from tests.kit.sharer import configure, deliveries
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Broker 1 is the controller and every coordinator."""
    settings = {"group.share.assignment.interval.ms": "0", "broker.session.timeout.ms": "60000"}
    with LocalCluster(tmp_path_factory.mktemp("pair"), brokers=2, controllers=1, settings=settings) as cluster:
        wait_formed(cluster)
        create(cluster, "__consumer_offsets", [1])
        create(cluster, "__share_group_state", [1])
        yield cluster


def create(cluster: LocalCluster, name: str, replicas: list[int], **configs: str) -> None:
    topic = NewTopic(name=name, assignments=[replicas], configs=configs)
    create_topic(cluster.bootstrap_servers, topic)


def produce(wire: Wire, topic: str, *values: bytes) -> None:
    wait_until(lambda: wire.produce(topic, *values).error_code is ErrorCode.NONE)


async def reject(servers: str, wanted: bytes) -> None:
    async with ShareConsumer(servers, group_id="workers") as consumer:
        await consumer.subscribe("jobs")
        with trio.fail_after(60):
            async for record in consumer:
                assert record.value == wanted
                consumer.reject(record)
                with suppress(KafkaError):  # on an error, the record is redelivered
                    await consumer.commit()
                    return


def test_a_queue_continues_after_its_partition_moves(pair: LocalCluster) -> None:
    create(pair, "jobs", [1])
    create(pair, "dlq.jobs", [1], **{"errors.deadletterqueue.group.enable": "true"})
    group = share_offsets.DescribeShareGroupOffsetsRequestGroup(group_id="workers", topics=None)
    describe = share_offsets.DescribeShareGroupOffsetsRequest(groups=(group,))
    with Wire(pair.nodes[1].port) as one, Wire(pair.nodes[2].port) as two:

        def lag() -> int:
            return one.request(ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, 1, describe).groups[0].topics[0].partitions[0].lag

        configure(one, "workers", share_auto_offset_reset="earliest", errors_deadletterqueue_topic_name="dlq.jobs")
        produce(one, "jobs", b"first")
        trio.run(reject, pair.bootstrap_servers, b"first")
        wait_until(lambda: lag() == 0)

        run_query(pair.bootstrap_servers, lambda admin: admin.replicas.reassign({TopicPartition("jobs", 0): [2]}))
        produce(two, "jobs", b"second")
        wait_until(lambda: lag() == 1, lag)
        wait_until(lambda: deliveries(one, "workers", "jobs").waiting == 1)  # from the leader, which is broker 2
        trio.run(reject, pair.bootstrap_servers, b"second")
        wait_until(lambda: len(one.values("dlq.jobs")) == 2)


def test_a_broker_without_a_replica_redirects_clients_to_the_leader(pair: LocalCluster) -> None:
    create(pair, "elsewhere", [2])
    with Wire(pair.nodes[1].port) as wire:
        wait_until(lambda: wire.produce("elsewhere", b"").error_code is ErrorCode.NOT_LEADER_OR_FOLLOWER)
        assert wire.fetch("elsewhere").error_code is ErrorCode.NOT_LEADER_OR_FOLLOWER
        assert wire.fetch("elsewhere", partition=1).error_code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_records_are_permanently_deleted_while_a_follower_is_down(pair: LocalCluster) -> None:
    create(pair, "trimmed", [1, 2])
    partition = delete_records.DeleteRecordsPartition(partition_index=0, offset=1)
    topic = delete_records.DeleteRecordsTopic(name="trimmed", partitions=(partition,))
    with Wire(pair.nodes[1].port) as wire:
        produce(wire, "trimmed", b"a", b"b")
        pair.nodes[2].terminate()
        request = delete_records.DeleteRecordsRequest(topics=(topic,), timeout_ms=9000)
        assert wire.request(ApiKey.DELETE_RECORDS, 2, request).topics[0].partitions[0].low_watermark == 1
    pair.nodes[1].kill()
    with Wire(pair.nodes[1].start().port) as wire:
        wait_until(lambda: wire.fetch("trimmed").error_code is ErrorCode.OFFSET_OUT_OF_RANGE)
