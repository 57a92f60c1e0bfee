"""An application that copies numbers exactly once: consume, transform, produce (KIP-447).

Each run of its process is a generator of requests, so the simulation decides when each request arrives and whether its
response is lost.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Generator
from random import Random
from typing import Any, NamedTuple, TypeAlias

from ottla._protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatRequestTopicPartitions,
)
from ottla._protocol.messages.end_txn import EndTxnRequest
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.messages.join_group import JoinGroupRequest
from ottla._protocol.messages.offset_fetch import OffsetFetchRequestGroup, OffsetFetchRequestTopics
from ottla._protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from ottla._protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from ottla.broker.groups.classic.core.subscription import encode_assignment, parse_assignment
from ottla.errors import ErrorCode
from tests.kit.groups.consumers import topic_id
from tests.kit.groups.context import protocols, subscription
from tests.simulation.broker import GROUPS_AT, INPUT, NEW_RULES, OLD_RULES, OUTPUT, PendingResponse, SimBroker

GROUP = "copiers"
PARTITIONS = 2
"""The number of input partitions."""
SESSION_TIMEOUT_MS = 10_000
REBALANCE_TIMEOUT_MS = 30_000
INPUT_ID = topic_id(INPUT)

Send: TypeAlias = Callable[[SimBroker, object], PendingResponse]
"""Executes a request on a broker. The connection identifies the client."""
Steps: TypeAlias = Generator[Send, PendingResponse, Any]

TO_BE_SENT_AGAIN = {
    ErrorCode.CONCURRENT_TRANSACTIONS,
    ErrorCode.UNSTABLE_OFFSET_COMMIT,
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.REQUEST_TIMED_OUT,
    ErrorCode.NOT_ENOUGH_REPLICAS,
}
LOST_MEMBERSHIP = {
    ErrorCode.UNKNOWN_MEMBER_ID,
    ErrorCode.STALE_MEMBER_EPOCH,
    ErrorCode.ILLEGAL_GENERATION,
    ErrorCode.REBALANCE_IN_PROGRESS,
}
FATAL = {
    ErrorCode.INVALID_PRODUCER_EPOCH,
    ErrorCode.PRODUCER_FENCED,
    ErrorCode.INVALID_TXN_STATE,  # the transaction timed out and was aborted
    ErrorCode.TRANSACTION_ABORTABLE,
}


class Disconnected(Exception):
    """Thrown into a run whose request or response was lost. The client cannot tell which."""


class Abandoned(Exception):
    """The process exits, as a fenced application does."""


class Fenced(Exception):
    """The transaction must be aborted: another member owns the partitions."""


class Client(NamedTuple):
    """The state and settings of a client library."""

    rules: int = NEW_RULES
    """The transaction protocol version."""
    is_classic: bool = False
    """Whether the member uses the classic `group.protocol`."""
    transaction_timeout_ms: int = 60_000


class Application:
    """The state that outlives a process: the application's name and what it requested."""

    def __init__(
        self, name: str, client: Client, inputs: int, rng: Random, on_commit: Callable[[int, int], None]
    ) -> None:
        """Create the application.

        Args:
            inputs: Records in each input partition: the numbers from 0.
            on_commit: Called before a commit is requested, with a partition and the offset to commit.
        """
        self.name = name
        self._client = client
        self._inputs = inputs
        self._rng = rng
        self._on_commit = on_commit

    def live(self) -> Steps:
        """Run one process: start, join the group, and work until killed or failed."""
        member_id = uuid.UUID(int=self._rng.getrandbits(128)).hex
        incarnation = (_ClassicIncarnation if self._client.is_classic else _Incarnation)(
            self.name, self._client, member_id
        )
        yield from incarnation.start_producer()
        while True:
            yield from incarnation.heartbeat()
            yield from incarnation.take_assigned()
            wanted = {}
            for at in sorted(incarnation.owned):
                end = min(incarnation.owned[at] + self._rng.randint(1, 3), self._inputs)
                if end > incarnation.owned[at]:
                    wanted[at] = end
            if not wanted:
                continue
            try:
                for at, end in wanted.items():
                    yield from incarnation.produce(at, range(incarnation.owned[at], end))
                    if self._rng.random() < 0.2:
                        yield from incarnation.heartbeat()
                    if not incarnation.owned:
                        raise Fenced
                yield from incarnation.commit_offsets(wanted)
                is_committed = self._rng.random() < 0.8
            except Fenced:
                is_committed = False
            if is_committed:
                for at, end in wanted.items():
                    self._on_commit(at, end)
            yield from incarnation.end(commit=is_committed)
            if is_committed:
                incarnation.owned |= {at: end for at, end in wanted.items() if at in incarnation.owned}


class _Incarnation:
    def __init__(self, name: str, client: Client, member_id: str) -> None:
        self.name = name
        self.client = client
        self.member_id = member_id
        self.member_epoch = 0
        self.owned: dict[int, int] = {}
        """The next offset of each owned input partition."""
        self._assigned: set[int] | None = None
        """The assignment that has not been applied yet."""
        self.producer = (-1, -1)
        self.sequences: dict[int, int] = {}
        self.added: set[tuple[str, int]] = set()
        """Partitions that the client has explicitly added to the transaction."""

    def _request(self, send: Send, error_of: Callable[[Any], ErrorCode]) -> Steps:
        """Send a request, and retry it on retriable errors."""
        while True:
            try:
                response = yield send
            except Disconnected:
                continue
            error = response.error or error_of(response.response)
            if error not in TO_BE_SENT_AGAIN:
                return error, response.response

    def start_producer(self) -> Steps:
        timeout_ms = self.client.transaction_timeout_ms
        request = InitProducerIdRequest(transactional_id=self.name, transaction_timeout_ms=timeout_ms)
        error, response = yield from self._request(
            lambda broker, _: broker.init_producer_id(request), lambda r: r.error_code
        )
        assert error is ErrorCode.NONE, error
        self.producer, self.sequences = (response.producer_id, response.producer_epoch), {}

    def heartbeat(self) -> Steps:
        """Report the owned partitions and receive the assignment."""
        owned = ConsumerGroupHeartbeatRequestTopicPartitions(topic_id=INPUT_ID, partitions=tuple(sorted(self.owned)))
        request = ConsumerGroupHeartbeatRequest(
            group_id=GROUP,
            member_id=self.member_id,
            member_epoch=self.member_epoch,
            rebalance_timeout_ms=REBALANCE_TIMEOUT_MS,
            subscribed_topic_names=(INPUT,),
            topic_partitions=(owned,) if self.owned else (),
        )
        error, response = yield from self._request(lambda broker, _: broker.heartbeat(request), lambda r: r.error_code)
        if error is ErrorCode.GROUP_ID_NOT_FOUND:
            raise Abandoned  # the group uses the classic protocol, because all its other members do
        if error is not ErrorCode.NONE:
            assert error in (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH), error
            self.member_epoch, self.owned, self._assigned = 0, {}, None
            return
        self.member_epoch = response.member_epoch
        if response.assignment is not None:
            self._assigned = {at for topic in response.assignment.topic_partitions for at in topic.partitions}

    def take_assigned(self) -> Steps:
        """Apply the assignment. Only between transactions: offsets must be committed before partitions move."""
        if self._assigned is not None:
            assigned, self._assigned = self._assigned, None
            self.owned = {at: position for at, position in self.owned.items() if at in assigned}
            if new := assigned - self.owned.keys():
                yield from self._find_positions(new)

    def _find_positions(self, partitions: set[int]) -> Steps:
        request = OffsetFetchRequestGroup(
            group_id=GROUP, topics=(OffsetFetchRequestTopics(name=INPUT, partition_indexes=tuple(sorted(partitions))),)
        )

        def error_of(response: Any) -> ErrorCode:
            errors = {p.error_code for topic in response.topics for p in topic.partitions} | {response.error_code}
            return max(errors)

        error, response = yield from self._request(lambda broker, _: broker.fetch_offsets(request), error_of)
        assert error is ErrorCode.NONE, error
        for partition in response.topics[0].partitions:
            self.owned[partition.partition_index] = max(partition.committed_offset, 0)

    def _add(self, at: tuple[str, int]) -> Steps:
        """Add a partition to the transaction explicitly, as before KIP-890."""
        if self.client.rules == OLD_RULES and at not in self.added:
            producer = self.producer
            error, _ = yield from self._request(
                lambda broker, _: broker.add_partitions(self.name, producer, [at]), lambda _: ErrorCode.NONE
            )
            self._check(error)
            self.added.add(at)

    def produce(self, at: int, values: range) -> Steps:
        yield from self._add((OUTPUT, at))
        sequence = self.sequences.get(at, 0)

        def send(broker: SimBroker, client: object) -> PendingResponse:
            return broker.produce(client, self.name, self.producer, at, sequence, values, self.client.rules)

        error, _ = yield from self._request(send, lambda r: r.responses[0].partition_responses[0].error_code)
        self._check(error)
        self.sequences[at] = sequence + len(values)

    def commit_offsets(self, ends: dict[int, int]) -> Steps:
        yield from self._add(GROUPS_AT)
        partitions = tuple(
            TxnOffsetCommitRequestPartition(partition_index=at, committed_offset=end) for at, end in ends.items()
        )
        request = TxnOffsetCommitRequest(
            transactional_id=self.name,
            group_id=GROUP,
            producer_id=self.producer[0],
            producer_epoch=self.producer[1],
            generation_id=self.member_epoch,
            member_id=self.member_id,
            topics=(TxnOffsetCommitRequestTopic(name=INPUT, partitions=partitions),),
        )
        error, _ = yield from self._request(
            lambda broker, _: broker.commit_offsets(request, self.client.rules),
            lambda r: r.topics[0].partitions[0].error_code,
        )
        self._check(error)

    def end(self, *, commit: bool) -> Steps:
        request = EndTxnRequest(
            transactional_id=self.name,
            producer_id=self.producer[0],
            producer_epoch=self.producer[1],
            committed=commit,
        )
        if self.client.rules == OLD_RULES and not self.added:
            return  # nothing has begun
        error, response = yield from self._request(
            lambda broker, _: broker.end(request, self.client.rules), lambda r: r.error_code
        )
        self._check(error)
        self.added.clear()
        if self.client.rules == NEW_RULES:
            self.producer, self.sequences = (response.producer_id, response.producer_epoch), {}

    def _check(self, error: ErrorCode) -> None:
        """Raise Fenced or Abandoned for the corresponding errors."""
        if error in LOST_MEMBERSHIP:
            raise Fenced
        if error in FATAL:
            raise Abandoned
        assert error is ErrorCode.NONE, error


class _ClassicIncarnation(_Incarnation):
    """A member by the classic protocol: `member_epoch` is its generation, 0 while it has to join."""

    def __init__(self, name: str, client: Client, member_id: str) -> None:
        super().__init__(name, client, "")
        self._must_join = False

    def heartbeat(self) -> Steps:
        if not self.member_epoch:
            return
        error, _ = yield from self._request(
            lambda broker, _: broker.classic_heartbeat(GROUP, self.member_id, self.member_epoch),
            lambda _: ErrorCode.NONE,
        )
        if error is ErrorCode.REBALANCE_IN_PROGRESS:
            self._must_join = True
        elif error is not ErrorCode.NONE:
            self._lose(error)

    def _lose(self, error: ErrorCode) -> None:
        assert error in LOST_MEMBERSHIP, error
        self.member_epoch, self.owned = 0, {}
        if error is ErrorCode.UNKNOWN_MEMBER_ID:
            self.member_id = ""

    def take_assigned(self) -> Steps:
        """Rejoin if required, revoking all owned partitions first."""
        if self._must_join or not self.member_epoch:
            self._must_join, self.member_epoch, self.owned = False, 0, {}
            yield from self._join()
        yield from super().take_assigned()

    def _join(self) -> Steps:
        request = JoinGroupRequest(
            group_id=GROUP,
            member_id=self.member_id,
            session_timeout_ms=SESSION_TIMEOUT_MS,
            rebalance_timeout_ms=REBALANCE_TIMEOUT_MS,
            protocol_type="consumer",
            protocols=protocols(range=subscription(INPUT)),
        )
        error, joined = yield from self._request(lambda broker, _: broker.join(request), lambda r: r.error_code)
        if error is ErrorCode.MEMBER_ID_REQUIRED:
            self.member_id = joined.member_id
        elif error is not ErrorCode.NONE:
            self._lose(error)
        else:
            self.member_id = joined.member_id
            yield from self._sync(joined.generation_id, sorted(m.member_id for m in joined.members))

    def _sync(self, generation_id: int, members: list[str]) -> Steps:
        """Sync the group. `members` lists all members if this one is the leader."""
        request = SyncGroupRequest(
            group_id=GROUP,
            member_id=self.member_id,
            generation_id=generation_id,
            assignments=tuple(
                SyncGroupRequestAssignment(
                    member_id=member,
                    assignment=encode_assignment({INPUT: range(at, PARTITIONS, len(members))}, version=0),
                )
                for at, member in enumerate(members)
            ),
        )
        error, synced = yield from self._request(lambda broker, _: broker.sync(request), lambda r: r.error_code)
        if error is ErrorCode.NONE:
            assigned = parse_assignment(synced.assignment)
            assert assigned is not None
            self.member_epoch, self._assigned = generation_id, set(assigned.partitions.get(INPUT, ()))
        else:
            self._lose(error)
