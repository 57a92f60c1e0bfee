"""A transactional producer over one connection. Producing adds partitions implicitly, as in KIP-890."""

from __future__ import annotations

import time
from dataclasses import dataclass, field

from ottla._native import build_batch, decode_batches
from ottla._protocol.messages.end_txn import EndTxnRequest
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from tests.kit.wire import Wire

READ_COMMITTED = 1


@dataclass
class TransactionalProducer:
    wire: Wire
    name: str
    timeout_ms: int = 60_000
    producer_id: int = -1
    epoch: int = -1
    sequences: dict[tuple[str, int], int] = field(default_factory=dict)

    def init(self) -> TransactionalProducer:
        """Initialize the transactional id, which aborts any open transaction of an earlier producer."""
        find = FindCoordinatorRequest(key_type=1, coordinator_keys=(self.name,))
        found = self.wire.request(ApiKey.FIND_COORDINATOR, 4, find).coordinators[0]
        assert found.error_code is ErrorCode.NONE, found
        request = InitProducerIdRequest(
            transactional_id=self.name,
            transaction_timeout_ms=self.timeout_ms,
            producer_id=-1,
            producer_epoch=-1,
        )
        for _ in range(200):
            response = self.wire.request(ApiKey.INIT_PRODUCER_ID, 4, request)
            if response.error_code is ErrorCode.NONE:
                self.producer_id, self.epoch = response.producer_id, response.producer_epoch
                self.sequences.clear()
                return self
            assert response.error_code is ErrorCode.CONCURRENT_TRANSACTIONS, response
            time.sleep(0.01)
        raise AssertionError("the transaction before does not end")

    def produce(self, topic: str, *values: bytes, partition: int = 0, version: int = 12) -> ErrorCode:
        at = (topic, partition)
        sequence = self.sequences.get(at, 0)
        batch = build_batch(
            [(None, value, round(time.time() * 1000), ()) for value in values],
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            base_sequence=sequence,
            transactional=True,
        )
        data = TopicProduceData(name=topic, partition_data=(PartitionProduceData(index=partition, records=batch),))
        request = ProduceRequest(transactional_id=self.name, acks=-1, timeout_ms=10_000, topic_data=(data,))
        response = self.wire.request(ApiKey.PRODUCE, version, request).responses[0].partition_responses[0]
        if response.error_code is ErrorCode.NONE:
            self.sequences[at] = sequence + len(values)
        return response.error_code  # type: ignore[no-any-return]

    def send_offset(self, group: str, topic: str, offset: int) -> ErrorCode:
        """Commit an offset of partition 0 as part of the transaction."""
        partition = TxnOffsetCommitRequestPartition(partition_index=0, committed_offset=offset)
        request = TxnOffsetCommitRequest(
            transactional_id=self.name,
            group_id=group,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            topics=(TxnOffsetCommitRequestTopic(name=topic, partitions=(partition,)),),
        )
        response = self.wire.request(ApiKey.TXN_OFFSET_COMMIT, 5, request)
        return response.topics[0].partitions[0].error_code  # type: ignore[no-any-return]

    def end(self, *, commit: bool) -> ErrorCode:
        request = EndTxnRequest(
            transactional_id=self.name, producer_id=self.producer_id, producer_epoch=self.epoch, committed=commit
        )
        response = self.wire.request(ApiKey.END_TXN, 5, request)
        if response.error_code is ErrorCode.NONE:
            self.producer_id, self.epoch = response.producer_id, response.producer_epoch
            self.sequences.clear()
        return response.error_code  # type: ignore[no-any-return]


def committed_values(wire: Wire, topic: str, *, until: int, partition: int = 0, timeout_s: float = 10) -> list[bytes]:
    """Return what a read_committed consumer sees once the last stable offset has reached `until`."""
    deadline = time.monotonic() + timeout_s
    while True:
        wanted = FetchPartition(partition=partition, fetch_offset=0, partition_max_bytes=1 << 20)
        request = FetchRequest(
            max_wait_ms=0,
            min_bytes=0,
            isolation_level=READ_COMMITTED,
            topics=(FetchTopic(topic=topic, partitions=(wanted,)),),
        )
        data = wire.request(ApiKey.FETCH, 12, request).responses[0].partitions[0]
        assert data.error_code is ErrorCode.NONE, data
        if data.last_stable_offset >= until:
            break
        assert time.monotonic() < deadline, f"the last stable offset stays at {data.last_stable_offset}"
        time.sleep(0.01)
    aborted = [(a.producer_id, a.first_offset) for a in data.aborted_transactions or ()]
    batches = decode_batches(data.records or b"")
    markers = [(b.producer_id, b.base_offset) for b in batches if b.control]
    values = []
    for batch in batches:
        starts = [
            first for producer_id, first in aborted if producer_id == batch.producer_id and first <= batch.base_offset
        ]
        is_aborted = batch.transactional and any(
            not [
                at for producer_id, at in markers if producer_id == batch.producer_id and first < at < batch.base_offset
            ]
            for first in starts
        )
        if not batch.control and not is_aborted:
            values += [record[3] or b"" for record in batch.records]
    return values
