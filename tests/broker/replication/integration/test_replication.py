"""Three in-process data planes that replicate over real sockets. The test acts as the controller."""

from __future__ import annotations

import select
import socket
import threading
import time
import uuid
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from ottla._native import DataPlane, build_batch, decode_batches
from ottla._protocol.header import decode_response_frame, encode_request_frame
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic, PartitionData, ReplicaState
from ottla._protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    TopicProduceData,
)
from ottla._protocol.versions import ApiKey
from ottla.broker.rpc.frames import framed
from ottla.broker.storage.data_dirs import open_data_dirs
from ottla.errors import ErrorCode
from tests.kit.native_lab import now_ms, wall_ms
from tests.kit.waiting import wait_until

SECONDS_MAX = 30.0
TOPIC, TOPIC_ID = "t", uuid.UUID(int=7)
OPTIONS = {
    "replica.lag.time.max.ms": "600000",
    "broker.session.timeout.ms": "600000",
    "replica.fetch.backoff.ms": "100",
}
KINDS = {
    "": {},
    "quiet": {"replica.fetch.wait.max.ms": "600000", "replica.socket.timeout.ms": "600000"},
    "impatient": {"replica.lag.time.max.ms": "3000"},
    "watchful": {"broker.session.timeout.ms": "2000", "replica.fetch.wait.max.ms": "100"},
}
"""In a quiet broker neither a tick nor the end of a follower's wait wakes the I/O thread."""


class Broker:
    """A data plane behind a listener, served by a thread."""

    def __init__(self, node_id: int, directory: Path, kind: str, threads: int) -> None:
        self._is_quiet = kind == "quiet"
        self.node_id, self.broker_epoch = node_id, 10 + node_id
        open_data_dirs([str(directory)], node_id=node_id)
        options = OPTIONS | KINDS[kind] | {"num.network.threads": str(threads)}
        self.plane = DataPlane(broker_id=node_id, log_dirs=[str(directory)], options=options)
        config = {"min.insync.replicas": "2"}
        self.partition = self.plane.create_partition(
            TOPIC, 0, topic_id=TOPIC_ID.bytes, config=config, wall_ms=wall_ms()
        )
        listener = socket.create_server(("127.0.0.1", 0))
        listener.setblocking(False)
        self.port: int = listener.getsockname()[1]
        self.plane.start(time.monotonic_ns())
        self.plane.listen(listener.detach(), "PLAINTEXT")
        self._is_over = False
        self._thread = threading.Thread(target=self._serve, name=f"broker-{node_id}")
        self._thread.start()

    def _serve(self) -> None:
        while not self._is_over:
            select.select([self.plane.fileno()], [], [], 0.1)
            requests = self.plane.take()[2]
            assert not requests
            if not self._is_quiet:
                self.plane.tick(now_ms(), wall_ms())
            time.sleep(0.01)

    def close(self) -> None:
        if not self._is_over:
            self._is_over = True
            self._thread.join()
            self.plane.stop()
            self.plane.close(now_ms(), wall_ms())

    def lead(self, epoch: int, isr: Sequence[int], *, partition_epoch: int) -> None:
        clocks = {"now_ms": now_ms(), "wall_ms": wall_ms()}
        self.plane.lead(
            TOPIC, [0], leader_epoch=epoch, partition_epoch=partition_epoch, replicas=[1, 2, 3], isr=isr, **clocks
        )

    def follow(self, leader_id: int, epoch: int, *, partition_epoch: int) -> None:
        clocks = {"now_ms": now_ms(), "wall_ms": wall_ms()}
        self.plane.follow(
            TOPIC, [0], leader_id=leader_id, leader_epoch=epoch, partition_epoch=partition_epoch, **clocks
        )

    def isr_change(self) -> list[int]:
        """Return the next ISR that this leader proposes."""
        assert select.select([self.plane.replication_fileno()], [], [], SECONDS_MAX)[0], "it requests none"
        ((topic, _, _, _, isr),) = self.plane.take_isr_changes()
        assert topic == TOPIC
        assert all(epoch == 10 + node_id for node_id, epoch in isr)
        return [node_id for node_id, _ in isr]

    def _request(self, api: ApiKey, version: int, message: object) -> Any:
        with socket.create_connection(("127.0.0.1", self.port), timeout=SECONDS_MAX) as client:
            client.sendall(framed(encode_request_frame(api, version, message, correlation_id=1)))
            with client.makefile("rb") as stream:
                return decode_response_frame(api, version, stream.read(int.from_bytes(stream.read(4)))).message

    def produce(self, *values: bytes, acks: int = -1) -> PartitionProduceResponse:
        records = build_batch([(None, value, wall_ms(), []) for value in values])
        data = TopicProduceData(name=TOPIC, partition_data=(PartitionProduceData(index=0, records=records),))
        request = ProduceRequest(acks=acks, timeout_ms=60_000, topic_data=(data,))
        response: PartitionProduceResponse = (
            self._request(ApiKey.PRODUCE, 8, request).responses[0].partition_responses[0]
        )
        return response

    def fetch(self, offset: int) -> PartitionData:
        wanted = FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20)
        topic = FetchTopic(topic=TOPIC, partitions=(wanted,))
        response = self._request(ApiKey.FETCH, 11, FetchRequest(max_wait_ms=100, min_bytes=1, topics=(topic,)))
        data: PartitionData = response.responses[0].partitions[0]
        return data

    def fetch_as(self, node_id: int, broker_epoch: int, offset: int, *, log_start_offset: int = -1) -> PartitionData:
        wanted = FetchPartition(
            partition=0, fetch_offset=offset, log_start_offset=log_start_offset, partition_max_bytes=1 << 20
        )
        follower = ReplicaState(replica_id=node_id, replica_epoch=broker_epoch)
        request = FetchRequest(replica_state=follower, topics=(FetchTopic(topic_id=TOPIC_ID, partitions=(wanted,)),))
        data: PartitionData = self._request(ApiKey.FETCH, 15, request).responses[0].partitions[0]
        return data

    def read(self) -> list[bytes]:
        """All values that a consumer sees."""
        values: list[bytes] = []
        while True:
            data = self.fetch(len(values))
            assert data.error_code is ErrorCode.NONE
            batches = decode_batches(data.records or b"")
            if not batches:
                return values
            values += [record[3] or b"" for batch in batches for record in batch.records]


@pytest.fixture(params=[1, 4], ids=["1 thread", "4 threads"])
def threads(request: pytest.FixtureRequest) -> int:
    return int(request.param)


@pytest.fixture
def brokers(tmp_path: Path, threads: int, request: pytest.FixtureRequest) -> Iterator[dict[int, Broker]]:
    kind = getattr(request, "param", "")
    with ExitStack() as stack:
        brokers = {}
        for node_id in (1, 2, 3):
            brokers[node_id] = Broker(node_id, tmp_path / str(node_id), kind, threads)
            stack.callback(brokers[node_id].close)
        for broker in brokers.values():
            broker.plane.set_peers({b.node_id: ("127.0.0.1", b.port, b.broker_epoch) for b in brokers.values()})
        brokers[1].lead(0, [1, 2, 3], partition_epoch=0)
        for follower in (brokers[2], brokers[3]):
            follower.follow(1, 0, partition_epoch=0)
        yield brokers


@pytest.mark.parametrize("brokers", ["quiet"], indirect=True)
def test_the_fetch_of_the_last_follower_completes_the_produce_request(brokers: dict[int, Broker]) -> None:
    for _ in range(20):
        assert brokers[1].produce(b"x").error_code is ErrorCode.NONE


def test_acknowledged_records_survive_their_leader(brokers: dict[int, Broker]) -> None:
    values = [b"%d" % number for number in range(50)]
    for value in values:
        assert brokers[1].produce(value).error_code is ErrorCode.NONE
    assert all(brokers[node_id].partition.offsets().log_end_offset == 50 for node_id in (2, 3))
    assert brokers[2].produce(b"x").error_code is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert brokers[2].fetch(0).high_watermark >= 49, "a follower serves consumers, too, as far as it knows"

    brokers[1].close()
    brokers[2].lead(1, [2, 3], partition_epoch=1)
    brokers[3].follow(2, 1, partition_epoch=1)
    assert brokers[2].produce(b"after").error_code is ErrorCode.NONE
    assert brokers[2].read() == [*values, b"after"]


def test_a_deposed_leader_truncates_unreplicated_records_and_rejoins(brokers: dict[int, Broker]) -> None:
    assert brokers[1].produce(b"kept").error_code is ErrorCode.NONE
    # Broker 2 becomes the leader and broker 3 follows it, but the old leader is not notified.
    brokers[2].lead(1, [2, 3], partition_epoch=1)
    brokers[3].follow(2, 1, partition_epoch=1)
    assert brokers[1].produce(b"lost", acks=1).error_code is ErrorCode.NONE
    waiting: list[PartitionProduceResponse] = []
    producer = threading.Thread(target=lambda: waiting.append(brokers[1].produce(b"lost, too")))
    producer.start()
    wait_until(lambda: brokers[1].partition.offsets().log_end_offset == 3)
    assert brokers[2].produce(b"new").error_code is ErrorCode.NONE

    brokers[1].follow(2, 1, partition_epoch=1)
    assert brokers[1].produce(b"late").error_code is ErrorCode.NOT_LEADER_OR_FOLLOWER
    producer.join(SECONDS_MAX)
    assert waiting[0].error_code is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert sorted(brokers[2].isr_change()) == [1, 2, 3]
    brokers[2].lead(1, [1, 2, 3], partition_epoch=2)
    assert brokers[2].produce(b"for all").error_code is ErrorCode.NONE

    brokers[1].lead(2, [1, 2, 3], partition_epoch=3)
    for follower in (brokers[2], brokers[3]):
        follower.follow(1, 2, partition_epoch=3)
    assert brokers[1].produce(b"last").error_code is ErrorCode.NONE
    assert brokers[1].read() == [b"kept", b"new", b"for all", b"last"]


@pytest.mark.parametrize("count", [2, 3, 5])
def test_an_empty_replica_from_before_an_accepted_loss_fetches_all_records(
    brokers: dict[int, Broker], count: int
) -> None:
    returning, leader = brokers[1], brokers[2]
    assert returning.produce(b"old", b"old", b"old").error_code is ErrorCode.NONE
    returning.partition.delete_records(3)
    for broker in (leader, brokers[3]):
        broker.plane.delete_partition(TOPIC, 0, now_ms(), wall_ms())
        broker.plane.create_partition(TOPIC, 0, topic_id=TOPIC_ID.bytes, config={}, wall_ms=wall_ms())
    leader.lead(1, [2], partition_epoch=1)
    values = [b"%d" % number for number in range(count)]
    for value in values:
        assert leader.produce(value).error_code is ErrorCode.NONE

    returning.follow(2, 1, partition_epoch=1)
    assert sorted(leader.isr_change()) == [1, 2]
    offsets = returning.partition.offsets()
    assert (offsets.log_start_offset, offsets.log_end_offset) == (0, count)
    wait_until(lambda: returning.read() == values)


def test_a_known_follower_whose_retention_ran_ahead_keeps_its_offset(brokers: dict[int, Broker]) -> None:
    leader, epoch = brokers[1], brokers[3].broker_epoch
    assert leader.produce(b"a", b"b").error_code is ErrorCode.NONE
    brokers[3].close()
    leader.lead(0, [1, 2], partition_epoch=1)
    assert leader.fetch_as(3, epoch, 2, log_start_offset=2).diverging_epoch.end_offset == -1
    assert sorted(leader.isr_change()) == [1, 2, 3]


def test_a_follower_learns_the_high_watermark_that_came_with_a_truncation(brokers: dict[int, Broker]) -> None:
    """A fetch session reports each high watermark once."""
    brokers[3].follow(2, 1, partition_epoch=1)
    brokers[1].produce(b"committed by the next leader", acks=1)
    wait_until(lambda: brokers[2].partition.offsets().log_end_offset == 1)
    brokers[2].lead(1, [2, 3], partition_epoch=1)
    brokers[1].produce(b"dropped", acks=1)
    wait_until(lambda: brokers[2].partition.offsets().high_watermark == 1)
    brokers[1].follow(2, 1, partition_epoch=1)
    wait_until(lambda: brokers[1].partition.offsets().high_watermark == 1)
    assert brokers[1].read() == [b"committed by the next leader"]


def test_a_fetch_with_a_stale_broker_epoch_is_rejected_and_commits_nothing(brokers: dict[int, Broker]) -> None:
    brokers[3].close()
    brokers[1].produce(b"x", acks=1)
    wait_until(lambda: brokers[1].plane.replicas(TOPIC, 0)[0][1] == 1)
    assert brokers[1].fetch_as(3, brokers[3].broker_epoch - 1, 1).error_code is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert brokers[1].partition.offsets().high_watermark == 0
    assert brokers[1].fetch_as(3, brokers[3].broker_epoch, 1).high_watermark == 1


@pytest.mark.parametrize("brokers", ["watchful"], indirect=True)
def test_a_silent_follower_leaves_the_isr_once_its_last_response_can_have_arrived(brokers: dict[int, Broker]) -> None:
    brokers[1].produce(bytes(700_000))  # a fetch response of this size takes two seconds on a slow network
    brokers[3].close()
    began_s = time.monotonic()
    assert brokers[1].fetch_as(3, brokers[3].broker_epoch, 0).records
    assert brokers[1].isr_change() == [1, 2]
    assert time.monotonic() - began_s > 4


@pytest.mark.parametrize("brokers", ["impatient"], indirect=True)
def test_lagging_followers_leave_the_isr_until_too_few_remain(brokers: dict[int, Broker]) -> None:
    assert brokers[1].produce(b"a").error_code is ErrorCode.NONE
    brokers[2].close()
    # A caught-up follower stays in sync, even if dead, until the next record is appended.
    waiting: list[PartitionProduceResponse] = []
    producer = threading.Thread(target=lambda: waiting.append(brokers[1].produce(b"b")))
    producer.start()
    assert brokers[1].isr_change() == [1, 3]
    assert not waiting
    brokers[1].lead(0, [1, 3], partition_epoch=1)
    producer.join(SECONDS_MAX)
    assert waiting[0].error_code is ErrorCode.NONE

    brokers[3].close()
    assert brokers[1].produce(b"c", acks=1).error_code is ErrorCode.NONE
    assert brokers[1].isr_change() == [1]
    brokers[1].lead(0, [1], partition_epoch=2)
    assert brokers[1].produce(b"d").error_code is ErrorCode.NOT_ENOUGH_REPLICAS
    assert brokers[1].produce(b"e", acks=1).error_code is ErrorCode.NONE
    assert brokers[1].read() == [b"a", b"b"]
