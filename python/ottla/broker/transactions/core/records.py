"""The records of `__transaction_state`: the state of each transactional id, keyed by that id.

Version 1 of the value is flexible, and is written from `transaction.version` 1 on.

Source: Apache Kafka's `TransactionLogKey` and `TransactionLogValue` schemas, and the files of a running 4.3.1
(tests/golden/transaction_state).
"""

from functools import lru_cache
from itertools import groupby
from typing import Annotated, Final

from msgspec import Struct

from ottla._protocol.schema import Int8, Int16, Int32, Int64, Wire
from ottla.broker.coordinator.core.record_schema import (
    MalformedRecord,
    RecordCodec,
    RecordType,
)
from ottla.broker.coordinator.core.shard import CoordinatorRecord
from ottla.broker.transactions.core.transaction import NO_PRODUCER_ID, TopicPartition, Transaction, TransactionState

FLEXIBLE_FROM_TRANSACTION_VERSION: Final = 1
_CACHED_PARTITIONS_MAX: Final = 64


class RecordContent(Struct, frozen=True, gc=False):
    """A decoded record. `transaction` is None in the tombstone of an expired transactional id."""

    transactional_id: str
    transaction: Transaction | None


class _Key(Struct, frozen=True, kw_only=True):
    transactional_id: str


class _Partitions(Struct, frozen=True, kw_only=True):
    topic: str
    partition_ids: tuple[Int32, ...]


class _TransactionValue(Struct, frozen=True, kw_only=True):
    producer_id: Int64
    producer_epoch: Int16
    timeout_ms: Int32
    status: Int8
    partitions: tuple[_Partitions, ...] | None
    last_update_timestamp_ms: Int64
    start_timestamp_ms: Int64
    previous_producer_id: Annotated[Int64, Wire(tag=0, since=1)] = NO_PRODUCER_ID
    next_producer_id: Annotated[Int64, Wire(tag=1, since=1)] = NO_PRODUCER_ID
    client_version: Annotated[Int16, Wire(tag=2, since=1)] = 0


_CODEC: Final = RecordCodec(RecordType(0, _Key, _TransactionValue, version_max=1, flexible_since=1))


def record(transactional_id: str, transaction: Transaction, *, transaction_version: int) -> CoordinatorRecord:
    """Build the record that stores the new state of a transactional id."""
    partitions = None
    if transaction.state is not TransactionState.EMPTY:
        is_small = len(transaction.partitions) <= _CACHED_PARTITIONS_MAX
        partitions = (_cached_by_topic if is_small else _by_topic)(transaction.partitions)
    value = _TransactionValue(
        producer_id=transaction.producer_id,
        producer_epoch=transaction.producer_epoch,
        timeout_ms=transaction.timeout_ms,
        status=int(transaction.state),
        partitions=partitions,
        last_update_timestamp_ms=transaction.last_update_timestamp_ms,
        start_timestamp_ms=transaction.start_timestamp_ms,
        previous_producer_id=transaction.previous_producer_id,
        next_producer_id=transaction.next_producer_id,
        client_version=transaction.client_version,
    )
    version = 1 if transaction_version >= FLEXIBLE_FROM_TRANSACTION_VERSION else 0
    content = RecordContent(transactional_id, transaction)
    return _CODEC.record(_Key(transactional_id=transactional_id), value, version=version, content=content)


def _by_topic(partitions: frozenset[TopicPartition]) -> tuple[_Partitions, ...]:
    by_topic = groupby(sorted(partitions), key=lambda at: at[0])
    return tuple([_Partitions(topic=t, partition_ids=tuple([i for _, i in found])) for t, found in by_topic])


_cached_by_topic: Final = lru_cache(maxsize=1_000)(_by_topic)
"""A producer's transactions usually repeat the same partitions, and each is written at least twice."""


def tombstone(transactional_id: str) -> CoordinatorRecord:
    """Build the record that deletes a transactional id."""
    return _CODEC.record(_Key(transactional_id=transactional_id), None, content=RecordContent(transactional_id, None))


def decode(key: bytes, value: bytes | None) -> RecordContent | int:
    """Decode a record, or return its kind if that is unknown.

    Raises:
        MalformedRecord: The bytes cannot be decoded.
    """
    content = _CODEC.decode(key, value)
    if isinstance(content, int):
        return content
    return RecordContent(content.key.transactional_id, None if value is None else _transaction(content.value))


def _transaction(value: _TransactionValue) -> Transaction:
    try:
        state = TransactionState(value.status)
    except ValueError as error:
        raise MalformedRecord(str(error)) from error
    partitions = () if state is TransactionState.EMPTY else value.partitions or ()
    return Transaction(
        producer_id=value.producer_id,
        producer_epoch=value.producer_epoch,
        timeout_ms=value.timeout_ms,
        state=state,
        partitions=frozenset((p.topic, index) for p in partitions for index in p.partition_ids),
        start_timestamp_ms=value.start_timestamp_ms,
        last_update_timestamp_ms=value.last_update_timestamp_ms,
        client_version=value.client_version,
        previous_producer_id=value.previous_producer_id,
        next_producer_id=value.next_producer_id,
    )
