"""The coordinator's state for one transactional id, and its transitions.

A transition returns a new value, which is applied once its record has an offset (`records`, `machine`). This module
knows nothing about clocks, logs or requests.
See Kafka's `TransactionMetadata` and `TransactionState` (KIP-98, KIP-360, KIP-890).
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from ottla.errors import ErrorCode, KafkaError

TopicPartition: TypeAlias = tuple[str, int]

NO_PRODUCER_ID: Final = -1
NO_EPOCH: Final = -1
EPOCH_MAX: Final = 0x7FFF
LAST_EPOCH: Final = EPOCH_MAX - 1
"""The highest epoch given to a producer. One more is reserved, so that the producer can always be fenced."""
EPOCH_BUMPS_FROM: Final = 2
"""The first transaction.version in which every commit or abort bumps the producer epoch (KIP-890)."""


class TransactionState(IntEnum):
    """The transaction states, with their values in the log. Dead (6) and PrepareEpochFence (7) are never logged."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5

    @property
    def label(self) -> str:
        """The state's name in DescribeTransactions and ListTransactions."""
        return "".join(word.capitalize() for word in self.name.split("_"))


STATE_LABELS: Final = {state.label: state for state in TransactionState}
NEVER_LISTED: Final = frozenset({"Dead", "PrepareEpochFence"})
"""State names that are valid in Kafka but never occur here."""

PREPARED: Final = frozenset({TransactionState.PREPARE_COMMIT, TransactionState.PREPARE_ABORT})
IDLE_STATES: Final = frozenset(
    {TransactionState.EMPTY, TransactionState.COMPLETE_COMMIT, TransactionState.COMPLETE_ABORT}
)
"""The states in which no transaction is open or being completed."""


class Transaction(Struct, frozen=True, gc=False):
    """The producer and latest transaction of one transactional id. There may be a million."""

    producer_id: int
    timeout_ms: int
    producer_epoch: int = NO_EPOCH
    state: TransactionState = TransactionState.EMPTY
    partitions: frozenset[TopicPartition] = frozenset()
    """The partitions of the transaction that is open or being completed."""
    start_timestamp_ms: int = -1
    """When the first partition was added, in Unix milliseconds."""
    last_update_timestamp_ms: int = -1
    client_version: int = 0
    """The transaction.version that the client last followed."""
    previous_producer_id: int = NO_PRODUCER_ID
    """The producer id before the latest transition."""
    next_producer_id: int = NO_PRODUCER_ID
    """The producer id to use after this transaction, if the current id's epochs are exhausted."""
    last_producer_epoch: int = NO_EPOCH
    """The epoch that a retried request may still carry. Not written to the log."""

    @property
    def is_exhausted(self) -> bool:
        """Whether the next epoch needs a new producer id."""
        return self.producer_epoch >= LAST_EPOCH

    @property
    def is_commit(self) -> bool:
        return self.state is TransactionState.PREPARE_COMMIT

    @property
    def next_producer(self) -> tuple[int, int]:
        """The producer id and epoch after this transaction. The EndTxn response carries them before it completes."""
        if self.client_version >= EPOCH_BUMPS_FROM and self.next_producer_id != NO_PRODUCER_ID:
            return self.next_producer_id, 0
        return self.producer_id, self.producer_epoch

    def knows_producer(self, producer_id: int, epoch: int) -> bool:
        """Return whether the id and epoch in an InitProducerId request may belong to this producer."""
        return (
            self.producer_epoch == NO_EPOCH
            or producer_id in (self.producer_id, self.next_producer[0])
            # The request may be a retry after the response with the new id was lost.
            or (producer_id == self.previous_producer_id and epoch >= LAST_EPOCH)
        )

    def initialised(self, expected_epoch: int | None, timeout_ms: int, wall_ms: int) -> Transaction:
        """Return the state after the producer starts or restarts with the next epoch.

        Args:
            expected_epoch: The client's current epoch (KIP-360), or None if it has none.

        Raises:
            KafkaError: PRODUCER_FENCED.
        """
        epoch, last_epoch = self.producer_epoch + 1, NO_EPOCH
        if expected_epoch is not None:
            if self.producer_epoch in (NO_EPOCH, expected_epoch):
                last_epoch = self.producer_epoch
            elif expected_epoch == self.last_producer_epoch:
                # This is a retry: if another producer had initialized since, `last_producer_epoch` would have been
                # cleared.
                epoch, last_epoch = self.producer_epoch, self.last_producer_epoch
            else:
                raise KafkaError(ErrorCode.PRODUCER_FENCED)
        return self._reset(self.producer_id, epoch, last_epoch, timeout_ms, wall_ms)

    def rotated(self, producer_id: int, *, keeps_epoch: bool, timeout_ms: int, wall_ms: int) -> Transaction:
        """Like `initialised`, but with a new producer id because the current id's epochs are exhausted."""
        last_epoch = self.producer_epoch if keeps_epoch else NO_EPOCH
        return self._reset(producer_id, 0, last_epoch, timeout_ms, wall_ms)

    def _reset(self, producer_id: int, epoch: int, last_epoch: int, timeout_ms: int, wall_ms: int) -> Transaction:
        return replace(
            self,
            state=TransactionState.EMPTY,
            previous_producer_id=self.producer_id,
            producer_id=producer_id,
            producer_epoch=epoch,
            last_producer_epoch=last_epoch,
            timeout_ms=timeout_ms,
            partitions=frozenset(),
            start_timestamp_ms=-1,
            last_update_timestamp_ms=wall_ms,
        )

    def with_partitions(self, partitions: frozenset[TopicPartition], client_version: int, wall_ms: int) -> Transaction:
        """Return the state with these partitions added, starting a transaction if none is open."""
        return replace(
            self,
            state=TransactionState.ONGOING,
            previous_producer_id=self.producer_id,
            partitions=self.partitions | partitions,
            start_timestamp_ms=wall_ms if self.state in IDLE_STATES else self.start_timestamp_ms,
            last_update_timestamp_ms=wall_ms,
            client_version=client_version,
        )

    def prepared(
        self, *, commit: bool, client_version: int, wall_ms: int, next_producer_id: int = NO_PRODUCER_ID
    ) -> Transaction:
        """Return the state after the decision to commit or abort. Only the markers remain to be written."""
        bumps = client_version >= EPOCH_BUMPS_FROM
        return replace(
            self,
            state=TransactionState.PREPARE_COMMIT if commit else TransactionState.PREPARE_ABORT,
            previous_producer_id=self.producer_id,
            producer_epoch=min(self.producer_epoch + 1, EPOCH_MAX) if bumps else self.producer_epoch,
            last_producer_epoch=self.producer_epoch if bumps else self.last_producer_epoch,
            start_timestamp_ms=wall_ms if self.state in IDLE_STATES else self.start_timestamp_ms,
            last_update_timestamp_ms=wall_ms,
            client_version=client_version,
            next_producer_id=next_producer_id,
        )

    def fenced(self, transaction_version: int, wall_ms: int) -> Transaction:
        """Return the state after the coordinator aborts the transaction and bumps the epoch to fence the producer."""
        if transaction_version >= EPOCH_BUMPS_FROM:
            return self.prepared(commit=False, client_version=transaction_version, wall_ms=wall_ms)
        bumped = replace(self, producer_epoch=min(self.producer_epoch + 1, EPOCH_MAX), last_producer_epoch=NO_EPOCH)
        return bumped.prepared(commit=False, client_version=0, wall_ms=wall_ms)

    def completed(self, wall_ms: int) -> Transaction:
        """Return the state after all markers are written."""
        state = TransactionState.COMPLETE_COMMIT if self.is_commit else TransactionState.COMPLETE_ABORT
        producer_id, producer_epoch = self.next_producer
        return replace(
            self,
            state=state,
            previous_producer_id=self.producer_id,
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            next_producer_id=NO_PRODUCER_ID,
            partitions=frozenset(),
            last_update_timestamp_ms=wall_ms,
        )
