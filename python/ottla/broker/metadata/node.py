"""A node of a cluster of several: its voter and controllers' listener if it is one, and its way to the others.

It starts before the log directories are opened, because a fresh node does not know yet to which cluster they belong:
the first controller that is elected decides on an id and commits it, and nobody writes `meta.properties` before.
"""

from __future__ import annotations

import math
import random
import socket
import uuid
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio

from ottla.broker.metadata import messages
from ottla.broker.metadata.controller_link import ControllerLink
from ottla.broker.metadata.controller_runtime import ControllerRuntime, MetadataFollower
from ottla.broker.metadata.controller_service import ControllerService
from ottla.broker.metadata.last_registration import LastRegistration
from ottla.broker.metadata.leader import KnownLeader
from ottla.broker.metadata.messages import Hello, Welcome
from ottla.broker.metadata.puller import MetadataPuller
from ottla.broker.metadata.quorum_runtime import CommittedBatch, QuorumSettings, QuorumStatus
from ottla.broker.metadata.tail import MetadataTail
from ottla.broker.network.neighbours import Neighbours
from ottla.broker.observability.event_log import EventLog
from ottla.broker.replicas.data_dirs import InvalidDataDirectory
from ottla.broker.roles import Membership
from ottla.broker.security.cluster_security import ClusterSecurity
from ottla.common.config import BrokerConfig
from ottla.errors import ErrorCode, KafkaError
from ottla.metadata.image import MetadataImage
from ottla.metadata.records import MetadataRecord, NoOpRecord
from ottla.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from ottla.transport.peer import Connection, Peer
from ottla.transport.values import decode_value, encode_value

if TYPE_CHECKING:
    from ottla._native import DataPlane
    from ottla.broker.metadata.broker_lifecycle import BrokerLifecycle
    from ottla.broker.metadata.publisher import MetadataPublisher

log = EventLog("cluster")

TICK_MS: Final = 75
HEARTBEAT_TICKS: Final = 2
ELECTION_TICKS: Final = 14
CAMPAIGN_PAUSE_S: Final = 0.1
"""Between the campaigns of voters that have lost their leader: two at once would take each other's votes."""
ELECTION_PAUSE_S: Final = 0.3
"""How long an election may take, which waits for disks, before there is another one."""
CAMPAIGNS_MAX: Final = 10
"""After these raft's own time-outs see to it."""
LEADERLESS_S: Final = 1.5
"""How long a broker that stops waits for a controller."""
STARTING_PAUSE_S: Final = 0.3
"""How long a voter that starts listens for a leader before it asks for votes."""


class MetadataRelay:
    """Keeps committed metadata until there is a publisher that takes it."""

    def __init__(self) -> None:
        self.cluster_id: str | None = None
        self.has_cluster_id = trio.Event()
        self._last_offset = -1
        self._moved = trio.Event()
        self._publisher: MetadataFollower | None = None
        self._kept: list[tuple[Sequence[MetadataRecord], int, int]] = []

    def on_committed(self, records: Iterable[MetadataRecord], *, last_offset: int, epoch: int) -> None:
        records = tuple(records)
        if self.cluster_id is None:
            self.cluster_id = next((r.cluster_id for r in records if isinstance(r, NoOpRecord) and r.cluster_id), None)
            if self.cluster_id is not None:
                self.has_cluster_id.set()
        if self._publisher is None:
            self._kept.append((records, last_offset, epoch))
        else:
            self._publisher.on_committed(records, last_offset=last_offset, epoch=epoch)
        self._last_offset = last_offset
        self._moved.set()
        self._moved = trio.Event()

    async def wait_received(self, offset: int) -> None:
        """Return when everything up to and including `offset` has come."""
        while self._last_offset < offset:
            await self._moved.wait()

    def attach(self, publisher: MetadataFollower) -> None:
        """Tell the publisher all that is known, and from now on what comes."""
        kept, self._kept = self._kept, []
        self._publisher = publisher
        for records, last_offset, epoch in kept:
            publisher.on_committed(records, last_offset=last_offset, epoch=epoch)

    async def wait_published(self, offset: int) -> None:
        if self._publisher is not None:
            await self._publisher.wait_published(offset)


class ClusterNode:
    """See the module. `run` it around everything else of the process."""

    def __init__(
        self,
        membership: Membership,
        *,
        config: BrokerConfig,
        metadata_log: str,
        cluster_id: str | None,
        security: ClusterSecurity,
    ) -> None:
        """
        Args:
            metadata_log: The directory `__cluster_metadata-0`.
            cluster_id: What the log directories say; None where they are fresh.
            security: The controller's listeners, if the node is one, and its credentials.
        """
        self._membership = membership
        self._security = security
        self._known_cluster_id = cluster_id
        self.last_registration = LastRegistration(str(Path(metadata_log).parent))
        self._incarnation_id = uuid.uuid4().hex
        self._leader = KnownLeader()
        self._relay = MetadataRelay()
        self._nursery: trio.Nursery | None = None
        self._is_seeking = False
        self._refusals: dict[int, str] = {}
        """Why other voters do not speak with this node."""
        self._peers = {
            voter: Peer(
                voter,
                partial(membership.voters.get, voter),
                credentials=security.to_controllers,
                greet=partial(self._greet, voter),
                on_lost=partial(self._on_lost, voter),
                keeps_connected=True,
            )
            for voter in membership.voters
            if voter != membership.node_id
        }
        self._runtime: ControllerRuntime | None = None
        self._service: ControllerService | None = None
        if security.entrance is not None:
            self._runtime = self._make_runtime(config, metadata_log)
            self._tail = MetadataTail(self._runtime.snapshot_records, lambda: self._leader.node_id)
            self._service = ControllerService(
                security.entrance,
                self._runtime,
                self._tail,
                node_id=membership.node_id,
                cluster_id=lambda: self.cluster_id,
                leader_id=lambda: self._leader.node_id,
            )
        self._link = ControllerLink(self._peers, self._leader, node_id=membership.node_id, runtime=self._runtime)

    def _make_runtime(self, config: BrokerConfig, metadata_log: str) -> ControllerRuntime:
        settings = QuorumSettings(
            directory=metadata_log,
            node_id=self._membership.node_id,
            voters=sorted(self._membership.voters),
            tick_ms=TICK_MS,
            election_ticks=ELECTION_TICKS,
            heartbeat_ticks=HEARTBEAT_TICKS,
            segment_bytes=config.integer("metadata.log.segment.bytes"),
            snapshot_bytes=config.integer("metadata.log.max.record.bytes.between.snapshots"),
            snapshot_interval_ms=config.integer("metadata.log.max.snapshot.interval.ms"),
        )
        return ControllerRuntime(
            settings,
            self._relay,
            config=config,
            cluster_id=self._known_cluster_id,
            random=random.SystemRandom(),
            observer=self,
            send=self._send,
        )

    @property
    def cluster_id(self) -> str | None:
        """The cluster's id as far as it is known here."""
        return self._relay.cluster_id or self._known_cluster_id

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Take part until cancelled.

        Raises: as `ControllerRuntime.run`; InvalidDataDirectory (the log directories are another cluster's).
        """
        async with trio.open_nursery() as self._nursery:
            for peer in self._peers.values():
                self._nursery.start_soon(peer.run)
            if self._runtime is None or self._service is None:
                self._nursery.start_soon(MetadataPuller(self._peers, self._leader, self._relay).run)
            else:
                await self._nursery.start(self._service.run)
                await self._nursery.start(self._runtime.run)
                self._nursery.start_soon(self._load_acls, self._runtime)
                self._nursery.start_soon(self._seek_leader, -1, STARTING_PAUSE_S)
            self._nursery.start_soon(self._check_cluster_id)
            task_status.started()

    async def _load_acls(self, runtime: ControllerRuntime) -> None:
        """Let the controller's listeners use ACLs once this node has all that were committed before its start."""
        entrance = self._security.entrance
        while entrance is not None and not entrance.is_caught_up:
            try:
                await self._relay.wait_received(await self._link.committed_offset())
                entrance.on_caught_up(runtime.committed_image)
            except KafkaError:
                await trio.sleep(ELECTION_PAUSE_S)

    async def _check_cluster_id(self) -> None:
        await self._relay.has_cluster_id.wait()
        if self._known_cluster_id not in (None, self._relay.cluster_id):
            raise InvalidDataDirectory(
                f"the log directories belong to cluster {self._known_cluster_id}, the controllers are those of "
                f"{self._relay.cluster_id}: log.dirs or controller.quorum.voters name the wrong ones"
            )

    async def wait_cluster_id(self) -> str:
        """Return the cluster's id once the log directories say it, or the controllers have agreed on one."""
        if self.cluster_id is None:
            log.info("waiting_for_controllers", voters=", ".join(map(str, self._membership.voters)))
            await self._relay.has_cluster_id.wait()
        assert self.cluster_id is not None
        return self.cluster_id

    # For the broker

    async def follow(
        self, publisher: MetadataFollower, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Tell a publisher of the metadata. Started means: all that was committed before this call is known to it."""
        while True:
            try:
                offset = await self._link.committed_offset()
                break
            except KafkaError as error:
                if not error.retriable:
                    raise
                log.warning("waiting_for_controllers", reason=str(error))
        self._relay.attach(publisher)
        await self._relay.wait_received(offset)
        task_status.started()

    def neighbours(self, plane: DataPlane, publisher: MetadataPublisher, lifecycle: BrokerLifecycle) -> Neighbours:
        """The other brokers, for the one in this process."""
        if (credentials := self._security.to_brokers) is not None:
            credentials.config = lambda: publisher.broker_config
        return Neighbours(
            plane,
            self,
            node_id=self._membership.node_id,
            broker_epoch=lambda: lifecycle.broker_epoch,
            image=lambda: publisher.image,
            config=publisher.config,
            credentials=credentials,
        )

    async def leave(self, lifecycle: BrokerLifecycle) -> None:
        """Let others take over what this broker leads, unless all stop together and nobody decides any more."""
        async with trio.open_nursery() as nursery:

            async def give_up_without_leader() -> None:
                while True:
                    changed = self._leader.changed
                    patience_s = math.inf if self._leader.node_id >= 0 else LEADERLESS_S
                    with trio.move_on_after(patience_s):
                        await changed.wait()
                        continue
                    log.warning("nobody_takes_over", reason="there is no controller")
                    nursery.cancel_scope.cancel()
                    return

            nursery.start_soon(give_up_without_leader)
            await lifecycle.leave()
            nursery.cancel_scope.cancel()

    @property
    def host(self) -> str:
        """Where others reach this machine, if no listener says it."""
        own = self._membership.voters.get(self._membership.node_id)
        return socket.getfqdn() if own is None else own[0]

    def is_alone(self, image: MetadataImage) -> bool:
        """Whether the node decides alone and there is no other broker: then one replica is all there can be."""
        return not self._peers and set(image.brokers) <= {self._membership.node_id}

    async def handle(self, request: Any) -> Any:
        """As `ControllerRuntime.handle`, wherever the active controller is. Raises: KafkaError."""
        if isinstance(request, BrokerHeartbeatRequest) and self._runtime and self._runtime.quorum.is_stalled:
            # This broker would not learn of partitions that it is given: the controller is to fence it.
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The metadata log of this node cannot be written.")
        response, offset = await self._link.ask(request)
        if offset >= 0:
            await self._relay.wait_published(offset)
        return response

    async def quorum_status(self) -> QuorumStatus:
        """The quorum as its leader sees it. Raises: KafkaError."""
        return await self._link.quorum_status()

    # The quorum

    def _send(self, voter: int, message: bytes) -> None:
        self._peers[voter].send_nowait(messages.RAFT, message)

    async def _greet(self, voter: int, connection: Connection) -> None:
        hello = Hello(
            node_id=self._membership.node_id,
            asks_for=voter,
            cluster_id=self.cluster_id,
            incarnation_id=self._incarnation_id,
        )
        welcome = decode_value(Welcome, await connection.call(messages.HELLO, encode_value(hello)))
        if welcome.refusal is not None:
            if welcome.refusal != self._refusals.get(voter):
                log.error("refused_by_controller", controller=voter, reason=welcome.refusal)
            self._refusals[voter] = welcome.refusal
            if welcome.may_pass:
                raise KafkaError(ErrorCode.DUPLICATE_BROKER_REGISTRATION, welcome.refusal)
            if len(self._refusals) > len(self._membership.voters) // 2 and not self._relay.has_cluster_id.is_set():
                raise InvalidDataDirectory(f"the controllers refuse this node: {welcome.refusal}")
            raise KafkaError(ErrorCode.INVALID_REQUEST, welcome.refusal)
        self._refusals.pop(voter, None)
        if self._runtime is None:
            self._leader.set(welcome.leader_id)

    def _on_lost(self, voter: int) -> None:
        log.info("controller_connection_lost", controller=voter)
        if self._runtime is None:
            if self._leader.node_id == voter:
                self._leader.set(-1)
        elif self._runtime.quorum.on_connection_lost(voter) and self._nursery is not None:
            self._nursery.start_soon(self._seek_leader, voter, 0.0)

    async def _seek_leader(self, lost: int, pause_s: float) -> None:
        """Ask for votes, in turn with the others, until somebody leads. Voters that hear a leader refuse."""
        if self._is_seeking or self._runtime is None:
            return
        self._is_seeking = True
        try:
            voters = [voter for voter in sorted(self._membership.voters) if voter != lost]
            turn_s = voters.index(self._membership.node_id) * CAMPAIGN_PAUSE_S
            epoch = self._runtime.quorum_status().epoch
            pause_s += turn_s
            for _ in range(CAMPAIGNS_MAX):
                with trio.move_on_after(pause_s):
                    await self._leader.changed.wait()
                if self._leader.node_id >= 0:
                    return
                before, epoch = epoch, self._runtime.quorum_status().epoch
                if epoch == before:  # else an election is under way: another candidate would only take its votes
                    self._runtime.quorum.campaign()
                pause_s = ELECTION_PAUSE_S + turn_s
        finally:
            self._is_seeking = False

    # What the controller's runtime tells (`Observer`)

    def on_committed(self, batches: Sequence[CommittedBatch]) -> None:
        self._tail.on_committed(batches)

    def on_snapshot(self, last_offset: int, epoch: int) -> None:
        self._tail.on_snapshot(last_offset, epoch)

    def on_leader(self, leader_id: int) -> None:
        self._leader.set(leader_id)

    def on_active(self) -> None:
        if self._service is not None:
            self._service.on_active()
