"""Which requests are forwarded to other brokers, and which are handled locally."""

from __future__ import annotations

import uuid
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from ottla._protocol.messages import read_share_group_state as reading
from ottla._protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult,
    AddPartitionsToTxnTopicResult,
)
from ottla._protocol.messages.write_txn_markers import (
    WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersResponse,
)
from ottla._protocol.versions import ApiKey
from ottla.broker.coordinator.core.shard import TransactionEnd
from ottla.broker.metadata import last_registration
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.records import PartitionRecord, TopicRecord
from ottla.broker.metadata.last_registration import LastRegistration
from ottla.broker.share.routing import ShareStateRouter
from ottla.broker.transactions.routing import AddPartitionsRouter, MarkerRouter
from ottla.errors import ErrorCode, KafkaError

TOPIC = uuid.UUID(int=5)
IMAGE = (
    MetadataDelta()
    .replay_all(
        [
            TopicRecord(name="t", topic_id=TOPIC),
            *(
                PartitionRecord(
                    partition_id=index,
                    topic_id=TOPIC,
                    replicas=(1, 2),
                    isr=(1, 2),
                    leader=leader,
                    leader_epoch=0,
                    partition_epoch=0,
                )
                for index, leader in enumerate((1, 2, -1))
            ),
        ]
    )
    .image(offset=1, epoch=1)
)


class Peers:
    """Fake brokers that return scripted responses, or none."""

    def __init__(self, response: Any) -> None:
        self.response = response
        self.requested: list[tuple[int, ApiKey, Any]] = []

    async def request(self, broker_id: int, api: ApiKey, message: Any) -> Any:
        self.requested.append((broker_id, api, message))
        if isinstance(self.response, Exception):
            raise self.response
        return self.response


class Markers:
    def write(self, _: TransactionEnd, partitions: list[tuple[str, int]]) -> dict[tuple[str, int], ErrorCode]:
        return dict.fromkeys(partitions, ErrorCode.NONE)


@pytest.mark.parametrize(
    ("said", "means"),
    [
        (ErrorCode.NONE, ErrorCode.NONE),
        (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (None, ErrorCode.NETWORK_EXCEPTION),
    ],
)
def test_markers_go_to_the_leaders_of_partitions(said: ErrorCode | None, means: ErrorCode) -> None:
    response: Any = KafkaError(ErrorCode.NETWORK_EXCEPTION)
    if said is not None:
        result = WritableTxnMarkerPartitionResult(partition_index=1, error_code=said)
        topic = WritableTxnMarkerTopicResult(name="t", partitions=(result,))
        response = WriteTxnMarkersResponse(markers=(WritableTxnMarkerResult(producer_id=7, topics=(topic,)),))
    peers: Any = Peers(response)
    here: Any = Markers()
    markers = MarkerRouter(here, peers, node_id=1, image=lambda: IMAGE)
    end = TransactionEnd(7, 1, commit=True, coordinator_epoch=3, transaction_version=2)

    async def write() -> Any:
        return await markers.write(end, [("t", 0), ("t", 1), ("t", 2)])

    assert markers.write_here(end, [("t", 0)]) == {("t", 0): ErrorCode.NONE}
    assert markers.write_here(end, [("t", 0), ("t", 1)]) is None
    assert trio.run(write) == {("t", 0): ErrorCode.NONE, ("t", 1): means, ("t", 2): ErrorCode.LEADER_NOT_AVAILABLE}
    ((broker_id, api, request),) = peers.requested
    assert (broker_id, api) == (2, ApiKey.WRITE_TXN_MARKERS)
    assert [topic.partition_indexes for topic in request.markers[0].topics] == [(1,)]


def test_a_remote_coordinator_is_queried_about_partitions() -> None:
    class Transactions:
        def partition_for(self, _: str) -> int:
            return 4

        def leader_of(self, _: int) -> int:
            return 2

    result = AddPartitionsToTxnPartitionResult(partition_index=0, partition_error_code=ErrorCode.INVALID_TXN_STATE)
    topic = AddPartitionsToTxnTopicResult(name="t", results_by_partition=(result,))
    peers: Any = Peers(
        AddPartitionsToTxnResponse(
            results_by_transaction=(AddPartitionsToTxnResult(transactional_id="x", topic_results=(topic,)),)
        )
    )
    state_topic: Any = Transactions()
    send = AddPartitionsRouter(state_topic, peers, node_id=1)

    async def verify() -> Any:
        return await send("x", 7, 0, [("t", 0)], verify_only=True)

    assert trio.run(verify) == {("t", 0): ErrorCode.INVALID_TXN_STATE}
    assert peers.requested[0][2].transactions[0].verify_only


def test_share_states_are_collected_from_their_coordinators() -> None:
    def response(partition: int, offset: int) -> reading.ReadShareGroupStateResponse:
        result = reading.PartitionResult(partition=partition, start_offset=offset)
        return reading.ReadShareGroupStateResponse(
            results=(reading.ReadStateResult(topic_id=TOPIC, partitions=(result,)),)
        )

    class States:
        def partition_for(self, key: str) -> int:
            return int(key.rpartition(":")[2])

        def leader_of(self, partition: int) -> int:
            return (1, 2)[partition]

        async def read_share_group_state(self, request: Any) -> Any:
            ((wanted,),) = [topic.partitions for topic in request.topics]
            return response(wanted.partition, 10)

    peers: Any = Peers(response(1, 20))
    here: Any = States()
    states = ShareStateRouter(here, peers, node_id=1)
    partitions = tuple(reading.PartitionData(partition=index) for index in (0, 1))
    request = reading.ReadShareGroupStateRequest(
        group_id="g", topics=(reading.ReadStateData(topic_id=TOPIC, partitions=partitions),)
    )

    async def read() -> Any:
        return await states.read_share_group_state(request)

    (topic,) = trio.run(read).results
    assert {p.partition: p.start_offset for p in topic.partitions} == {0: 10, 1: 20}


@pytest.mark.parametrize(("loading_s", "expected"), [(1, ErrorCode.NONE), (60, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)])
def test_share_states_are_initialized_after_their_coordinator_has_loaded(loading_s: float, expected: ErrorCode) -> None:
    class States:
        def partition_for(self, key: str) -> int:
            return 0

        def leader_of(self, partition: int) -> int:
            return 1

        async def initialize_share_group_state(self, request: Any) -> Any:
            code = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS if trio.current_time() < loading_s else ErrorCode.NONE
            return SimpleNamespace(results=[SimpleNamespace(partitions=[SimpleNamespace(error_code=code)])])

    here: Any = States()
    request = SimpleNamespace(
        group_id="g", topics=[SimpleNamespace(topic_id=TOPIC, partitions=[SimpleNamespace(partition=0)])]
    )
    initialize = ShareStateRouter(here, here, node_id=1).initialize_share_group_state
    response = trio.run(initialize, request, clock=trio.testing.MockClock(autojump_threshold=0))
    assert response.results[0].partitions[0].error_code is expected


def test_a_broker_claims_a_clean_shutdown_only_if_it_lost_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start(run: int, *, registered_run: int, **found: bool) -> tuple[int, LastRegistration]:
        """Each run that registers gets ten times its number as its epoch."""
        registered: Any = SimpleNamespace(
            incarnation_id=uuid.UUID(int=registered_run), broker_epoch=10 * registered_run
        )
        last = LastRegistration(str(tmp_path))
        log_dir: Any = {"was_clean": True, "had_failed_logs": False} | found
        return last.begin(uuid.UUID(int=run), registered, [log_dir]), last

    assert start(2, registered_run=1)[0] == -1, "an empty disk"
    assert start(3, registered_run=2)[0] == 20, "killed, if only before it learned its epoch"
    assert start(4, registered_run=2)[0] == 20, "killed before it registered"
    assert start(6, registered_run=5)[0] == -1, "another disk was in use meanwhile"
    monkeypatch.setattr(last_registration, "_boot_id", lambda: "another")
    epoch, last = start(7, registered_run=6)
    assert epoch == -1, "the machine went down"
    last.end()
    monkeypatch.setattr(last_registration, "_boot_id", lambda: "a third")
    epoch, last = start(8, registered_run=7)
    assert epoch == -1, "a stop before the logs were open has synced nothing"
    last.has_opened_logs = True
    last.end()
    monkeypatch.setattr(last_registration, "_boot_id", lambda: "a fourth")
    stopped = (tmp_path / last_registration.FILE).read_text()
    assert start(9, registered_run=8, was_clean=False)[0] == -1, "a disk hung at the stop"
    (tmp_path / last_registration.FILE).write_text(stopped)
    assert start(9, registered_run=8)[0] == 80
    (tmp_path / last_registration.FILE).write_text('{"broker_epoch": 90, "is_clean": true, "boot_id": ""}')
    assert start(10, registered_run=9)[0] == 90, "of an earlier release"
    (tmp_path / last_registration.FILE).write_text("{")
    assert start(11, registered_run=10)[0] == -1
    assert start(12, registered_run=11, had_failed_logs=True)[0] == -1, "the kernel may have dropped pages"
