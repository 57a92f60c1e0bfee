"""Requests that arrive after the data plane has a new leader epoch, but before the coordinators learn of it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla._common.topics import CONSUMER_OFFSETS, TRANSACTION_STATE
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from ottla._protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import now_ms, wall_ms
from ottla.errors import ErrorCode
from ottla.testing.broker import EmbeddedBroker
from tests.kit.transactional_writes import Table
from tests.kit.wire import Wire

ONE_SHARD_EACH = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}


@pytest.fixture
def table() -> Table:
    return Table()


@pytest.fixture
def broker(data_dir: Path, table: Table) -> Iterator[EmbeddedBroker]:
    embedded = EmbeddedBroker(data_dir, settings=ONE_SHARD_EACH)
    embedded.server.add_partitions = table
    with embedded:
        yield embedded


@pytest.fixture
def wire(broker: EmbeddedBroker) -> Iterator[Wire]:
    with Wire(broker.port) as connected:
        connected.create("t")
        for key_type in (0, 1):
            connected.request(ApiKey.FIND_COORDINATOR, 3, FindCoordinatorRequest(key="k", key_type=key_type))
        yield connected


def bump_leader_epoch(broker: EmbeddedBroker, topic: str) -> None:
    plane = broker.server.plane
    assert plane is not None
    plane.set_leadership(topic, 0, 100, now_ms(), wall_ms())


def commit_in_transaction(wire: Wire) -> object:
    topic = TxnOffsetCommitRequestTopic(name="t", partitions=(TxnOffsetCommitRequestPartition(committed_offset=1),))
    request = TxnOffsetCommitRequest(transactional_id="tx", group_id="g", producer_id=7, topics=(topic,))
    return wire.request(ApiKey.TXN_OFFSET_COMMIT, 5, request).topics[0].partitions[0].error_code


def test_an_offset_commit_gets_not_coordinator(broker: EmbeddedBroker, wire: Wire) -> None:
    bump_leader_epoch(broker, CONSUMER_OFFSETS)
    topic = OffsetCommitRequestTopic(name="t", partitions=(OffsetCommitRequestPartition(committed_offset=1),))
    response = wire.request(ApiKey.OFFSET_COMMIT, 8, OffsetCommitRequest(group_id="g", topics=(topic,)))
    assert response.topics[0].partitions[0].error_code is ErrorCode.NOT_COORDINATOR


def test_a_transactional_offset_commit_gets_not_coordinator(broker: EmbeddedBroker, wire: Wire) -> None:
    bump_leader_epoch(broker, CONSUMER_OFFSETS)
    assert commit_in_transaction(wire) is ErrorCode.NOT_COORDINATOR


def test_a_transactional_producer_gets_not_coordinator(broker: EmbeddedBroker, wire: Wire) -> None:
    bump_leader_epoch(broker, TRANSACTION_STATE)
    request = InitProducerIdRequest(transactional_id="tx", transaction_timeout_ms=10_000)
    assert wire.request(ApiKey.INIT_PRODUCER_ID, 4, request).error_code is ErrorCode.NOT_COORDINATOR


@pytest.mark.parametrize(
    ("verified", "reported"),
    [
        (ErrorCode.NETWORK_EXCEPTION, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS),
        (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.COORDINATOR_NOT_AVAILABLE),
        (ErrorCode.TRANSACTION_ABORTABLE, ErrorCode.TRANSACTION_ABORTABLE),
    ],
    ids=["unreachable", "timeout", "rejected"],
)
def test_a_failed_verification_is_translated_for_a_transactional_offset_commit(
    wire: Wire, table: Table, verified: ErrorCode, reported: ErrorCode
) -> None:
    table.errors = [verified]
    assert commit_in_transaction(wire) is reported
