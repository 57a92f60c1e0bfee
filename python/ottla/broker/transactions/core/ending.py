"""Ending transactions: validation of EndTxn, and the markers to write to the partitions.

See Kafka's `TransactionCoordinator.endTransaction`, and KIP-890 for the epochs.
"""

from __future__ import annotations

from msgspec import Struct

from ottla.broker.transactions.core.transaction import (
    EPOCH_BUMPS_FROM,
    EPOCH_MAX,
    LAST_EPOCH,
    PREPARED,
    TopicPartition,
    Transaction,
    TransactionState,
)
from ottla.errors import ErrorCode, KafkaError


class PendingCompletion(Struct, frozen=True, gc=False):
    """A prepared commit or abort whose markers are to be written."""

    transactional_id: str
    producer_id: int
    producer_epoch: int
    """The epoch of the markers. With transaction version 2, this is already the bumped epoch."""
    commit: bool
    transaction_version: int
    partitions: frozenset[TopicPartition]
    decided_timestamp_ms: int
    """When the commit or abort was decided. It distinguishes consecutive transactions with the same producer epoch."""

    @classmethod
    def of(cls, transactional_id: str, transaction: Transaction) -> PendingCompletion:
        """Create the pending completion of a transaction in a prepared state."""
        assert transaction.state in PREPARED
        return cls(
            transactional_id,
            transaction.producer_id,
            transaction.producer_epoch,
            transaction.is_commit,
            transaction.client_version,
            transaction.partitions,
            transaction.last_update_timestamp_ms,
        )


def is_for_next_transaction(found: Transaction, producer_id: int, epoch: int) -> bool:
    """Return whether an EndTxn is for the transaction after the one whose markers are still being written.

    The previous EndTxn response gave the client its next epoch. If the client aborts before any record has arrived,
    that abort can follow immediately. Kafka fences it (`TransactionCoordinator.endTransaction`); here it waits.
    """
    return found.state in PREPARED and found.next_producer == (producer_id, epoch)


def check_end(found: Transaction, producer_id: int, epoch: int, *, commit: bool, client_version: int) -> bool:
    """Return True if an EndTxn starts to end a transaction, or False if it is a retry of a completed one.

    Raises:
        KafkaError: INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED, CONCURRENT_TRANSACTIONS or INVALID_TXN_STATE.
    """
    if client_version >= EPOCH_BUMPS_FROM:
        # A retry with the previous producer id: the response that carried the new id may have been lost.
        is_rotated = found.previous_producer_id == producer_id and epoch >= LAST_EPOCH and found.producer_epoch == 0
        # If a transaction times out in the last usable epoch, the client sends `EPOCH_MAX`. That epoch is reserved for
        # fencing, and is never bumped.
        is_being_ended = epoch == EPOCH_MAX == found.producer_epoch and found.state in PREPARED
        is_repeated = is_rotated or is_being_ended or found.producer_epoch == epoch + 1
        if found.producer_id != producer_id and not is_rotated:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        is_current = found.producer_epoch == epoch and found.state not in PREPARED
        may_repeat = is_repeated and found.state not in (TransactionState.ONGOING, TransactionState.EMPTY)
        if not is_current and not may_repeat:
            raise KafkaError(ErrorCode.PRODUCER_FENCED)
        # An abort without an open transaction still bumps the epoch: the producer may not know if records arrived.
        is_new = not is_repeated and (not commit or found.state is TransactionState.ONGOING)
    else:
        if found.producer_id != producer_id:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        if found.producer_epoch != epoch:
            raise KafkaError(ErrorCode.PRODUCER_FENCED)
        is_repeated = True
        is_new = found.state is TransactionState.ONGOING
    if is_new:
        return True
    repeats = TransactionState.COMPLETE_COMMIT if commit else TransactionState.COMPLETE_ABORT
    if found.state in PREPARED and found.is_commit == commit:
        raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
    if found.state is not repeats or not is_repeated:
        raise KafkaError(ErrorCode.INVALID_TXN_STATE)
    return False
