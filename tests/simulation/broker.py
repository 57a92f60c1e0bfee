"""A broker without tasks, clocks or listeners: coordinator state machines on the native core and real files.

Each interaction that the runtimes of `ottla.broker` mediate is one call here, and one simulation step. The caller gets
a `PendingResponse`, which may complete steps later, or never if the broker is killed.
"""

from __future__ import annotations

import itertools
import select
import shutil
import socket
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from ottla._common.topics import CONSUMER_OFFSETS, TRANSACTION_STATE
from ottla._native import DataPlane, build_batch, decode_batches
from ottla._protocol.header import decode_response_frame, encode_request_frame
from ottla._protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from ottla._protocol.messages.end_txn import EndTxnRequest
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.messages.join_group import JoinGroupRequest
from ottla._protocol.messages.offset_fetch import OffsetFetchRequestGroup
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.messages.sync_group import SyncGroupRequest
from ottla._protocol.messages.txn_offset_commit import TxnOffsetCommitRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.coordinator.core.shard import Instant, Outcome, Producer, Reply, TransactionEnd
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.machine import GroupMachine
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.broker.storage.data_dirs import open_data_dirs
from ottla.broker.transactions.core.config import TransactionConfig
from ottla.broker.transactions.core.ending import PendingCompletion
from ottla.broker.transactions.core.machine import TransactionMachine
from ottla.broker.transactions.verifier import PRODUCE_ADDS_FROM, produce_error, transaction_error
from ottla.errors import ErrorCode, KafkaError
from tests.kit.groups.consumers import EAGER, image
from tests.simulation.shard import SimShard

if TYPE_CHECKING:
    from ottla._native import Partition, Unverified

INPUT, OUTPUT = "input", "output"
WALL_START_MS = 1_750_000_000_000
NEW_RULES, OLD_RULES = 2, 0
"""A client's transaction.version: it adds partitions by producing to them (KIP-890), or explicitly beforehand."""
PRODUCE_VERSIONS = {NEW_RULES: 13, OLD_RULES: 11}
WAIT_SECONDS_MAX = 20.0
REJECTIONS = (ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.TRANSACTION_COORDINATOR_FENCED)
GROUPS_AT, TRANSACTIONS_AT = (CONSUMER_OFFSETS, 0), (TRANSACTION_STATE, 0)


class PendingResponse:
    """The outcome of a request. Once `is_there`, it has a `response`, or an `error` if none could be built."""

    def __init__(self) -> None:
        self.is_there = False
        self.response: Any = None
        self.error = ErrorCode.NONE

    def give(self, reply: Reply) -> None:
        assert not self.is_there, "two responses"
        self.is_there, self.response, self.error = True, reply.response, reply.error


class Connection:
    """A client connection for Produce. All other requests are method calls."""

    def __init__(self, plane: DataPlane) -> None:
        self.client, server = socket.socketpair()
        self.session_id = plane.open_session(server.detach())
        self.waiting: tuple[PendingResponse, int] | None = None
        """The outcome and version of the request in flight."""

    def receive(self) -> None:
        """Receive the response, if it has arrived."""
        if self.waiting is not None and select.select([self.client], [], [], 0)[0]:
            size = int.from_bytes(self.client.recv(4, socket.MSG_WAITALL))
            frame = self.client.recv(size, socket.MSG_WAITALL)
            (response, version), self.waiting = self.waiting, None
            response.give(Reply(0, decode_response_frame(ApiKey.PRODUCE, version, frame).message))

    def close(self, plane: DataPlane) -> None:
        plane.close_session(self.session_id)
        self.client.close()


class SimBroker:
    """One node that leads everything: a partition of each internal topic, and the output's."""

    def __init__(self, directory: Path, partitions: int) -> None:
        self._directory = directory
        self._topics = image({INPUT: partitions, OUTPUT: partitions})
        self.now_ms = 1_000
        self.incarnation = 0
        self._producer_ids = 0
        self._member_ids = itertools.count()
        (directory / "0").mkdir(parents=True)
        self._start()

    def _clock(self) -> Instant:
        return Instant(self.now_ms, WALL_START_MS + self.now_ms)

    @property
    def _path(self) -> Path:
        return self._directory / str(self.incarnation)

    def _start(self) -> None:
        open_data_dirs([str(self._path)], node_id=1)
        self.plane = DataPlane(broker_id=1, log_dirs=[str(self._path)], options={})
        self.plane.verify_transactions(verifies=True)
        self.connections: dict[object, Connection] = {}
        self.completions: dict[PendingCompletion, set[tuple[str, int]]] = {}
        """Transactions that are decided, with the partitions that have no marker yet."""
        outputs = [
            (OUTPUT, index) for index in range(len(self._topics.topics[self._topics.topic_ids[OUTPUT]].partitions))
        ]
        self._partitions = {at: self._open(*at) for at in (TRANSACTIONS_AT, GROUPS_AT, *outputs)}
        self._load_coordinators()

    def _load_coordinators(self) -> None:
        self.transactions = self._load(TransactionMachine(TransactionConfig()), TRANSACTIONS_AT)
        groups = GroupMachine(EAGER)
        groups.follow(Topics(self._topics))
        self.groups = self._load(groups, GROUPS_AT)
        self._take_completions()

    def _open(self, topic: str, index: int) -> Partition:
        topic_id = self._topics.topic_ids.get(topic)
        partition = self.plane.create_partition(
            topic,
            index,
            topic_id=topic_id.bytes if topic_id else topic.encode()[:16],
            config={},
            leader_epoch=self.incarnation,
            wall_ms=self._clock().wall_ms,
        )
        partition.watch()  # so that `poll` is woken by its writes
        return partition

    def _load(self, machine: Any, at: tuple[str, int]) -> SimShard[Any]:
        return SimShard(
            machine, self._partitions[at], leader_epoch=self.incarnation, clock=self._clock, settle=self._settle
        )

    def kill(self) -> None:
        """Kill the process, and start a new one on its files."""
        before, plane = self._path, self.plane
        self.incarnation += 1
        shutil.copytree(before, self._path)
        self._close(plane)
        shutil.rmtree(before)
        self._start()

    def elect(self) -> None:
        """Reload both coordinators from their partitions. Marker writes continue."""
        before = self.transactions, self.groups
        self._load_coordinators()
        for shard in before:
            shard.resign()

    def close(self) -> None:
        self._close(self.plane)

    def _close(self, plane: DataPlane) -> None:
        for connection in self.connections.values():
            connection.close(plane)
        plane.close(self.now_ms, self._clock().wall_ms)

    # Event loop

    def _settle(self) -> None:
        """Wait until all appends are committed and their responses are sent."""
        while True:
            self.plane.step(self.now_ms, self._clock().wall_ms)
            _, _, _, unverified, _, _ = self.plane.take()
            for request in unverified:
                self._verify(request)
            offsets = [partition.offsets() for partition in self._partitions.values()]
            if all(o.high_watermark == o.log_end_offset for o in offsets):
                break
            assert select.select([self.plane.step_fileno()], [], [], WAIT_SECONDS_MAX)[0], "a write hangs"
        for connection in self.connections.values():
            connection.receive()

    def advance(self, milliseconds: int) -> None:
        """Advance the clock, firing each deadline in turn."""
        until_ms = self.now_ms + milliseconds
        while True:
            deadlines = [s.next_deadline_ms() for s in (self.transactions, self.groups)]
            due_ms = min((d for d in deadlines if d is not None and d <= until_ms), default=None)
            if due_ms is None:
                break
            self.now_ms = max(self.now_ms, due_ms)
            self.transactions.tick()
            self.groups.tick()
        self.now_ms = until_ms
        self._take_completions()

    # Requests

    def _caller(self, token: int) -> Caller:
        unique_id = f"id{next(self._member_ids)}"
        return Caller(token=token, api_version=9, client_id="app", client_host="/127.0.0.1", unique_id=unique_id)

    def _request(self, shard: SimShard[Any], decide: Callable[[Any, int, Instant], Outcome]) -> PendingResponse:
        response = PendingResponse()
        shard.request(decide, response.give)
        self._take_completions()
        return response

    def _spare_producer_id(self, transactional_id: str) -> int | None:
        if not self.transactions.machine.needs_producer_id(transactional_id):
            return None
        self._producer_ids += 1
        return self._producer_ids

    def init_producer_id(self, request: InitProducerIdRequest) -> PendingResponse:
        spare = self._spare_producer_id(request.transactional_id or "")
        return self._request(
            self.transactions,
            lambda machine, token, now: machine.init_producer_id(request, token, now, spare_producer_id=spare),
        )

    def end(self, request: EndTxnRequest, rules: int) -> PendingResponse:
        spare = self._spare_producer_id(request.transactional_id)
        return self._request(
            self.transactions,
            lambda machine, token, now: machine.end(request, token, now, client_version=rules, spare_producer_id=spare),
        )

    def heartbeat(self, request: ConsumerGroupHeartbeatRequest) -> PendingResponse:
        return self._request(
            self.groups, lambda machine, token, now: machine.heartbeats.heartbeat(request, self._caller(token), now)
        )

    def join(self, request: JoinGroupRequest) -> PendingResponse:
        return self._request(
            self.groups, lambda machine, token, now: machine.membership.join(request, self._caller(token), now)
        )

    def sync(self, request: SyncGroupRequest) -> PendingResponse:
        return self._request(
            self.groups, lambda machine, token, now: machine.membership.sync(request, self._caller(token), now)
        )

    def classic_heartbeat(self, group_id: str, member_id: str, generation_id: int) -> PendingResponse:
        response = PendingResponse()
        error = self.groups.machine.membership.heartbeat(group_id, member_id, None, generation_id, self._clock())
        response.give(Reply(0, None, error))
        return response

    def fetch_offsets(self, request: OffsetFetchRequestGroup) -> PendingResponse:
        """Handle OffsetFetch with require_stable."""
        return self._request(
            self.groups, lambda machine, token, _: machine.offsets.fetch_stable(request, self._caller(token))
        )

    def add_partitions(
        self, transactional_id: str, producer: tuple[int, int], partitions: Sequence[tuple[str, int]]
    ) -> PendingResponse:
        """Handle AddPartitionsToTxn or AddOffsetsToTxn from a client that predates KIP-890."""
        response = PendingResponse()

        def on_added(reply: Reply) -> None:
            response.give(Reply(0, None, reply.error or cast(ErrorCode, reply.response)))

        self._add_partitions(transactional_id, *producer, partitions, on_added, rules=OLD_RULES)
        return response

    def commit_offsets(self, request: TxnOffsetCommitRequest, rules: int) -> PendingResponse:
        """As `ottla.broker.groups.txn_offset_commit_api` does it."""
        producer_id, epoch, response = request.producer_id, request.producer_epoch, PendingResponse()

        def commit(guard: int) -> None:
            producer = Producer(producer_id, epoch, guard)
            self.groups.request(
                lambda machine, token, now: machine.transactional_offsets.commit(
                    request, self._caller(token), producer, now
                ),
                response.give,
            )

        def on_added(reply: Reply) -> None:
            error = reply.error or transaction_error(cast(ErrorCode, reply.response), knows_abortable=True)
            if error is ErrorCode.NONE:
                commit(guard)
            else:
                response.give(Reply(0, None, error))

        try:
            guard = self._partitions[GROUPS_AT].begin_verification(
                producer_id, epoch, supports_epoch_bump=rules == NEW_RULES, now_ms=self.now_ms
            )
        except KafkaError as error:
            response.give(Reply(0, None, error.code))
            return response
        if guard:
            self._add_or_verify(request.transactional_id, producer_id, epoch, [GROUPS_AT], on_added, rules=rules)
        else:
            commit(0)
        return response

    def produce(
        self,
        client: object,
        transactional_id: str,
        producer: tuple[int, int],
        at: int,
        sequence: int,
        values: Sequence[int],
        rules: int,
    ) -> PendingResponse:
        """Send one batch of a transaction to a partition of the output."""
        connection = self.connections.get(client)
        if connection is None:
            connection = self.connections[client] = Connection(self.plane)
        batch = build_batch(
            [(None, str(value).encode(), self._clock().wall_ms, ()) for value in values],
            producer_id=producer[0],
            producer_epoch=producer[1],
            base_sequence=sequence,
            transactional=True,
        )
        data = TopicProduceData(
            name=OUTPUT,
            topic_id=self._topics.topic_ids[OUTPUT],
            partition_data=(PartitionProduceData(index=at, records=batch),),
        )
        request = ProduceRequest(transactional_id=transactional_id, acks=-1, timeout_ms=1_000, topic_data=(data,))
        version = PRODUCE_VERSIONS[rules]
        frame = encode_request_frame(ApiKey.PRODUCE, version, request, correlation_id=1)
        connection.client.sendall(len(frame).to_bytes(4) + frame)
        response = PendingResponse()
        connection.waiting = response, version
        assert select.select([self.plane.step_fileno()], [], [], WAIT_SECONDS_MAX)[0], "the data is not read"
        self._settle()
        return response

    def disconnect(self, client: object) -> None:
        connection = self.connections.pop(client, None)
        if connection is not None:
            connection.close(self.plane)

    def _add_partitions(
        self,
        transactional_id: str,
        producer_id: int,
        epoch: int,
        partitions: Sequence[tuple[str, int]],
        then: Callable[[Reply], None],
        *,
        rules: int,
    ) -> None:
        self.transactions.request(
            lambda machine, token, now: machine.add_partitions(
                transactional_id, producer_id, epoch, partitions, token, now, client_version=rules
            ),
            then,
        )

    def _add_or_verify(
        self,
        transactional_id: str,
        producer_id: int,
        epoch: int,
        partitions: Sequence[tuple[str, int]],
        then: Callable[[Reply], None],
        *,
        rules: int,
    ) -> None:
        """Verify that the partitions being written are part of a transaction."""
        if rules == NEW_RULES:
            self._add_partitions(transactional_id, producer_id, epoch, partitions, then, rules=rules)
        else:
            machine = self.transactions.machine
            errors = machine.verify_partitions(transactional_id, producer_id, epoch, partitions)
            then(Reply(0, max(errors.values())))

    def _verify(self, request: Unverified) -> None:
        """Like `coordinators.transaction_verifier`, but leaves retries to the client."""
        session_id, request_id, version, transactional_id, producer_id, epoch, partitions = request

        def on_added(reply: Reply) -> None:
            found: Any = reply.error or reply.response
            rejected = [(*at, *produce_error(found, version=version)) for at in partitions] if found else []
            self.plane.verified(session_id, request_id, rejected)

        rules = NEW_RULES if version >= PRODUCE_ADDS_FROM else OLD_RULES
        self._add_or_verify(transactional_id, producer_id, epoch, partitions, on_added, rules=rules)

    # Ending transactions

    def _take_completions(self) -> None:
        for completion in self.transactions.machine.take_completions():
            self.completions.setdefault(completion, set(completion.partitions))

    def write_marker(self, completion: PendingCompletion, at: tuple[str, int]) -> None:
        """Write the marker of one partition. The last marker completes the transaction."""
        end = TransactionEnd(
            completion.producer_id,
            completion.producer_epoch,
            completion.commit,
            self.incarnation,
            completion.transaction_version,
        )
        partition, left = self._partitions[at], self.completions[completion]
        try:
            if at == GROUPS_AT:
                self.groups.end_transaction(end)
            else:
                partition.append_marker(**end._asdict(), wall_ms=self._clock().wall_ms)
        except KafkaError as error:
            if error.code not in REJECTIONS or self._is_open(partition, completion):
                return
        left.discard(at)
        if not left:
            del self.completions[completion]
            self.transactions.command(lambda machine, now: machine.complete(completion, now))
        self._settle()
        self._take_completions()

    def _is_open(self, partition: Partition, completion: PendingCompletion) -> bool:
        return any(
            found == completion.producer_id and epoch <= completion.producer_epoch and start_offset >= 0
            for found, epoch, _, _, _, start_offset in partition.producers()
        )

    # Observable state

    def read_committed(self, at: int) -> list[int]:
        """The values in a partition of the output as a read_committed consumer sees them."""
        partition, values, offset = self._partitions[OUTPUT, at], [], 0
        while True:
            data, batches = partition.read_batches(offset, max_bytes=1 << 20, committed_only=True)
            if not batches:
                return values
            for batch, (_, last_offset, _, is_aborted) in zip(decode_batches(data), batches, strict=True):
                offset = last_offset + 1
                if not (batch.control or is_aborted):
                    values += [int(value) for _, _, _, value, _ in batch.records]
