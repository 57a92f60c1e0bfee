"""Verification of the transactional Produce requests that the data plane holds back.

A transaction's first batch in a partition waits until the coordinator confirms that the partition is part of the
transaction. Before Produce v12, the client adds the partition and the broker verifies it; from v12 on, the broker adds
it (KIP-890). Records never reach this module, and later requests of the open transaction need no verification.

Source: Kafka's `ReplicaManager.handleProduceAppend` and `AddPartitionsToTxnManager`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

import trio

from ottla.broker.clock import now_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.network.pending_reply import Get, PendingReply, finished, raise_error
from ottla.broker.observability.event_log import EventLog
from ottla.broker.tasks import start_unless_stopped
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane, Unverified
    from ottla.broker.transactions.runtime import TransactionCoordinator

log = EventLog("transaction_verifier")

TopicPartition: TypeAlias = tuple[str, int]
Results: TypeAlias = Mapping[TopicPartition, ErrorCode]

PRODUCE_ADDS_FROM: Final = 12
"""The first version of Produce that implicitly adds its partitions to the transaction."""
PRODUCE_ABORTABLE_FROM: Final = 11
"""The first version of Produce that supports TRANSACTION_ABORTABLE."""
OFFSETS_ADD_FROM: Final = 5
"""Like `PRODUCE_ADDS_FROM`, for TxnOffsetCommit."""
OFFSETS_ABORTABLE_FROM: Final = 4
ADDED_BY_BROKERS: Final = 2
"""The transaction.version at which a Produce request adds its partitions to the transaction (KIP-890)."""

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
    """The interface that verification needs from a transaction coordinator on another broker."""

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


def offsets_error(error: ErrorCode, *, version: int) -> ErrorCode:
    """Map the transaction coordinator's error to the error for a TxnOffsetCommit response of this version."""
    if error is ErrorCode.NETWORK_EXCEPTION:
        # The group's coordinator is the right one, so the client should retry without looking for another.
        return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    if error in (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION):
        return ErrorCode.COORDINATOR_NOT_AVAILABLE
    return transaction_error(error, knows_abortable=version >= OFFSETS_ABORTABLE_FROM)


class TransactionVerifier:
    """Verifies transactional writes. Only a request to another broker needs a task."""

    def __init__(
        self,
        plane: DataPlane,
        local: TransactionCoordinator | None,
        remote: AddPartitions,
        *,
        config: Callable[[], BrokerConfig],
    ) -> None:
        """Initialize the verifier.

        Args:
            local: This broker's coordinator. `remote` gets the transactional ids that it does not coordinate.
            config: Returns the current broker configuration.
        """
        self._plane = plane
        self._local = local
        self._remote = remote
        self._config = config
        self._nursery: trio.Nursery | None = None
        self.is_enabled = True
        """`transaction.partition.verification.enable`."""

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
            self.is_enabled = config.boolean("transaction.partition.verification.enable")
            self._plane.verify_transactions(verifies=self.is_enabled)

    def start(self, unverified: Iterable[Unverified]) -> None:
        """Verify the requests that the data plane holds back, now or later."""
        for request in unverified:
            check = partial(self.add_or_verify, *request[3:], adds=request[2] >= PRODUCE_ADDS_FROM)
            finished(check, partial(self._report, request))

    def _report(self, request: Unverified, get: Get) -> None:
        session_id, request_id, version, transactional_id, _, _, partitions = request
        try:
            results: Results = get()
        except KafkaError as error:
            results = dict.fromkeys(partitions, error.code)
        except Exception as error:
            log.error("verification_failed", transactional_id=transactional_id, error=error)
            results = dict.fromkeys(partitions, ErrorCode.UNKNOWN_SERVER_ERROR)
        rejected = []
        for at in partitions:
            if results[at] is not ErrorCode.NONE:
                rejected.append((*at, *produce_error(results[at], version=version)))
        self._plane.verified(session_id, request_id, rejected)

    def add_or_verify(
        self,
        transactional_id: str,
        producer_id: int,
        producer_epoch: int,
        partitions: Collection[TopicPartition],
        *,
        adds: bool,
    ) -> Results | PendingReply:
        """Add partitions to a transaction, or only verify them if `adds` is False. The result has each of them.

        Adding waits briefly while the previous transaction is still completing, which is cheaper than making the client
        resend its records.

        Raises:
            KafkaError: The coordinator is not available, here or from the pending reply.
        """
        requested = transactional_id, producer_id, producer_epoch, partitions
        if self._local is not None:
            try:
                if not adds:
                    return self._local.verify(*requested)
                added = self._local.add(*requested, client_version=ADDED_BY_BROKERS)

                def for_all(get: Get) -> Results:
                    code: ErrorCode = get()
                    return dict.fromkeys(partitions, code)

                return finished(lambda: added, for_all)
            except KafkaError as error:
                if error.code is not ErrorCode.NOT_COORDINATOR:
                    raise
        assert self._nursery is not None, "the verifier runs before requests are served"
        cancelled = trio.Event()
        pending = PendingReply(cancelled.set)

        async def request() -> None:
            get: Get
            try:
                get = partial(dict, await self._request(*requested, adds=adds))
            except Exception as error:
                get = partial(raise_error, error)
            if not cancelled.is_set():
                pending.complete(get)

        start_unless_stopped(self._nursery, request)
        return pending

    async def _request(
        self,
        transactional_id: str,
        producer_id: int,
        producer_epoch: int,
        partitions: Collection[TopicPartition],
        *,
        adds: bool,
    ) -> Results:
        started_ms = now_ms()
        while True:
            found = await self._remote(transactional_id, producer_id, producer_epoch, partitions, verify_only=not adds)
            results = {at: found.get(at, ErrorCode.INVALID_TXN_STATE) for at in partitions}
            if not adds or ErrorCode.CONCURRENT_TRANSACTIONS not in results.values():
                return results
            config = self._config()
            if now_ms() - started_ms >= config.integer("add.partitions.to.txn.retry.backoff.max.ms"):
                return results
            await trio.sleep(config.integer("add.partitions.to.txn.retry.backoff.ms") / 1000)
