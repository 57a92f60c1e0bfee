"""Transactional writes to a broker whose transaction coordinator is a fake."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from ottla._native import build_batch
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.messages.write_txn_markers import WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import EmbeddedBroker
from tests.kit.wire import Wire

PRODUCER = 4_000
TopicPartition = tuple[str, int]


class Table:
    """Partitions by transactional id."""

    def __init__(self) -> None:
        self.members: dict[str, set[TopicPartition]] = {}
        self.requested: list[tuple[str, list[TopicPartition], bool]] = []
        self.errors: list[ErrorCode] = []
        """Errors to return first, once each."""

    async def __call__(
        self,
        transactional_id: str,
        producer_id: int,
        producer_epoch: int,
        partitions: Collection[TopicPartition],
        *,
        verify_only: bool,
    ) -> Mapping[TopicPartition, ErrorCode]:
        self.requested.append((transactional_id, list(partitions), verify_only))
        if self.errors:
            return dict.fromkeys(partitions, self.errors.pop(0))
        members = self.members.setdefault(transactional_id, set())
        if not verify_only:
            members.update(partitions)
        return {at: ErrorCode.NONE if at in members else ErrorCode.TRANSACTION_ABORTABLE for at in partitions}


def serving(data_dir: Path, table: Table) -> EmbeddedBroker:
    broker = EmbeddedBroker(data_dir, settings={"num.partitions": "2"})
    broker.server.add_partitions = table
    return broker


def batch(sequence: int, *, epoch: int = 0, value: bytes = b"v") -> bytes:
    return build_batch(
        [(None, value, round(time.time() * 1000), ())],
        producer_id=PRODUCER,
        producer_epoch=epoch,
        base_sequence=sequence,
        transactional=True,
    )


def request(*batches: bytes, transactional_id: str = "tx") -> ProduceRequest:
    data = tuple(PartitionProduceData(index=i, records=each) for i, each in enumerate(batches))
    return ProduceRequest(
        transactional_id=transactional_id,
        acks=-1,
        timeout_ms=5_000,
        topic_data=(TopicProduceData(name="t", partition_data=data),),
    )


def results(response: Any) -> list[tuple[ErrorCode, int]]:
    return [(p.error_code, p.base_offset) for t in response.responses for p in t.partition_responses]


def produce(wire: Wire, *batches: bytes, version: int = 12) -> list[tuple[ErrorCode, int]]:
    return results(wire.request(ApiKey.PRODUCE, version, request(*batches)))


def end(wire: Wire, *, commit: bool, epoch: int = 0, transaction_version: int = 0) -> list[ErrorCode]:
    marker = WritableTxnMarker(
        producer_id=PRODUCER,
        producer_epoch=epoch,
        transaction_result=commit,
        topics=(WritableTxnMarkerTopic(name="t", partition_indexes=(0,)),),
        coordinator_epoch=1,
        transaction_version=transaction_version,
    )
    response = wire.request(ApiKey.WRITE_TXN_MARKERS, 2, WriteTxnMarkersRequest(markers=(marker,)))
    return [p.error_code for m in response.markers for t in m.topics for p in t.partitions]
