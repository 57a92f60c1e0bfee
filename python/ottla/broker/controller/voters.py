"""The voters of the metadata quorum: DescribeQuorum, AddRaftVoter and RemoveRaftVoter (KIP-853).

A voter is identified by its node id and the id of its metadata directory. A controller that is not a voter is an
observer: it replicates the log, and can be added once it has caught up. The Rust core enforces the safety of membership
changes (`quorum/membership.rs`).
"""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import trio

from ottla._common.topics import METADATA_TOPIC
from ottla._native import QuorumNotLeaderError
from ottla._protocol.messages.add_raft_voter import AddRaftVoterRequest, AddRaftVoterResponse
from ottla._protocol.messages.describe_quorum import (
    DescribeQuorumRequest,
    DescribeQuorumResponse,
    DescribeQuorumResponsePartitionData,
    DescribeQuorumResponseTopicData,
    Listener,
    Node,
    ReplicaState,
)
from ottla._protocol.messages.remove_raft_voter import RemoveRaftVoterRequest, RemoveRaftVoterResponse
from ottla.broker.config.endpoints import Endpoint
from ottla.broker.controller.quorum import QuorumRuntime, Voter
from ottla.broker.observability.event_log import EventLog
from ottla.broker.storage.data_dirs import kafka_uuid
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.broker.controller.messages import Hello

log = EventLog("voters")

VOTER_REQUESTS: Final = (DescribeQuorumRequest, AddRaftVoterRequest, RemoveRaftVoterRequest)
CATCH_UP_CHECK_S: Final = 0.05
SILENT_MS: Final = 5_000
"""A voter counts as down if the leader has not heard from it for this long."""
_Key = tuple[int, uuid.UUID | None]


class VoterControl:
    """One controller's view of the other nodes. It serves requests only while the controller is active."""

    def __init__(self, quorum: QuorumRuntime, wall_ms: Callable[[], int]) -> None:
        self.connected: dict[int, Hello] = {}
        """The nodes that have a connection to this controller."""
        self._quorum = quorum
        self._wall_ms = wall_ms
        settings = quorum.settings
        self._own = Voter(node_id=settings.node_id, directory_id=settings.directory_id, endpoints=settings.endpoints)
        self._heard_ms: dict[int, int] = {}
        self._caught_up_ms: dict[int, int] = {}
        self._broker_end_offsets: dict[int, int] = {}
        self._changing = trio.Lock()
        self._voter_keys: set[_Key] = set()
        self._removed: dict[_Key, int] = {}
        """The voters that the last change removed, and when."""

    def on_voters(self) -> None:
        """Track removed voters after a possible change of the voter set."""
        before, self._voter_keys = self._voter_keys, {(v.node_id, v.directory_id) for v in self._quorum.voters()}
        if before != self._voter_keys:
            self._removed = {key: self._wall_ms() for key in before - self._voter_keys if key[1] is not None}

    def on_connected(self, hello: Hello) -> None:
        self.connected[hello.node_id] = hello
        if hello.endpoints:
            self._quorum.set_peer(hello.node_id, hello.directory_id)

    def on_disconnected(self, node_id: int) -> None:
        self.connected.pop(node_id, None)
        self._broker_end_offsets.pop(node_id, None)
        self._quorum.set_peer(node_id, None)

    def on_heard(self, node_id: int, broker_end_offset: int | None = None) -> None:
        """Record a controller's Raft message to this leader, or a broker's fetch from `broker_end_offset`."""
        self._heard_ms[node_id] = self._wall_ms()
        if broker_end_offset is not None:
            self._broker_end_offsets[node_id] = broker_end_offset
        if self._quorum.is_caught_up(node_id, broker_end_offset):
            self._caught_up_ms[node_id] = self._heard_ms[node_id]

    def controllers(self) -> dict[int, Voter]:
        """Return this controller and the connected ones, as they describe themselves."""
        return {self._own.node_id: self._own} | {
            node_id: Voter(node_id=node_id, directory_id=hello.directory_id, endpoints=hello.endpoints)
            for node_id, hello in self.connected.items()
            if hello.endpoints
        }

    async def record_directory_ids(self) -> None:
        """Write each configured voter's directory id to the log, once that voter has acknowledged a batch.

        The cluster can then detect a voter that restarts without its log. Returns when no connected voter is left to
        record, or when this controller does not lead.
        """
        with contextlib.suppress(QuorumNotLeaderError):
            while self._quorum.status().is_active and len(self._quorum.voters()) > 1:
                async with self._changing:
                    voters, known = self._quorum.voters(), self.controllers()
                    if not any(voter.directory_id is None and voter.node_id in known for voter in voters):
                        return
                    if (identified := self._identified()) != voters:
                        await self._change(identified)
                await trio.sleep(CATCH_UP_CHECK_S)

    def _identified(self) -> tuple[Voter, ...]:
        known, end_offsets = self.controllers(), self._quorum.status().voter_end_offsets
        return tuple(
            known.get(voter.node_id, voter) if voter.directory_id is None and end_offsets[voter.node_id] > 0 else voter
            for voter in self._quorum.voters()
        )

    async def _change(self, voters: Sequence[Voter], *, waits: bool = True) -> None:
        # The Rust core allows one change at a time, and the previous request may not have waited for its commit.
        status = self._quorum.status()
        await self._quorum.wait_committed(status.log_end_offset - 1, status.epoch)
        proposed = self._quorum.propose_voters(voters)
        log.info("voters_proposed", voters=", ".join(str(voter.node_id) for voter in voters))
        if waits:
            await self._quorum.wait_committed(*proposed)

    async def handle(self, request: Any, *, cluster_id: str | None) -> Any:
        """Serve one of `VOTER_REQUESTS`, or raise `QuorumNotLeaderError` if this node does not lead."""
        if isinstance(request, DescribeQuorumRequest):
            return self._describe()
        is_adding = isinstance(request, AddRaftVoterRequest)
        response = AddRaftVoterResponse if is_adding else RemoveRaftVoterResponse
        try:
            if request.cluster_id not in (None, cluster_id):
                text = f"This is cluster {cluster_id}, not {request.cluster_id}."
                raise KafkaError(ErrorCode.INCONSISTENT_CLUSTER_ID, text)
            # The directory id may be omitted only for a configured voter that has never run.
            if request.voter_directory_id is None and Voter(node_id=request.voter_id) not in self._quorum.voters():
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"No directory id was given for node {request.voter_id}.")
            if self._own.directory_id is None:
                text = "This node runs alone. Start it with --controller-port and --quorum-voters first."
                raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, text)
            await (self._add(request) if is_adding else self._remove(request))
        except KafkaError as error:
            return response(error_code=error.code, error_message=error.message)
        return response()

    async def _add(self, request: AddRaftVoterRequest) -> None:
        node_id, directory_id = request.voter_id, request.voter_directory_id
        endpoints = tuple(Endpoint(name=at.name, host=at.host, port=at.port) for at in request.listeners)
        if node_id < 0 or directory_id is None or not endpoints:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "A voter needs a node id, a directory id and a listener.")
        with trio.move_on_after(max(request.timeout_ms, 0) / 1000):
            while True:
                async with self._changing:
                    if self._can_join(node_id, directory_id):
                        voter = Voter(node_id=node_id, directory_id=directory_id, endpoints=endpoints)
                        await self._change((*self._identified(), voter), waits=request.ack_when_committed)
                        return
                await trio.sleep(CATCH_UP_CHECK_S)
        text = f"Node {node_id} was not added in time. It must run as a controller and have caught up with the log."
        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, text)

    def _can_join(self, node_id: int, directory_id: uuid.UUID) -> bool:
        """Return whether the node is running and has caught up.

        Raises:
            KafkaError: The request is invalid, so waiting cannot help.
            QuorumNotLeaderError: This node lost leadership.
        """
        if not self._quorum.status().is_active:
            raise QuorumNotLeaderError("leadership was lost")
        if any(voter.node_id == node_id for voter in self._quorum.voters()):
            raise KafkaError(ErrorCode.DUPLICATE_VOTER, f"Node {node_id} is already a voter.")
        observer = self.controllers().get(node_id)
        if observer is not None and observer.directory_id != directory_id:
            text = f"Node {node_id} runs with directory {_text(observer.directory_id)}, not {_text(directory_id)}."
            raise KafkaError(ErrorCode.INVALID_REQUEST, text)
        return self._is_up(node_id) and self._quorum.is_caught_up(node_id)

    def _is_up(self, node_id: int) -> bool:
        is_heard = node_id in self.connected and self._wall_ms() - self._heard_ms.get(node_id, 0) < SILENT_MS
        return is_heard or node_id == self._own.node_id

    async def _remove(self, request: RemoveRaftVoterRequest) -> None:
        async with self._changing:
            voters, key = self._quorum.voters(), (request.voter_id, request.voter_directory_id)
            rest = [voter for voter in voters if (voter.node_id, voter.directory_id) != key]
            if len(rest) == len(voters):
                if key in self._removed and self._wall_ms() < self._removed[key] + SILENT_MS:
                    return  # a leader that removes itself resigns, so the request may be retried on its successor
                known = ", ".join(f"{voter.node_id} ({_text(voter.directory_id)})" for voter in voters)
                text = f"Node {key[0]} with directory {_text(key[1])} is not a voter. The voters are {known}."
                raise KafkaError(ErrorCode.VOTER_NOT_FOUND, text)
            if sum(self._is_up(voter.node_id) for voter in rest) <= len(rest) // 2:
                text = f"Without node {key[0]} no majority of the voters would be running. Remove stopped voters first."
                raise KafkaError(ErrorCode.INVALID_REQUEST, text)
            await self._change(rest)

    def _describe(self) -> DescribeQuorumResponse:
        status, known = self._quorum.status(), self.controllers()
        voters = {voter.node_id: voter for voter in self._quorum.voters()}
        # A new leader starts each voter at 0. Kafka reports -1 until the offset is known.
        end_offsets = self._broker_end_offsets | {node: end or -1 for node, end in status.voter_end_offsets.items()}
        self._heard_ms[status.leader_id] = self._caught_up_ms[status.leader_id] = self._wall_ms()

        def state(node: Voter | Hello) -> ReplicaState:
            return ReplicaState(
                replica_id=node.node_id,
                replica_directory_id=node.directory_id,
                log_end_offset=end_offsets.get(node.node_id, -1),
                last_fetch_timestamp=self._heard_ms.get(node.node_id, -1),
                last_caught_up_timestamp=self._caught_up_ms.get(node.node_id, -1),
            )

        partition = DescribeQuorumResponsePartitionData(
            leader_id=status.leader_id,
            leader_epoch=status.epoch,
            high_watermark=status.high_watermark,
            current_voters=tuple(map(state, voters.values())),
            observers=tuple(state(self.connected[node_id]) for node_id in sorted(self.connected.keys() - voters)),
            error_message="",
        )
        return DescribeQuorumResponse(
            error_message="",
            topics=(DescribeQuorumResponseTopicData(topic_name=METADATA_TOPIC, partitions=(partition,)),),
            nodes=tuple(
                Node(
                    node_id=i, listeners=tuple(Listener(name=e.name, host=e.host, port=e.port) for e in node.endpoints)
                )
                for i, node in sorted((voters | {i: node for i, node in known.items() if node.endpoints}).items())
            ),
        )


def _text(directory_id: uuid.UUID | None) -> str:
    return kafka_uuid(directory_id or uuid.UUID(int=0))
