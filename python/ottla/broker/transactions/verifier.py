"""Verification of the transactional Produce requests that the data plane holds back.

A transaction's first batch in a partition waits until the coordinator confirms that the partition is part of the
transaction. Before Produce v12, the client adds the partition and the broker verifies it; from v12 on, the broker adds
it (KIP-890). Records never reach this module, and later requests of the open transaction need no verification.

Source: Kafka's `ReplicaManager.handleProduceAppend` and `AddPartitionsToTxnManager`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

import trio

from ottla.broker.clock import now_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.observability.event_log import EventLog
from ottla.broker.tasks import start_unless_stopped
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane, Unverified

log = EventLog("transaction_verifier")

TopicPartition: TypeAlias = tuple[str, int]

PRODUCE_ADDS_FROM: Final = 12
"""The first version of Produce that implicitly adds its partitions to the transaction."""
PRODUCE_ABORTABLE_FROM: Final = 11
"""The first version of Produce that supports TRANSACTION_ABORTABLE."""
OFFSETS_ADD_FROM: Final = 5
"""Like `PRODUCE_ADDS_FROM`, for TxnOffsetCommit."""
OFFSETS_ABORTABLE_FROM: Final = 4

_TRANSIENT: Final = frozenset(
    {
        ErrorCode.NETWORK_EXCEPTION,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.OPERATION_NOT_ATTEMPTED,  # Another partition in the same request is not yet known to the coordinator.
    }
)


class AddPartitions(Protocol):
    """The interface that verification needs from the transaction coordinator."""

    async def __call__(
        self,
        transactional_id: str,
        producer_id: int,
        producer_epoch: int,
        partitions: Collection[TopicPartition],
        *,
        verify_only: bool,
    ) -> Mapping[TopicPartition, ErrorCode]:
        """Add partitions to a transaction, or verify that they are part of it. May raise `KafkaError`."""


def transaction_error(error: ErrorCode, *, knows_abortable: bool) -> ErrorCode:
    """Map the coordinator's error for a partition to the error for the producer."""
    if error is ErrorCode.PRODUCER_FENCED:
        return ErrorCode.INVALID_PRODUCER_EPOCH  # Produce clients expect this error instead of PRODUCER_FENCED
    if error is ErrorCode.TRANSACTION_ABORTABLE and not knows_abortable:
        return ErrorCode.INVALID_TXN_STATE
    if error is ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
        return ErrorCode.INVALID_TXN_STATE
    return error


def produce_error(error: ErrorCode, *, version: int) -> tuple[ErrorCode, str | None]:
    """Map the coordinator's error to the error code and message for a Produce response of this version."""
    known = transaction_error(error, knows_abortable=version >= PRODUCE_ABORTABLE_FROM)
    if known is ErrorCode.INVALID_TXN_STATE:
        return known, "The partition was not added to the transaction."
    is_concurrent = known is ErrorCode.CONCURRENT_TRANSACTIONS and version < PRODUCE_ADDS_FROM
    if known in _TRANSIENT or is_concurrent:
        # Older clients retry this error correctly, without first refreshing their metadata.
        return ErrorCode.NOT_ENOUGH_REPLICAS, f"The transaction could not be verified: {known.name}."
    return known, None


class TransactionVerifier:
    """Serves the data plane's verification requests, each in a separate task."""

    def __init__(
        self,
        plane: DataPlane,
        add_partitions: AddPartitions,
        *,
        config: Callable[[], BrokerConfig],
    ) -> None:
        """Initialize the verifier. `config` returns the current broker configuration."""
        self._plane = plane
        self._add_partitions = add_partitions
        self._config = config
        self._nursery: trio.Nursery | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self.configure(self._config())
            task_status.started()
            await trio.sleep_forever()

    def configure(self, config: BrokerConfig) -> None:
        """Apply changed settings."""
        if self._nursery is not None:
            self._plane.verify_transactions(verifies=config.boolean("transaction.partition.verification.enable"))

    def start(self, unverified: Iterable[Unverified]) -> None:
        """Start verifying the requests that the data plane holds back."""
        assert self._nursery is not None, "nothing is held back before the verifier runs"
        for request in unverified:
            start_unless_stopped(self._nursery, self._verify, request)

    async def _verify(self, request: Unverified) -> None:
        session_id, request_id, version, transactional_id, producer_id, producer_epoch, partitions = request

        try:
            answers = await add_or_verify_partitions(
                self._add_partitions,
                transactional_id,
                producer_id,
                producer_epoch,
                partitions,
                adds=version >= PRODUCE_ADDS_FROM,
                config=self._config(),
            )
        except Exception as error:
            log.error("verification_failed", transactional_id=transactional_id, error=error)
            answers = dict.fromkeys(partitions, ErrorCode.UNKNOWN_SERVER_ERROR)
        refused = [
            (*at, *produce_error(error, version=version))
            for at, error in answers.items()
            if error is not ErrorCode.NONE
        ]
        self._plane.verified(session_id, request_id, refused)


async def add_or_verify_partitions(
    add_partitions: AddPartitions,
    transactional_id: str,
    producer_id: int,
    producer_epoch: int,
    partitions: Collection[TopicPartition],
    *,
    adds: bool,
    config: BrokerConfig,
) -> Mapping[TopicPartition, ErrorCode]:
    """Add partitions to a transaction, or only verify them if `adds` is False. Return the result of each.

    Adding retries briefly while the previous transaction is still completing, which is cheaper than making the client
    resend its records.
    """
    timeout_ms = config.integer("add.partitions.to.txn.retry.backoff.max.ms")
    backoff_ms = config.integer("add.partitions.to.txn.retry.backoff.ms")
    started_ms = now_ms()
    while True:
        try:
            found = await add_partitions(
                transactional_id, producer_id, producer_epoch, partitions, verify_only=not adds
            )
            answers = {at: found.get(at, ErrorCode.INVALID_TXN_STATE) for at in partitions}
        except KafkaError as error:
            answers = dict.fromkeys(partitions, error.code)
        is_concurrent = adds and ErrorCode.CONCURRENT_TRANSACTIONS in answers.values()
        if not is_concurrent or now_ms() - started_ms >= timeout_ms:
            return answers
        await trio.sleep(backoff_ms / 1000)
