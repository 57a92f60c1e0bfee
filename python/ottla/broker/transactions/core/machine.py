"""The transaction coordinator's state machine for one partition of `__transaction_state`, run by a `Shard`.

Each request applies one transition (`transaction`) to a transactional id's latest state, committed or not. The shard
sends the response once the transition is committed. When a decision to commit or abort is committed, it appears in
`take_completions`. The runtime then writes the markers and calls `complete`.

A request for a transaction that is being completed waits briefly. That is usually faster than a client's retry after
CONCURRENT_TRANSACTIONS.

See Kafka's `TransactionCoordinator` and `TransactionStateManager` (KIP-98, KIP-360, KIP-664, KIP-890).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Final, assert_never

from msgspec import Struct

from ottla._protocol.messages.end_txn import EndTxnRequest, EndTxnResponse
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from ottla.broker.coordinator.core.record_schema import MalformedRecord
from ottla.broker.coordinator.core.shard import (
    CoordinatorRecord,
    Instant,
    LoadedRecord,
    Outcome,
    Reply,
    TransactionMarker,
    Write,
)
from ottla.broker.coordinator.core.timeline import Timeline, TimelineDict
from ottla.broker.coordinator.core.timers import Deadline, Timers
from ottla.broker.transactions.core import records
from ottla.broker.transactions.core.config import TransactionConfig
from ottla.broker.transactions.core.ending import PendingCompletion, check_end, is_for_next_transaction
from ottla.broker.transactions.core.events import (
    CompletionDue,
    ExpiryCheckDue,
    IdExpires,
    Prepared,
    Settled,
    TimerEvent,
    TransactionTimesOut,
    WaitTimesOut,
    WriteEvent,
)
from ottla.broker.transactions.core.records import RecordContent
from ottla.broker.transactions.core.transaction import (
    EPOCH_BUMPS_FROM,
    EPOCH_MAX,
    IDLE_STATES,
    NO_EPOCH,
    NO_PRODUCER_ID,
    PREPARED,
    TopicPartition,
    Transaction,
    TransactionState,
)
from ottla.errors import ErrorCode, KafkaError

COMPLETION_RETRY_MS: Final = 500
"""The delay before a transaction is checked again after a failed write."""
EVENTS_IN_A_TICK: Final = 16
"""Maximum number of events per tick. Thousands may be due together; the rest follow in immediate further ticks."""
TRANSACTIONAL_ID_BYTES_MAX: Final = 0x7FFF
"""The maximum length of a string in a record key."""


class _Waiting(Struct, frozen=True):
    """A request that waits for the previous transaction of its transactional id to complete."""

    token: int
    until_ms: int
    timeout: Deadline[TimerEvent]
    decide: Callable[[Instant], Outcome]
    reject: Callable[[ErrorCode], object]


class TransactionMachine:
    """Transactional ids and their transactions."""

    def __init__(self, config: TransactionConfig) -> None:
        self.config = config
        self._timeline = Timeline()
        self._transactions: TimelineDict[str, Transaction] = TimelineDict(self._timeline)
        self._timers: Timers[TimerEvent] = Timers()
        self._timeouts: dict[str, Deadline[TimerEvent]] = {}
        """The timeouts of the open transactions."""
        self._expiry: Deadline[TimerEvent] = Deadline(ExpiryCheckDue())
        self._waiting: dict[str, list[_Waiting]] = {}
        self._completions: list[PendingCompletion] = []
        self._is_stale = False
        """Whether the state was rolled back, so that the timers may no longer match it."""
        self._foreign_records = 0
        self._malformed_records = 0

    # Replaying the log

    def replay(self, record: LoadedRecord) -> None:
        content = record.content
        if content is None:
            try:
                content = records.decode(record.key, record.value)
            except MalformedRecord:
                self._malformed_records += 1  # skipped, so that other transactional ids stay available
                return
        if not isinstance(content, RecordContent):
            self._foreign_records += 1
            return
        if content.transaction is None or content.transaction.producer_id < self.config.first_producer_id:
            self._transactions.remove(content.transactional_id, offset=record.offset)
        else:
            self._transactions.put(content.transactional_id, content.transaction, offset=record.offset)

    def replay_marker(self, marker: TransactionMarker) -> None:
        """Ignore the marker: this topic is not written in transactions."""

    def commit(self, high_watermark: int) -> None:
        self._timeline.commit(high_watermark)

    def rollback(self, end_offset: int) -> None:
        self._timeline.rollback(end_offset)
        self._is_stale = True

    def on_loaded(self, now: Instant) -> Outcome:
        self._resume(now)
        self._schedule_expiry(now)
        return Outcome()

    def _resume(self, now: Instant) -> None:
        """Schedule the remaining timeout of open transactions, and the completion of prepared ones."""
        for transactional_id, transaction in self._transactions.committed_items():
            if transaction.state in PREPARED:
                self._timers.schedule(Deadline(CompletionDue(transactional_id)), now.now_ms)
        for transactional_id, transaction in self._transactions.items():
            if transaction.state is TransactionState.ONGOING and transactional_id not in self._timeouts:
                # The wall clock may have jumped, or the timestamp may be from another host.
                passed_ms = max(now.wall_ms - transaction.start_timestamp_ms, 0)
                self._schedule_timeout(transactional_id, now.now_ms + max(transaction.timeout_ms - passed_ms, 0))

    def load_report(self) -> Mapping[str, object]:
        states = [t.state for _, t in self._transactions.items()]
        report: dict[str, object] = {
            "transactional_ids": len(states),
            "open": states.count(TransactionState.ONGOING),
            "to_be_ended": sum(state in PREPARED for state in states),
        }
        if self._foreign_records:
            report["ignored"] = self._foreign_records
        if self._malformed_records:
            report["malformed"] = self._malformed_records
        return report

    def _write(
        self, transactional_id: str, transaction: Transaction, *replies: Reply, then: WriteEvent | None = None
    ) -> Outcome:
        record = records.record(transactional_id, transaction, transaction_version=self.config.transaction_version)
        return Outcome([], [Write((record,), replies, then)])

    # Requests

    def needs_producer_id(self, transactional_id: str) -> bool:
        """Return whether the next request for this id may need an unused producer id as `spare_producer_id`."""
        transaction = self._transactions.get(transactional_id)
        return transaction is None or transaction.is_exhausted

    def init_producer_id(
        self, request: InitProducerIdRequest, token: int, now: Instant, *, spare_producer_id: int | None
    ) -> Outcome:
        """Handle InitProducerId: give the producer the next epoch, after aborting any open transaction of its id."""
        transactional_id = request.transactional_id
        if not transactional_id or len(transactional_id.encode()) > TRANSACTIONAL_ID_BYTES_MAX:
            return Outcome().reply(token, init_error(ErrorCode.INVALID_REQUEST))
        if not 0 < request.transaction_timeout_ms <= self.config.transaction_max_timeout_ms:
            return Outcome().reply(token, init_error(ErrorCode.INVALID_TRANSACTION_TIMEOUT))
        found = self._transactions.get(transactional_id)
        if found is not None and not _knows_producer(found, request):
            return Outcome().reply(token, init_error(ErrorCode.PRODUCER_FENCED))

        def decide(now: Instant) -> Outcome:
            try:
                return self._initialise(transactional_id, request, token, now, spare_producer_id)
            except KafkaError as error:
                return Outcome().reply(token, init_error(error.code))

        if found is not None and found.state in PREPARED:
            return self._wait(transactional_id, token, now, decide, init_error)
        return decide(now)

    def _initialise(
        self, transactional_id: str, request: InitProducerIdRequest, token: int, now: Instant, spare: int | None
    ) -> Outcome:
        """Initialize the producer, or raise `KafkaError` with PRODUCER_FENCED or CONCURRENT_TRANSACTIONS."""
        timeout_ms = request.transaction_timeout_ms
        found = self._transactions.get(transactional_id)
        if found is None:
            if spare is None:
                raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)  # the transactional id has just expired
            found = Transaction(spare, timeout_ms)
        has_producer = request.producer_id != NO_PRODUCER_ID
        expected_epoch = request.producer_epoch if has_producer else None
        if not _knows_producer(found, request):
            raise KafkaError(ErrorCode.PRODUCER_FENCED)
        if found.state is TransactionState.ONGOING:
            error = Reply(token, init_error(ErrorCode.CONCURRENT_TRANSACTIONS))
            return self._fence(transactional_id, found, now, error)
        # A retry normally gets the current epoch. If that is `EPOCH_MAX`, which is reserved for fencing, the producer
        # needs a new producer id instead.
        is_over = found.producer_epoch == EPOCH_MAX and expected_epoch == found.last_producer_epoch
        if found.is_exhausted and (expected_epoch in (None, found.producer_epoch) or is_over):
            if spare is None:
                raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
            step = found.rotated(spare, keeps_epoch=has_producer, timeout_ms=timeout_ms, wall_ms=now.wall_ms)
        else:
            step = found.initialised(expected_epoch, timeout_ms, now.wall_ms)
        reply = InitProducerIdResponse(producer_id=step.producer_id, producer_epoch=step.producer_epoch)
        return self._write(transactional_id, step, Reply(token, reply))

    def add_partitions(
        self,
        transactional_id: str,
        producer_id: int,
        producer_epoch: int,
        partitions: Collection[TopicPartition],
        token: int,
        now: Instant,
        *,
        client_version: int,
    ) -> Outcome:
        """Add partitions to the transaction, starting it if necessary. The reply is one `ErrorCode` for all of them.

        Args:
            client_version: The transaction.version that the client follows.
        """
        found = self._transactions.get(transactional_id)
        error = _check_producer(found, producer_id, producer_epoch) if transactional_id else ErrorCode.INVALID_REQUEST
        if found is None or error is not ErrorCode.NONE:
            return Outcome().reply(token, error)
        if found.state in PREPARED:
            requested = transactional_id, producer_id, producer_epoch, partitions, token
            again = partial(self.add_partitions, *requested, client_version=client_version)
            return self._wait(transactional_id, token, now, again, lambda error: error)
        added = frozenset(partitions)
        if found.state is not TransactionState.ONGOING:
            self._schedule_timeout(transactional_id, now.now_ms + found.timeout_ms)
        elif added <= found.partitions:
            return Outcome().write((), Reply(token, error))
        step = found.with_partitions(added, client_version, now.wall_ms)
        return self._write(transactional_id, step, Reply(token, error))

    def verify_partitions(
        self, transactional_id: str, producer_id: int, producer_epoch: int, partitions: Collection[TopicPartition]
    ) -> Mapping[TopicPartition, ErrorCode]:
        """Check against the committed state whether each partition is part of the transaction."""
        found = self._transactions.get_committed(transactional_id)
        error = _check_producer(found, producer_id, producer_epoch) if transactional_id else ErrorCode.INVALID_REQUEST
        if found is not None and error is ErrorCode.NONE and found.state in PREPARED:
            error = ErrorCode.CONCURRENT_TRANSACTIONS
        if found is None or error is not ErrorCode.NONE:
            return dict.fromkeys(partitions, error)
        known = found.partitions
        if known.issuperset(partitions):
            return dict.fromkeys(partitions, error)
        return {at: ErrorCode.NONE if at in known else ErrorCode.TRANSACTION_ABORTABLE for at in partitions}

    def end(
        self, request: EndTxnRequest, token: int, now: Instant, *, client_version: int, spare_producer_id: int | None
    ) -> Outcome:
        """Commit or abort. The response is sent once the decision is committed, before the markers are written."""
        try:
            return self._end(request, token, now, client_version, spare_producer_id)
        except KafkaError as error:
            return Outcome().reply(token, end_error(error.code))

    def _end(self, request: EndTxnRequest, token: int, now: Instant, client_version: int, spare: int | None) -> Outcome:
        if not request.transactional_id:
            raise KafkaError(ErrorCode.INVALID_REQUEST)
        found = self._transactions.get(request.transactional_id)
        if found is None:
            raise KafkaError(ErrorCode.INVALID_PRODUCER_ID_MAPPING)
        if client_version >= EPOCH_BUMPS_FROM and is_for_next_transaction(
            found, request.producer_id, request.producer_epoch
        ):
            again = partial(self.end, request, token, client_version=client_version, spare_producer_id=spare)
            return self._wait(request.transactional_id, token, now, again, end_error)
        is_new = check_end(
            found, request.producer_id, request.producer_epoch, commit=request.committed, client_version=client_version
        )
        if not is_new:
            bumps = client_version >= EPOCH_BUMPS_FROM
            done = EndTxnResponse(
                producer_id=found.producer_id if bumps else NO_PRODUCER_ID,
                producer_epoch=found.producer_epoch if bumps else NO_EPOCH,
            )
            return Outcome().write((), Reply(token, done))
        next_producer_id = NO_PRODUCER_ID
        if client_version >= EPOCH_BUMPS_FROM and found.is_exhausted:
            if spare is None:
                raise KafkaError(ErrorCode.CONCURRENT_TRANSACTIONS)
            next_producer_id = spare
        step = found.prepared(
            commit=request.committed,
            client_version=client_version,
            wall_ms=now.wall_ms,
            next_producer_id=next_producer_id,
        )
        producer_id, producer_epoch = step.next_producer
        reply = EndTxnResponse(producer_id=producer_id, producer_epoch=producer_epoch)
        return self._prepare(request.transactional_id, step, Reply(token, reply))

    def _fence(self, transactional_id: str, found: Transaction, now: Instant, *replies: Reply) -> Outcome:
        """Abort an open transaction and fence its producer."""
        step = found.fenced(self.config.transaction_version, now.wall_ms)
        return self._prepare(transactional_id, step, *replies)

    def _prepare(self, transactional_id: str, step: Transaction, *replies: Reply) -> Outcome:
        timeout = self._timeouts.pop(transactional_id, None)
        if timeout is not None:
            self._timers.cancel(timeout)
        return self._write(transactional_id, step, *replies, then=Prepared(transactional_id))

    # Completing transactions

    def take_completions(self) -> list[PendingCompletion]:
        """Return the transactions that need markers since the last call. Call `complete` once those are written."""
        completions, self._completions = self._completions, []
        return completions

    def complete(self, completion: PendingCompletion, now: Instant) -> Outcome:
        """Complete a transaction whose markers are all written. Do nothing if it is already complete."""
        found = self._transactions.get(completion.transactional_id)
        if (
            found is None
            or found.state not in PREPARED
            or PendingCompletion.of(completion.transactional_id, found) != completion
        ):
            return Outcome()
        # Later requests do not wait for this write. If it is lost, the rollback resumes the transaction.
        then = Settled(completion.transactional_id) if completion.transactional_id in self._waiting else None
        return self._write(completion.transactional_id, found.completed(now.wall_ms), then=then)

    def retry_completion(self, completion: PendingCompletion, now: Instant) -> Outcome:
        """Retry after a marker write was abandoned: `take_completions` returns the transaction again if needed."""
        self._timers.schedule(Deadline(CompletionDue(completion.transactional_id)), now.now_ms + COMPLETION_RETRY_MS)
        return Outcome()

    def on_committed(self, then: object, now: Instant) -> Outcome:
        if isinstance(then, Prepared):
            self._check_completion(then.transactional_id, now)
            return Outcome()
        assert isinstance(then, Settled)
        return self.release(then.transactional_id, now)

    def on_failed(self, then: object, error: ErrorCode, now: Instant) -> Outcome:
        # Either the write was lost and the transaction is unchanged, or the write may still be committed.
        assert isinstance(then, Prepared | Settled)
        self._timers.schedule(Deadline(CompletionDue(then.transactional_id)), now.now_ms + COMPLETION_RETRY_MS)
        return Outcome()

    def _check_completion(self, transactional_id: str, now: Instant) -> None:
        """Queue a prepared transaction for its markers. If the decision is not committed yet, check again later."""
        committed, latest = self._transactions.get_committed(transactional_id), self._transactions.get(transactional_id)
        if committed is not None and committed.state in PREPARED and committed == latest:
            self._completions.append(PendingCompletion.of(transactional_id, committed))
        elif latest is not None and latest.state in PREPARED:
            self._timers.schedule(Deadline(CompletionDue(transactional_id)), now.now_ms + COMPLETION_RETRY_MS)
        elif latest is not None and latest.state is TransactionState.ONGOING and transactional_id not in self._timeouts:
            self._schedule_timeout(transactional_id, now.now_ms + latest.timeout_ms)

    # Waiting requests

    def _wait(
        self,
        transactional_id: str,
        token: int,
        now: Instant,
        decide: Callable[[Instant], Outcome],
        reject: Callable[[ErrorCode], object],
    ) -> Outcome:
        """Defer a request until the transaction that is being completed is complete."""
        until_ms = now.now_ms + self.config.add_partitions_to_txn_retry_backoff_max_ms
        timeout: Deadline[TimerEvent] = Deadline(WaitTimesOut(transactional_id))
        self._waiting.setdefault(transactional_id, []).append(_Waiting(token, until_ms, timeout, decide, reject))
        self._timers.schedule(timeout, until_ms)
        return Outcome()

    def release(self, transactional_id: str, now: Instant) -> Outcome:
        """Process the requests that waited for a transaction to complete, up to the first that writes a record.

        The next request builds on that record, so it is processed once the record is written. The runtime may call this
        right after `complete`, so that both records share a batch.
        """
        out = Outcome()
        found = self._transactions.get(transactional_id)
        if found is not None and found.state in PREPARED:
            return out  # this may be the next transaction already
        waiting = self._waiting.pop(transactional_id, [])
        while waiting:
            first = waiting.pop(0)
            self._timers.cancel(first.timeout)
            decided = first.decide(now)
            out.add(decided)
            if waiting and (written := next((write for write in decided.writes if write.records), None)):
                written.then = written.then or Settled(transactional_id)
                break
        if waiting:
            self._waiting[transactional_id] = waiting
        return out

    def _expire_waiting(self, transactional_id: str, now: Instant) -> Outcome:
        out, still = Outcome(), []
        for waiting in self._waiting.pop(transactional_id, []):
            if waiting.until_ms <= now.now_ms:
                out.reply(waiting.token, waiting.reject(ErrorCode.CONCURRENT_TRANSACTIONS))
            else:
                still.append(waiting)
        if still:
            self._waiting[transactional_id] = still
        return out

    # Timers

    def on_tick(self, now: Instant) -> Outcome:
        """Process up to `EVENTS_IN_A_TICK` due events. If more are due, `next_deadline_ms` is in the past."""
        out = Outcome()
        unused: list[CoordinatorRecord] = []
        if self._is_stale:
            self._is_stale = False
            self._resume(now)
        for _ in range(EVENTS_IN_A_TICK):
            event = self._timers.pop_due(now.now_ms)
            if event is None:
                break
            match event:
                case TransactionTimesOut(transactional_id):
                    self._timeouts.pop(transactional_id, None)
                    found = self._transactions.get(transactional_id)
                    if found is not None and found.state is TransactionState.ONGOING:
                        out.add(self._fence(transactional_id, found, now))
                case CompletionDue(transactional_id):
                    self._check_completion(transactional_id, now)
                case WaitTimesOut(transactional_id):
                    out.add(self._expire_waiting(transactional_id, now))
                case ExpiryCheckDue():
                    self._schedule_expiry(now)
                    for transactional_id, transaction in self._transactions.items():
                        if self._is_unused(transaction, now):
                            self._timers.schedule(Deadline(IdExpires(transactional_id)), now.now_ms)
                case IdExpires(transactional_id):
                    found = self._transactions.get(transactional_id)
                    if found is not None and self._is_unused(found, now):
                        unused.append(records.tombstone(transactional_id))
                case _:
                    assert_never(event)
        return out.write_each(unused) if unused else out

    def next_deadline_ms(self) -> int | None:
        return 0 if self._is_stale else self._timers.next_deadline_ms()

    def _schedule_timeout(self, transactional_id: str, at_ms: int) -> None:
        deadline = self._timeouts.get(transactional_id)
        if deadline is None:
            deadline = self._timeouts[transactional_id] = Deadline(TransactionTimesOut(transactional_id))
        self._timers.schedule(deadline, at_ms)

    def _schedule_expiry(self, now: Instant) -> None:
        interval_ms = self.config.transaction_remove_expired_transaction_cleanup_interval_ms
        self._timers.schedule(self._expiry, now.now_ms + interval_ms)

    def _is_unused(self, transaction: Transaction, now: Instant) -> bool:
        oldest_ms = now.wall_ms - self.config.transactional_id_expiration_ms
        return transaction.state in IDLE_STATES and transaction.last_update_timestamp_ms <= oldest_ms

    # Admin queries

    def describe(self, transactional_id: str) -> Transaction | None:
        """Return the committed state of a transactional id."""
        return self._transactions.get_committed(transactional_id)

    def transactions(self) -> Iterator[tuple[str, Transaction]]:
        """Iterate over all transactional ids and their committed state."""
        return self._transactions.committed_items()


def init_error(error: ErrorCode) -> InitProducerIdResponse:
    return InitProducerIdResponse(error_code=error, producer_id=NO_PRODUCER_ID, producer_epoch=NO_EPOCH)


def end_error(error: ErrorCode) -> EndTxnResponse:
    return EndTxnResponse(error_code=error, producer_id=NO_PRODUCER_ID, producer_epoch=NO_EPOCH)


def _knows_producer(found: Transaction, request: InitProducerIdRequest) -> bool:
    if request.producer_id == NO_PRODUCER_ID:
        return True
    return found.knows_producer(request.producer_id, request.producer_epoch)


def _check_producer(found: Transaction | None, producer_id: int, producer_epoch: int) -> ErrorCode:
    # The client does not wait for its transaction to be completed, and may already be using its next producer id.
    if found is None or (expected := found.next_producer)[0] != producer_id:
        return ErrorCode.INVALID_PRODUCER_ID_MAPPING
    return ErrorCode.NONE if expected[1] == producer_epoch else ErrorCode.PRODUCER_FENCED
