"""The transaction coordinator's APIs for producers and administrators.

Source: Kafka's `KafkaApis` and `TransactionCoordinator` (KIP-98, KIP-664, KIP-890).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Final, TypeAlias, TypeVar

from ottla._common.expressions import InvalidExpression, compiled
from ottla._common.topics import CONSUMER_OFFSETS, is_internal
from ottla._protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest, AddOffsetsToTxnResponse
from ottla._protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult,
    AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
)
from ottla._protocol.messages.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    TopicData,
)
from ottla._protocol.messages.describe_transactions import TransactionState as DescribedTransaction
from ottla._protocol.messages.end_txn import EndTxnRequest, EndTxnResponse
from ottla._protocol.messages.list_transactions import ListTransactionsRequest, ListTransactionsResponse
from ottla._protocol.messages.list_transactions import TransactionState as ListedTransaction
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.pending_reply import Get, PendingReply, finished, raise_error, result_of
from ottla.broker.network.time_slices import map_in_slices, offload, pause
from ottla.broker.transactions.core.transaction import NEVER_LISTED, STATE_LABELS, TopicPartition, Transaction
from ottla.broker.transactions.runtime import TransactionCoordinator
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.broker.coordinator.core.shard import Instant
    from ottla.broker.transactions.core.machine import TransactionMachine

T = TypeVar("T")
R = TypeVar("R")
_Results: TypeAlias = tuple[AddPartitionsToTxnTopicResult, ...]

_FENCED_KNOWN_FROM_VERSION: Final = 2
"""The first version of AddPartitionsToTxn, AddOffsetsToTxn and EndTxn that supports PRODUCER_FENCED."""
_BATCHED_FROM_VERSION: Final = 4
_ADD_BY_NEW_RULES_FROM_VERSION: Final = 5
_END_BY_NEW_RULES_FROM_VERSION: Final = 5
"""Clients use these versions only if transaction.version 2 is finalized."""
_NEW_RULES: Final = 2
_OLD_RULES: Final = 0


@dataclass(slots=True)
class TransactionApi:
    metadata: MetadataPublisher
    groups: GroupCoordinator
    transactions: TransactionCoordinator

    # Adding to a transaction

    def handle_add_partitions_to_txn(
        self, context: RequestContext, request: AddPartitionsToTxnRequest
    ) -> AddPartitionsToTxnResponse | PendingReply | Awaitable[AddPartitionsToTxnResponse]:
        if context.version >= _BATCHED_FROM_VERSION:
            if len(request.transactions) != 1:
                return self._add_each(context, request)
            return finished(
                partial(self._add, context, request.transactions[0]), lambda get: _by_transaction(request, [get()])
            )
        transaction = AddPartitionsToTxnTransaction(
            transactional_id=request.v3_and_below_transactional_id,
            producer_id=request.v3_and_below_producer_id,
            producer_epoch=request.v3_and_below_producer_epoch,
            topics=request.v3_and_below_topics,
        )
        return finished(
            partial(self._add, context, transaction),
            lambda get: AddPartitionsToTxnResponse(results_by_topic_v3_and_below=get()),
        )

    async def _add_each(
        self, context: RequestContext, request: AddPartitionsToTxnRequest
    ) -> AddPartitionsToTxnResponse:
        results = []
        for transaction in request.transactions:
            await pause()
            results.append(await result_of(self._add(context, transaction)))
        return _by_transaction(request, results)

    def _add(self, context: RequestContext, requested: AddPartitionsToTxnTransaction) -> _Results | PendingReply:
        """Add or verify the partitions of one transaction. If any is rejected, none is added.

        A response with per-partition errors lists each partition once, because Kafka collects them in a map.
        """
        partitions = [(topic.name, index) for topic in requested.topics for index in topic.partitions]
        image, rejected = self.metadata.image, {}
        for topic in requested.topics:
            found = image.topic(topic.name)
            # Clients must not cause markers in internal topics.
            is_forbidden = context.version < _BATCHED_FROM_VERSION and is_internal(topic.name)
            for index in topic.partitions:
                if is_forbidden:
                    rejected[topic.name, index] = ErrorCode.TOPIC_AUTHORIZATION_FAILED
                elif found is None or index not in found.partitions:
                    rejected[topic.name, index] = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        if rejected:
            return _by_topic((at, rejected.get(at, ErrorCode.OPERATION_NOT_ATTEMPTED)) for at in partitions)
        if not requested.transactional_id:
            return _error_for_all(requested, ErrorCode.INVALID_REQUEST)
        producer = (requested.transactional_id, requested.producer_id, requested.producer_epoch)
        if not requested.verify_only:
            rules = _NEW_RULES if context.version >= _ADD_BY_NEW_RULES_FROM_VERSION else _OLD_RULES
            return finished(
                partial(self.transactions.add, *producer, partitions, client_version=rules),
                lambda get: _error_for_all(requested, _error_of(get, context.version)),
            )
        try:
            errors = self.transactions.verify(*producer, partitions)
        except KafkaError as failure:
            return _error_for_all(requested, _known(failure.code, context.version))
        return _by_topic((at, _known(errors[at], context.version)) for at in partitions)

    def handle_add_offsets_to_txn(
        self, context: RequestContext, request: AddOffsetsToTxnRequest
    ) -> AddOffsetsToTxnResponse | PendingReply | Awaitable[AddOffsetsToTxnResponse]:
        """Add the group's `__consumer_offsets` partition to the transaction."""
        if not request.transactional_id:
            return AddOffsetsToTxnResponse(error_code=ErrorCode.INVALID_REQUEST)

        def add() -> object:
            at = CONSUMER_OFFSETS, self.groups.partition_for(request.group_id)
            producer = request.transactional_id, request.producer_id, request.producer_epoch
            return self.transactions.add(*producer, [at], client_version=_OLD_RULES)

        def finish(get: Get) -> AddOffsetsToTxnResponse:
            return AddOffsetsToTxnResponse(error_code=_error_of(get, context.version))

        if self.groups.topic.exists:
            return finished(add, finish)
        return _finished_after(self.groups.ensure_topic, lambda _: add(), finish)

    # Ending a transaction

    def handle_end_txn(
        self, context: RequestContext, request: EndTxnRequest
    ) -> EndTxnResponse | PendingReply | Awaitable[EndTxnResponse]:
        rules = _NEW_RULES if context.version >= _END_BY_NEW_RULES_FROM_VERSION else _OLD_RULES
        transactions, transactional_id = self.transactions, request.transactional_id

        def end(spare: int | None = None) -> object:
            return transactions.end(request, client_version=rules, spare=spare)

        def failed(error: ErrorCode) -> EndTxnResponse:
            return EndTxnResponse(error_code=_known(error, context.version), producer_id=-1, producer_epoch=-1)

        def finish(get: Get) -> EndTxnResponse:
            try:
                response: EndTxnResponse = get()
            except KafkaError as failure:
                return failed(failure.code)
            return response if response.error_code is ErrorCode.NONE else failed(response.error_code)

        if not transactional_id:
            return failed(ErrorCode.INVALID_REQUEST)
        try:
            if transactions.needs_producer_id(transactional_id):
                return _finished_after(partial(transactions.spare_producer_id, transactional_id), end, finish)
        except KafkaError as failure:
            return failed(failure.code)
        return finished(end, finish)

    # Administration

    async def handle_describe_transactions(
        self, context: RequestContext, request: DescribeTransactionsRequest
    ) -> DescribeTransactionsResponse:
        return DescribeTransactionsResponse(
            transaction_states=await map_in_slices(self._describe, request.transactional_ids)
        )

    def _describe(self, transactional_id: str) -> DescribedTransaction:
        transactions = self.transactions
        try:
            if not transactional_id:
                raise KafkaError(ErrorCode.INVALID_REQUEST)
            found = transactions.runtime.read(
                transactions.partition_for(transactional_id), lambda machine, _: machine.describe(transactional_id)
            )
            if found is None:
                raise KafkaError(ErrorCode.TRANSACTIONAL_ID_NOT_FOUND)
        except KafkaError as error:
            return DescribedTransaction(
                error_code=error.code, transactional_id=transactional_id, transaction_start_time_ms=0
            )
        by_topic = groupby(sorted(found.partitions), key=lambda at: at[0])
        return DescribedTransaction(
            transactional_id=transactional_id,
            transaction_state=found.state.label,
            transaction_timeout_ms=found.timeout_ms,
            transaction_start_time_ms=found.start_timestamp_ms,
            producer_id=found.producer_id,
            producer_epoch=found.producer_epoch,
            topics=tuple([TopicData(topic=topic, partitions=tuple([i for _, i in rows])) for topic, rows in by_topic]),
        )

    async def handle_list_transactions(
        self, context: RequestContext, request: ListTransactionsRequest
    ) -> ListTransactionsResponse:
        unknown = [s for s in request.state_filters if s not in STATE_LABELS and s not in NEVER_LISTED]
        try:
            wanted = await offload(partial(_filter, request), may_be_slow=bool(request.transactional_id_pattern))
            found = [
                ListedTransaction(
                    transactional_id=transactional_id,
                    producer_id=transaction.producer_id,
                    transaction_state=transaction.state.label,
                )
                for machine, now in self._machines()
                for transactional_id, transaction in machine.transactions()
                if wanted(transactional_id, transaction, now)
            ]
        except KafkaError as error:
            return ListTransactionsResponse(error_code=error.code)
        return ListTransactionsResponse(unknown_state_filters=tuple(unknown), transaction_states=tuple(found))

    def _machines(self) -> list[tuple[TransactionMachine, Instant]]:
        """Return the state machines of all partitions, or raise `KafkaError` (COORDINATOR_LOAD_IN_PROGRESS)."""
        runtime = self.transactions.runtime
        return [runtime.read(p, lambda machine, now: (machine, now)) for p in runtime.partitions()]


def _known(error: ErrorCode, version: int) -> ErrorCode:
    is_new = error is ErrorCode.PRODUCER_FENCED and version < _FENCED_KNOWN_FROM_VERSION
    return ErrorCode.INVALID_PRODUCER_EPOCH if is_new else error


def _error_of(get: Get, version: int) -> ErrorCode:
    """Return the error code that `get` returns or raises, as this version knows it."""
    try:
        return _known(get(), version)
    except KafkaError as failure:
        return _known(failure.code, version)


async def _finished_after(
    prepare: Callable[[], Awaitable[T]], begin: Callable[[T], object], finish: Callable[[Get], R]
) -> R:
    """Like `finished`, for a request that must first wait for something other than its coordinator."""
    try:
        result = await result_of(begin(await prepare()))
    except KafkaError as failure:
        return finish(partial(raise_error, failure))
    return finish(lambda: result)


def _by_transaction(request: AddPartitionsToTxnRequest, results: Iterable[_Results]) -> AddPartitionsToTxnResponse:
    return AddPartitionsToTxnResponse(
        results_by_transaction=tuple(
            AddPartitionsToTxnResult(transactional_id=transaction.transactional_id, topic_results=found)
            for transaction, found in zip(request.transactions, results, strict=True)
        )
    )


def _error_for_all(requested: AddPartitionsToTxnTransaction, error: ErrorCode) -> _Results:
    """Return the same error for every entry of the request, in order and including duplicates."""
    results = []
    for topic in requested.topics:
        each = [
            AddPartitionsToTxnPartitionResult(partition_index=i, partition_error_code=error) for i in topic.partitions
        ]
        results.append(AddPartitionsToTxnTopicResult(name=topic.name, results_by_partition=tuple(each)))
    return tuple(results)


def _by_topic(errors: Iterable[tuple[TopicPartition, ErrorCode]]) -> _Results:
    return tuple(
        [
            AddPartitionsToTxnTopicResult(
                name=topic,
                results_by_partition=tuple(
                    [
                        AddPartitionsToTxnPartitionResult(partition_index=index, partition_error_code=error)
                        for (_, index), error in found
                    ]
                ),
            )
            for topic, found in groupby(sorted(dict(errors).items()), key=lambda item: item[0][0])
        ]
    )


def _filter(request: ListTransactionsRequest) -> Callable[[str, Transaction, Instant], bool]:
    """Build the request's transaction filter, or raise `KafkaError` (INVALID_REGULAR_EXPRESSION)."""
    states: Collection[str] = frozenset(request.state_filters)
    producer_ids = frozenset(request.producer_id_filters)
    matches = _pattern(request.transactional_id_pattern)

    def wanted(transactional_id: str, transaction: Transaction, now: Instant) -> bool:
        if producer_ids and transaction.producer_id not in producer_ids:
            return False
        if states and transaction.state.label not in states:
            return False
        age_ms = now.wall_ms - transaction.start_timestamp_ms
        if request.duration_filter >= 0 and age_ms <= request.duration_filter:
            return False
        return matches(transactional_id)

    return wanted


def _pattern(pattern: str | None) -> Callable[[str], bool]:
    """Compile a transactional id pattern, or raise `KafkaError` (INVALID_REGULAR_EXPRESSION)."""
    if not pattern:
        return lambda transactional_id: True
    try:
        expression = compiled([pattern])
    except InvalidExpression as error:
        raise KafkaError(ErrorCode.INVALID_REGULAR_EXPRESSION, str(error)) from None
    return lambda transactional_id: bool(expression.matching(transactional_id))
