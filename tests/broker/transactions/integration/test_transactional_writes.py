"""Transactional records through a broker, over sockets, with a table in place of the transaction coordinator.

The table only lists the partitions of each transaction. The tests cover how partitions handle its responses, markers
and restarts.
"""

from __future__ import annotations

import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla._native import build_batch, decode_batches
from ottla._protocol.messages.describe_producers import DescribeProducersRequest, TopicRequest
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import EmbeddedBroker
from tests.kit.transactional_writes import (
    PRODUCER,
    Table,
    batch,
    end,
    produce,
    request,
    results,
    serving,
)
from tests.kit.wire import Wire


@pytest.fixture
def table() -> Table:
    return Table()


@pytest.fixture
def wire(data_dir: Path, table: Table) -> Iterator[Wire]:
    with serving(data_dir, table) as broker, Wire(broker.port) as connected:
        connected.create("t")
        yield connected


def committed(wire: Wire) -> tuple[int, list[bytes], list[tuple[int, int]]]:
    """Return the read_committed view of partition 0: last stable offset, values, aborted transactions."""
    wanted = FetchTopic(
        topic="t", partitions=(FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1 << 20),)
    )
    response = wire.request(
        ApiKey.FETCH,
        12,
        FetchRequest(max_wait_ms=0, min_bytes=0, max_bytes=1 << 20, isolation_level=1, topics=(wanted,)),
    )
    (partition,) = response.responses[0].partitions
    values = [
        value or b""
        for b in decode_batches(partition.records or b"")
        if not b.control
        for _, _, _, value, _ in b.records
    ]
    aborted = [(txn.producer_id, txn.first_offset) for txn in partition.aborted_transactions or ()]
    return partition.last_stable_offset, values, aborted


def latest(wire: Wire, isolation_level: int) -> int:
    wanted = ListOffsetsTopic(name="t", partitions=(ListOffsetsPartition(partition_index=0, timestamp=-1),))
    response = wire.request(
        ApiKey.LIST_OFFSETS, 7, ListOffsetsRequest(replica_id=-1, isolation_level=isolation_level, topics=(wanted,))
    )
    offset: int = response.topics[0].partitions[0].offset
    return offset


def test_newer_clients_have_their_partitions_added(wire: Wire, table: Table) -> None:
    assert produce(wire, batch(0), batch(0)) == [(ErrorCode.NONE, 0)] * 2
    assert produce(wire, batch(1)) == [(ErrorCode.NONE, 1)]
    assert table.requested == [("tx", [("t", 0), ("t", 1)], False)]


def test_writes_of_older_clients_are_verified_with_the_coordinator(wire: Wire, table: Table) -> None:
    table.members["tx"] = {("t", 1)}
    assert produce(wire, batch(0), batch(0), version=11) == [(ErrorCode.TRANSACTION_ABORTABLE, -1), (ErrorCode.NONE, 0)]
    assert produce(wire, batch(0), version=9) == [(ErrorCode.INVALID_TXN_STATE, -1)]
    assert [verify_only for _, _, verify_only in table.requested] == [True, True]


@pytest.mark.parametrize(
    ("responses", "version", "reported"),
    [
        (ErrorCode.PRODUCER_FENCED, 12, ErrorCode.INVALID_PRODUCER_EPOCH),
        (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, 12, ErrorCode.NOT_ENOUGH_REPLICAS),
        (ErrorCode.NOT_COORDINATOR, 11, ErrorCode.NOT_ENOUGH_REPLICAS),
        (ErrorCode.CONCURRENT_TRANSACTIONS, 11, ErrorCode.NOT_ENOUGH_REPLICAS),
        (ErrorCode.CONCURRENT_TRANSACTIONS, 12, ErrorCode.NONE),
        (ErrorCode.INVALID_PRODUCER_ID_MAPPING, 12, ErrorCode.INVALID_PRODUCER_ID_MAPPING),
    ],
)
def test_coordinator_errors_are_translated_for_producers(
    wire: Wire, table: Table, responses: ErrorCode, version: int, reported: ErrorCode
) -> None:
    table.errors = [responses]
    assert produce(wire, batch(0), version=version)[0][0] is reported


def test_pipelined_requests_keep_their_order(wire: Wire, table: Table) -> None:
    for sequence in range(5):
        wire.send(ApiKey.PRODUCE, 12, request(batch(sequence)))
    responses = [results(wire.receive(ApiKey.PRODUCE, 12)) for _ in range(5)]
    assert responses == [[(ErrorCode.NONE, i)] for i in range(5)]
    assert len(table.requested) == 1


def test_read_committed_consumers_see_only_completed_transactions(wire: Wire) -> None:
    produce(wire, batch(0, value=b"first"))
    assert committed(wire) == (0, [], [])
    assert (latest(wire, 0), latest(wire, 1)) == (1, 0)
    assert end(wire, commit=True) == [ErrorCode.NONE]
    assert committed(wire) == (2, [b"first"], [])
    produce(wire, batch(1, value=b"second"))
    assert end(wire, commit=False) == [ErrorCode.NONE]
    assert committed(wire) == (4, [b"first", b"second"], [(PRODUCER, 2)])
    assert (latest(wire, 0), latest(wire, 1)) == (4, 4)


def test_an_open_transaction_stays_open_across_a_restart(data_dir: Path, table: Table) -> None:
    with serving(data_dir, table) as broker, Wire(broker.port) as wire:
        wire.create("t")
        produce(wire, batch(0, value=b"open"))
        assert end(wire, commit=True, epoch=1, transaction_version=2) == [ErrorCode.NONE]
        produce(wire, batch(0, epoch=1, value=b"again"))
    table.requested.clear()
    with serving(data_dir, table) as broker, Wire(broker.port) as wire:
        assert committed(wire) == (2, [b"open"], [])
        wanted = DescribeProducersRequest(topics=(TopicRequest(name="t", partition_indexes=(0,)),))
        (partition,) = wire.request(ApiKey.DESCRIBE_PRODUCERS, 0, wanted).topics[0].partitions
        assert [(p.producer_epoch, p.current_txn_start_offset) for p in partition.active_producers] == [(1, 2)]
        assert produce(wire, batch(1, epoch=1)) == [(ErrorCode.NONE, 3)]
        assert table.requested == [], "it is open: no verification is needed"
        assert end(wire, commit=True, epoch=1, transaction_version=2) == [ErrorCode.INVALID_PRODUCER_EPOCH]
        assert end(wire, commit=False, epoch=2, transaction_version=2) == [ErrorCode.NONE]
        assert committed(wire) == (5, [b"open", b"again", b"v"], [(PRODUCER, 2)])


def test_metrics_report_open_and_late_transactions(data_dir: Path, table: Table) -> None:
    broker = EmbeddedBroker(data_dir, settings={"ottla.http.listeners": "HTTP://127.0.0.1:0"})
    broker.server.add_partitions = table

    def metrics() -> dict[str, float]:
        assert broker.ready.http is not None
        url = f"http://127.0.0.1:{broker.ready.http.port}/metrics"
        with urllib.request.urlopen(url, timeout=10) as page:
            lines = page.read().decode().splitlines()
        return {name: float(value) for name, _, value in (line.rpartition(" ") for line in lines if line[0] != "#")}

    def transactions() -> tuple[float, float, bool]:
        found = metrics()
        age_s = found["ottla_oldest_transaction_age_seconds"]
        open_count = found["ottla_partitions_with_open_transactions"]
        return open_count, found["ottla_partitions_with_late_transactions"], age_s > 3600

    with broker, Wire(broker.port) as wire:
        wire.create("t")
        assert transactions() == (0, 0, False)
        produce(wire, batch(0))
        assert transactions() == (1, 0, False)
        assert end(wire, commit=True) == [ErrorCode.NONE]
        assert transactions() == (0, 0, False)
        long_ago = build_batch(
            [(None, b"v", round(time.time() * 1000) - 7_200_000, ())],
            producer_id=PRODUCER,
            producer_epoch=0,
            base_sequence=1,
            transactional=True,
        )
        produce(wire, long_ago)
        assert transactions() == (1, 1, True)
