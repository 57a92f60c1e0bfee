"""The transaction coordinator under any order of requests, markers, lost writes, restarts and time.

Invariants: a transaction is decided once, for all its partitions; an acknowledged commit stays committed; every
acknowledged partition gets a marker; no two producers share an epoch; no marker precedes the committed decision; and in
the end no transaction hangs.
"""

from __future__ import annotations

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from msgspec.structs import replace

from ottla.broker.transactions.core.ending import PendingCompletion
from ottla.broker.transactions.core.transaction import PREPARED, TransactionState
from ottla.errors import ErrorCode
from tests.kit.transaction_lab import TIMEOUT_MS, TransactionBench

NAMES = st.sampled_from(["tx", "other"])
CLIENTS = st.sampled_from([0, 1, 2])
PARTITION = st.sampled_from([("t", i) for i in range(3)])
VERSIONS = st.sampled_from([0, 2])
Producer = tuple[int, int]


class Client:
    """A client with a transactional id: its producer state and its pending request."""

    def __init__(self) -> None:
        self.producer: Producer | None = None
        self.added: set[tuple[str, int]] = set()
        """Partitions acknowledged as added to the client's current transaction."""
        self.requested: tuple[str, int, object] | None = None


class TransactionCoordinatorModel(RuleBasedStateMachine):
    @initialize()
    def start(self) -> None:
        self.bench = TransactionBench()
        self.clients = {(name, i): Client() for name in ("tx", "other") for i in range(3)}
        self.given: set[Producer] = set()
        self.committed: dict[tuple[str, Producer], set[tuple[str, int]]] = {}
        """The partitions of each transaction whose commit was acknowledged to a KIP-890 client."""
        self.seen: dict[tuple[str, int, int], PendingCompletion] = {}
        """Transaction completions by the epoch of their markers."""
        self.marked: set[PendingCompletion] = set()

    # Clients

    @rule(name=NAMES, i=CLIENTS, goes_on=st.booleans())
    def init(self, name: str, i: int, *, goes_on: bool) -> None:
        client = self.clients[name, i]
        producer = client.producer if goes_on and client.producer else (-1, -1)
        client.producer, client.added = None, set()
        client.requested = ("init", self.bench.send_init(name, producer), None)
        self.receive_responses()

    @rule(name=NAMES, i=CLIENTS, at=PARTITION, version=VERSIONS)
    def add(self, name: str, i: int, at: tuple[str, int], version: int) -> None:
        client = self.clients[name, i]
        if client.producer is not None and client.requested is None:
            token = self.bench.send_add(client.producer, at, name=name, client_version=version)
            client.requested = ("add", token, at)
            self.receive_responses()

    @rule(name=NAMES, i=CLIENTS, commit=st.booleans(), version=VERSIONS)
    def end(self, name: str, i: int, version: int, *, commit: bool) -> None:
        client = self.clients[name, i]
        self.bench.advance(1)  # no two transactions are decided in the same millisecond
        if client.producer is not None and client.requested is None:
            token = self.bench.send_end(client.producer, commit=commit, name=name, client_version=version)
            client.requested = ("end", token, (commit, version))
            self.receive_responses()

    def receive_responses(self) -> None:
        """Process the responses."""
        for (name, _), client in self.clients.items():
            if client.requested is None or client.requested[1] not in self.bench.replies:
                continue
            (kind, token, detail), client.requested = client.requested, None
            if self.bench.replies[token].error is not ErrorCode.NONE:
                client.producer = None  # the outcome is unknown: start again
            elif kind == "init":
                self.on_initialised(client, *self.bench.initialised(token))
            elif kind == "add":
                self.on_added(client, self.bench.added(token), detail)
            else:
                assert isinstance(detail, tuple)
                self.on_ended(name, client, self.bench.ended(token), *detail)

    def on_initialised(self, client: Client, error: ErrorCode, producer_id: int, epoch: int) -> None:
        if error is ErrorCode.NONE:
            producer = (producer_id, epoch)
            # A retry may get the same epoch again, but no two clients may have the same producer id and epoch.
            assert producer not in self.given or all(c.producer != producer for c in self.clients.values())
            self.given.add(producer)
            client.producer = producer

    def on_added(self, client: Client, error: ErrorCode, at: object) -> None:
        if error is ErrorCode.NONE:
            client.added.add(at)  # type: ignore[arg-type]
        elif error is not ErrorCode.CONCURRENT_TRANSACTIONS:
            client.producer = None

    def on_ended(
        self, name: str, client: Client, response: tuple[ErrorCode, int, int], commit: bool, version: int
    ) -> None:
        error, producer_id, epoch = response
        assert client.producer is not None
        if error is ErrorCode.NONE:
            if commit and client.added and version == 2:
                self.committed[name, client.producer] = set(client.added)
            client.added = set()
            if version == 2:
                client.producer = (producer_id, epoch)
                self.given.add(client.producer)
        elif error is not ErrorCode.CONCURRENT_TRANSACTIONS:
            client.producer = None

    # External events

    @rule()
    def hold(self) -> None:
        self.bench.holding = True

    @rule(part=st.floats(0, 1))
    def advance_high_watermark(self, part: float) -> None:
        uncommitted = len(self.bench.log) - self.bench.high_watermark
        self.bench.holding = part < 1
        self.bench.advance_high_watermark(self.bench.high_watermark + round(uncommitted * part))
        self.receive_responses()

    @rule()
    def lose(self) -> None:
        self.bench.lose()
        self.receive_responses()

    @rule(fails=st.booleans())
    def fail_appends(self, *, fails: bool) -> None:
        self.bench.append_error = ErrorCode.KAFKA_STORAGE_ERROR if fails else None

    @precondition(lambda self: self.bench.completions)
    @rule(data=st.data())
    def markers_are_written(self, data: st.DataObject) -> None:
        completion = data.draw(st.sampled_from(self.bench.completions))
        self.marked.add(completion)
        self.bench.complete(completion)
        self.receive_responses()

    @rule(milliseconds=st.sampled_from([1, 100, 1_000, TIMEOUT_MS]))
    def time_passes(self, milliseconds: int) -> None:
        self.bench.advance(milliseconds)
        self.receive_responses()

    @rule()
    def restart(self) -> None:
        self.bench = self.bench.again()
        for client in self.clients.values():
            if client.requested is not None:
                client.requested, client.producer = None, None

    # Invariants

    @invariant()
    def endings_are_decided_once_and_from_committed_records(self) -> None:
        for completion in self.bench.completions:
            at = (completion.transactional_id, completion.producer_id, completion.producer_epoch)
            if completion.transaction_version == 2:
                # Old clients end one transaction after another with the same epoch.
                assert self.seen.setdefault(at, completion) == completion, "decided twice"
            found = self.bench.machine.describe(completion.transactional_id)
            assert found is not None
            assert found.state in PREPARED or completion in self.marked

    @invariant()
    def what_was_acknowledged_is_carried_out(self) -> None:
        for (name, (producer_id, epoch)), partitions in self.committed.items():
            completion = self.seen.get((name, producer_id, epoch + 1))
            if completion is not None:
                assert completion.commit
                assert partitions <= completion.partitions

    def teardown(self) -> None:
        """Run until idle. No transaction may hang."""
        if not hasattr(self, "bench"):
            return
        bench = self.bench
        bench.append_error, bench.holding = None, False
        bench.advance_high_watermark()
        for _ in range(10):
            bench.advance(TIMEOUT_MS)
            self.endings_are_decided_once_and_from_committed_records()
            for completion in list(bench.completions):
                bench.complete(completion)
        self.what_was_acknowledged_is_carried_out()
        for name, transaction in bench.machine.transactions():
            assert transaction.state not in {*PREPARED, TransactionState.ONGOING}, name
            reloaded = bench.again().machine.describe(name)
            assert reloaded == replace(transaction, last_producer_epoch=-1)


TransactionCoordinatorModel.TestCase.settings = settings(max_examples=150, stateful_step_count=40, deadline=None)
TestTransactionCoordinator = TransactionCoordinatorModel.TestCase
