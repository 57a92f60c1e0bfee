"""A node of a multi-node cluster: its connections to the controllers and, on a controller, its voter and listener.

It starts before the log directories are opened, because a new node does not know its cluster id yet. The first elected
controller generates the id and commits it, and no node writes `meta.properties` before that.
"""

from __future__ import annotations

import itertools
import math
import random
import socket
import uuid
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio
from msgspec.structs import replace

from ottla._common.topics import METADATA_PARTITION
from ottla._native import QuorumNotLeaderError
from ottla._protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from ottla._protocol.messages.create_mirror_topics import CreateMirrorTopicsRequest
from ottla._protocol.messages.create_topics import CreateTopicsRequest
from ottla._protocol.messages.describe_quorum import DescribeQuorumRequest
from ottla.broker.config import BrokerConfig
from ottla.broker.config.controller_settings import (
    ControllerSettings,
    TopicDefaults,
    auto_creation_defaults,
    controller_settings,
    creation_defaults,
    overridden,
)
from ottla.broker.config.roles import Membership
from ottla.broker.controller import messages
from ottla.broker.controller.fork import Fork
from ottla.broker.controller.leader import KnownLeader
from ottla.broker.controller.link import ControllerLink
from ottla.broker.controller.listener_api import AdminApi
from ottla.broker.controller.majority import unless_majority_lost
from ottla.broker.controller.messages import Hello, Welcome
from ottla.broker.controller.puller import MetadataPuller
from ottla.broker.controller.quorum import CommittedBatch, Voter
from ottla.broker.controller.runtime import ControllerRuntime, MetadataFollower
from ottla.broker.controller.service import ControllerService
from ottla.broker.controller.single_node import quorum_settings
from ottla.broker.controller.tail import MetadataTail
from ottla.broker.controller.topic_defaults import seed_min_isr, with_defaults
from ottla.broker.controller.voter_repair import MetadataLogMissing, VoterRepair
from ottla.broker.metadata.core.features import supported_feature_ranges
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.core.records import MetadataRecord, NoOpRecord
from ottla.broker.metadata.last_registration import LastRegistration
from ottla.broker.metadata.metrics import controller_families, image_families, replication_families
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.observability.event_log import EventLog
from ottla.broker.observability.metrics import Family, Metrics
from ottla.broker.rpc.connection import ConnectionLost
from ottla.broker.rpc.dialer import explain_non_controller
from ottla.broker.rpc.peer import Address, Connection, Peer
from ottla.broker.rpc.values import decode_value, encode_value
from ottla.broker.security.cluster_security import ClusterSecurity
from ottla.broker.security.listener_security import inter_broker_security
from ottla.broker.security.node_credentials import NodeCredentials
from ottla.broker.storage.data_dirs import InvalidDataDirectory, kafka_uuid, lock_directory, metadata_directory_id
from ottla.broker.tasks import start_unless_stopped
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.broker.metadata.lifecycle import BrokerLifecycle

log = EventLog("cluster")

TICK_MS: Final = 250
"""The Raft tick interval. Ticks dominate an idle node's CPU use, and are not needed to detect a killed leader."""
HEARTBEAT_TICKS: Final = 1
ELECTION_TICKS: Final = 4
CAMPAIGN_PAUSE_S: Final = 0.1
"""Staggers the campaigns of voters that have lost their leader, because simultaneous ones split the vote."""
ELECTION_PAUSE_S: Final = 0.3
"""Time allowed for an election, including its disk writes, before the next one starts."""
CAMPAIGNS_MAX: Final = 10
"""After this many campaigns, Raft's own election timeout takes over."""
LEADERLESS_S: Final = 1.5
"""How long a broker that is shutting down waits for an active controller."""
DUPLICATE_SESSIONS: Final = 4
"""A starting node waits this many broker session timeouts for another process to release its node id."""
STARTING_PAUSE_S: Final = 0.3
"""How long a starting voter waits to hear from a leader before it requests votes."""


class MetadataRelay:
    """Buffers committed metadata until a publisher is attached."""

    def __init__(self, *, is_broker: bool) -> None:
        self._is_broker = is_broker
        self.cluster_id: str | None = None
        self.has_cluster_id = trio.Event()
        self._last_offset = -1
        self._moved = trio.Event()
        self._publisher: MetadataFollower | None = None
        self._buffered: list[tuple[Sequence[MetadataRecord], int, int]] = []

    def on_committed(self, records: Iterable[MetadataRecord], *, last_offset: int, epoch: int) -> None:
        records = tuple(records)
        if self.cluster_id is None:
            self.cluster_id = next((r.cluster_id for r in records if isinstance(r, NoOpRecord) and r.cluster_id), None)
            if self.cluster_id is not None:
                self.has_cluster_id.set()
        if self._publisher is not None:
            self._publisher.on_committed(records, last_offset=last_offset, epoch=epoch)
        elif self._is_broker:
            self._buffered.append((records, last_offset, epoch))
        self._last_offset = last_offset
        self._moved.set()
        self._moved = trio.Event()

    async def wait_received(self, offset: int) -> None:
        """Wait until all records up to and including `offset` have been received."""
        while self._last_offset < offset:
            await self._moved.wait()

    def attach(self, publisher: MetadataFollower) -> None:
        """Pass the buffered records to the publisher, and forward later ones as they arrive."""
        kept, self._buffered = self._buffered, []
        self._publisher = publisher
        for records, last_offset, epoch in kept:
            publisher.on_committed(records, last_offset=last_offset, epoch=epoch)

    async def wait_published(self, offset: int) -> None:
        if self._publisher is not None:
            await self._publisher.wait_published(offset)


class ClusterNode:
    """This node's membership in the cluster. `run` must start first and end last in the process."""

    def __init__(
        self,
        membership: Membership,
        *,
        config: BrokerConfig,
        metadata_log: str,
        cluster_id: str | None,
        directory_id: uuid.UUID,
        security: ClusterSecurity,
        unfinished_repair: VoterRepair | None = None,
    ) -> None:
        """Create the node.

        Args:
            metadata_log: The directory `__cluster_metadata-0`.
            cluster_id: The id stored in the log directories or else configured, or None if there is neither.
            directory_id: The id of the directory that holds the metadata log.
            security: The node's credentials and, on a controller, its listeners.
            unfinished_repair: Given if this controller has discarded its log, and must become a voter again.
        """
        self._unfinished_repair = unfinished_repair
        self._membership = membership
        self._security = security
        self._known_cluster_id = cluster_id
        self.last_registration = LastRegistration(str(Path(metadata_log).parent))
        self._incarnation_id = uuid.uuid4().hex
        self._leader = KnownLeader()
        self._relay = MetadataRelay(is_broker=membership.is_broker)
        self._nursery: trio.Nursery | None = None
        self._is_seeking = False
        self._rejections: dict[int, str] = {}
        """The reason for each controller's rejection of this node, by node id."""
        self._settings = controller_settings(config)
        self._controller_settings: dict[int, ControllerSettings] = {}
        """The settings that each controller last reported, by node id."""
        if membership.is_controller:
            self._controller_settings[membership.node_id] = self._settings
        self._directory_id = directory_id
        self._listener_name = next(iter(config.names("controller.listener.names")), "CONTROLLER").upper()
        self._duplicate_until_s = (
            trio.current_time() + DUPLICATE_SESSIONS * config.integer("broker.session.timeout.ms") / 1000
        )
        """Deadline for retrying while this node id is in use. Infinite after a controller has accepted this node."""
        self._peers: dict[int, Peer] = {}
        self._peer_scopes: dict[int, trio.CancelScope] = {}
        self._reported_voters: Sequence[Voter] = ()
        """The voters as last reported by another controller."""
        self._runtime: ControllerRuntime | None = None
        self._service: ControllerService | None = None
        self._fork: Fork | None = None
        if security.listeners is not None:
            self._runtime = runtime = self._make_runtime(config, metadata_log)
            self._fork = Fork(Path(metadata_log), lambda: runtime.quorum_status().log_end_offset > 0)
            self._tail = MetadataTail(self._runtime.snapshot_records, lambda: self._leader.node_id)
            self._service = ControllerService(
                security.listeners,
                self._runtime,
                self._tail,
                self._fork,
                node_id=membership.node_id,
                broker_listener_name=inter_broker_security(config).name,
                settings=self._settings,
                cluster_id=lambda: self.cluster_id,
                leader_id=lambda: self._leader.node_id,
                on_nodes_changed=self.on_voters,
                serve_admin=AdminApi(self, lambda: self.cluster_id, self._runtime, security.listeners, config).respond,
            )
        self._link = ControllerLink(self._peers, self._leader, node_id=membership.node_id, runtime=self._runtime)

    def _make_runtime(self, config: BrokerConfig, metadata_log: str) -> ControllerRuntime:
        voters = set(self._membership.voters)
        if self._unfinished_repair is not None:
            # The configured voters apply to an empty log. Several such nodes could otherwise form a new cluster.
            voters.discard(self._membership.node_id)
        settings = replace(
            quorum_settings(config, metadata_log, self._membership.node_id),
            voters=sorted(voters),
            directory_id=self._directory_id,
            endpoints=self._membership.endpoints,
            tick_ms=TICK_MS,
            election_ticks=ELECTION_TICKS,
            heartbeat_ticks=HEARTBEAT_TICKS,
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
    def leader_id(self) -> int:
        """The active controller; -1 if none is known."""
        return self._leader.node_id

    @property
    def cluster_id(self) -> str | None:
        """The cluster id, or None if it is not known yet."""
        return self._relay.cluster_id or self._known_cluster_id

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Participate in the cluster until cancelled.

        Errors of `ControllerRuntime.run` propagate.

        Raises:
            InvalidDataDirectory: The log directories belong to another cluster.
        """
        async with trio.open_nursery() as self._nursery:
            if self._runtime is None or self._service is None:
                self._nursery.start_soon(MetadataPuller(self._peers, self._leader, self._relay, self._learn_voters).run)
            else:
                await self._nursery.start(self._runtime.run)
                await self._nursery.start(self._service.run)
                self._nursery.start_soon(self._load_acls, self._runtime)
                self._nursery.start_soon(self._seek_leader, -1, STARTING_PAUSE_S)
                if self._unfinished_repair is not None:
                    own = self._runtime.voters.controllers()[self._membership.node_id]
                    self._nursery.start_soon(self._unfinished_repair.rejoin, own, self.handle)
            self.on_voters()
            self._nursery.start_soon(self._check_cluster_id)
            task_status.started()

    async def _load_acls(self, runtime: ControllerRuntime) -> None:
        """Enable ACLs on the controller's listeners once this node has all ACLs committed before its startup."""
        listeners = self._security.listeners
        while listeners is not None and not listeners.is_caught_up:
            try:
                await self._relay.wait_received(await self._link.committed_offset())
                listeners.on_caught_up(runtime.committed_image)
            except KafkaError:
                await trio.sleep(ELECTION_PAUSE_S)

    async def _check_cluster_id(self) -> None:
        await self._relay.has_cluster_id.wait()
        if self._known_cluster_id not in (None, self._relay.cluster_id):
            raise InvalidDataDirectory(
                f"the log directories belong to cluster {self._known_cluster_id}, but the controllers belong to "
                f"{self._relay.cluster_id}: correct log.dirs, ottla.cluster.id or controller.quorum.voters"
            )

    async def wait_cluster_id(self) -> str:
        """Return the cluster id once the controllers have agreed on one. Directories are formatted only after that."""
        if self._relay.cluster_id is None:
            log.info("waiting_for_controllers", voters=", ".join(map(str, self._membership.voters)))
        await self._check_cluster_id()
        assert self.cluster_id is not None
        return self.cluster_id

    async def catch_up(self) -> bool:
        """Wait for all metadata that was committed before this call. Return False if no controller is active."""
        try:
            await self._relay.wait_received(await self._link.committed_offset())
        except KafkaError:
            return False
        return True

    def families(self, config: BrokerConfig) -> Iterator[Family]:
        """Yield the metrics of a controller-only node."""
        assert self._runtime is not None
        image, node_id = self._runtime.committed_image(), self._membership.node_id
        yield from replication_families(image, config, node_id, Counter())
        yield from controller_families(image, node_id, self.leader_id)
        yield from image_families(image)

    # Used by the broker

    async def follow(
        self, publisher: MetadataFollower, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Attach a publisher. The task counts as started once it has all metadata committed before this call."""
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

    @property
    def broker_credentials(self) -> NodeCredentials | None:
        """The credentials for connections to other brokers, or None if their listener is plaintext."""
        return self._security.to_brokers

    async def leave(self, lifecycle: BrokerLifecycle) -> None:
        """Request a controlled shutdown, which moves leadership away. Skip it if no controller is active."""
        async with trio.open_nursery() as nursery:

            async def cancel_without_leader() -> None:
                while True:
                    changed = self._leader.changed
                    timeout_s = math.inf if self._leader.node_id >= 0 else LEADERLESS_S
                    with trio.move_on_after(timeout_s):
                        await changed.wait()
                        continue
                    log.warning("controlled_shutdown_skipped", reason="there is no controller")
                    nursery.cancel_scope.cancel()
                    return

            nursery.start_soon(cancel_without_leader)
            await lifecycle.leave()
            nursery.cancel_scope.cancel()

    @property
    def host(self) -> str:
        """The host name to advertise for listeners that do not specify one."""
        return next((endpoint.host for endpoint in self._membership.endpoints), None) or socket.getfqdn()

    def is_alone(self, image: MetadataImage) -> bool:
        """Return whether this node is the only controller and the only broker, which limits replication to 1."""
        return not self._peers and set(image.brokers) <= {self._membership.node_id}

    def auto_creation_defaults(self) -> TopicDefaults:
        """See `ControllerChannel`."""
        return auto_creation_defaults(self._settings, self._controller_settings.values())

    async def seed_defaults(self, publisher: MetadataPublisher) -> None:
        """Store this broker's defaults in a new cluster. May raise `KafkaError`."""
        await seed_min_isr(publisher, self)

    async def handle(self, request: Any) -> Any:
        """Send a request to the active controller, local or remote. See `ControllerRuntime.handle`.

        Raises:
            KafkaError: The request failed.
        """
        if isinstance(request, BrokerHeartbeatRequest) and self._runtime and self._runtime.quorum.is_stalled:
            # A broker with a stalled metadata log cannot learn of new assignments. Fail its heartbeat, so that the
            # controller fences it.
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The metadata log of this node cannot be written.")
        if isinstance(request, DescribeQuorumRequest):
            known = self._reported_voters if self._runtime is None else self._runtime.quorum.voters()
            voters = [voter.node_id for voter in known] or list(self._membership.voters)
            send = partial(self._link.request, request)
            return (await unless_majority_lost(send, self._membership.node_id, voters, self._peers))[0]
        if isinstance(request, CreateTopicsRequest | CreateMirrorTopicsRequest):
            request = with_defaults(request, creation_defaults(self._settings, self._controller_settings.values()))
        response, offset = await self._link.request(request)
        if offset >= 0:
            await self._relay.wait_published(offset)
        return response

    # The quorum

    def _send(self, voter: int, message: bytes) -> None:
        if voter in self._peers:
            self._peers[voter].send_nowait(messages.RAFT, message)

    def _addresses(self) -> dict[int, list[Address]]:
        """Return the other controllers' addresses from the configuration, their own reports and the metadata log."""
        known = list(self._reported_voters)
        if self._runtime is not None:
            known[:0] = *self._runtime.voters.controllers().values(), *self._runtime.quorum.voters()
        found = {node_id: [address] for node_id, address in self._membership.voters.items()}
        for voter in known:
            same = [endpoint for endpoint in voter.endpoints if endpoint.name == self._listener_name]
            for endpoint in same or (() if voter.node_id in found else voter.endpoints[:1]):
                found.setdefault(voter.node_id, []).append((endpoint.host, endpoint.port))
        found.pop(self._membership.node_id, None)
        return found

    def _next_address(self, node_id: int, attempts: Iterator[int]) -> Address | None:
        """Rotate through a controller's addresses, because the configured one may be out of date."""
        addresses = list(dict.fromkeys(self._addresses().get(node_id, ())))
        return addresses[next(attempts) % len(addresses)] if addresses else None

    def _learn_settings(self, controller_id: int, settings: ControllerSettings) -> None:
        """Remember a controller's settings, and log those of this broker that it does not apply."""
        if self._controller_settings.get(controller_id) == settings:
            return
        self._controller_settings[controller_id] = settings
        if self._membership.is_broker:
            for difference in overridden(self._settings, settings):
                log.unlimited_warning(
                    "configuration_overridden",
                    **difference._asdict(),
                    controller=controller_id,
                    remedy="the active controller applies this setting: give all nodes the same value",
                )

    def _learn_voters(self, voters: Sequence[Voter]) -> None:
        self._reported_voters = voters
        self.on_voters()

    def on_voters(self) -> None:
        """Keep a connection to every known controller, and to no other."""
        assert self._nursery is not None
        wanted = self._addresses().keys()
        for node_id in self._peers.keys() - wanted:
            del self._peers[node_id]
            self._controller_settings.pop(node_id, None)
            self._peer_scopes.pop(node_id).cancel()
        for node_id in sorted(wanted - self._peers.keys()):
            self._peers[node_id] = Peer(
                node_id,
                partial(self._next_address, node_id, itertools.count()),
                credentials=self._security.to_controllers,
                greet=partial(self._greet, node_id),
                on_lost=partial(self._on_lost, node_id),
                keeps_connected=True,
            )
            self._peer_scopes[node_id] = trio.CancelScope()
            start_unless_stopped(self._nursery, _run_peer, self._peers[node_id], self._peer_scopes[node_id])
        if self._runtime is not None:
            self._runtime.voters.on_voters()
            start_unless_stopped(self._nursery, self._runtime.voters.record_directory_ids)

    async def _greet(self, voter: int, connection: Connection) -> None:
        hello = Hello(
            node_id=self._membership.node_id,
            expected_node_id=voter,
            cluster_id=self.cluster_id,
            incarnation_id=self._incarnation_id,
            directory_id=self._directory_id,
            endpoints=self._membership.endpoints,
            features=supported_feature_ranges(),
            fork_id=None if self._fork is None else self._fork.id,
        )
        try:
            welcome = decode_value(Welcome, await connection.call(messages.HELLO, encode_value(hello)))
        except ConnectionLost:
            if (wrong := await explain_non_controller(connection.address, self._security.to_controllers)) is None:
                raise
            welcome = Welcome(node_id=-1, rejection=wrong)
        if welcome.rejection is not None:
            if welcome.rejection != self._rejections.get(voter):
                log.error("rejected_by_controller", controller=voter, reason=welcome.rejection)
            self._rejections[voter] = welcome.rejection
            if welcome.may_pass:
                if welcome.node_id >= 0 and trio.current_time() > self._duplicate_until_s:
                    raise InvalidDataDirectory(f"the controllers rejected this node: {welcome.rejection}")
                raise KafkaError(ErrorCode.DUPLICATE_BROKER_REGISTRATION, welcome.rejection)
            # The address of one controller may briefly lead to another, for example while a DNS entry is stale.
            is_misrouted = welcome.node_id != voter and welcome.cluster_id == self._known_cluster_id is not None
            is_majority = len(self._rejections) > len(self._membership.voters) // 2
            if is_majority and not is_misrouted and not self._relay.has_cluster_id.is_set():
                raise InvalidDataDirectory(f"the controllers rejected this node: {welcome.rejection}")
            raise KafkaError(ErrorCode.INVALID_REQUEST, welcome.rejection)
        self._rejections.pop(voter, None)
        self._duplicate_until_s = math.inf
        if welcome.settings is not None:
            self._learn_settings(voter, welcome.settings)
        if self._runtime is None:
            self._leader.set(welcome.leader_id)
        else:
            self._check_own_disk(welcome, has_log=self._runtime.quorum_status().log_end_offset > 0)
        if welcome.leader_id >= 0 or not self._reported_voters:
            self._learn_voters(welcome.voters)

    def _check_own_disk(self, welcome: Welcome, *, has_log: bool) -> None:
        """Check that this voter still has its metadata log.

        A voter that lost its votes and its log could help elect a leader that lacks committed metadata.

        Raises:
            InvalidDataDirectory: The directory that the quorum recorded for this voter is missing.
        """
        own_id = self._membership.node_id
        recorded = next((voter.directory_id for voter in welcome.voters if voter.node_id == own_id), None)
        is_current = welcome.leader_id == welcome.node_id  # a follower's voter set may be out of date
        if self._unfinished_repair is not None and not is_current:
            return
        if recorded is not None and (not has_log or (is_current and recorded != self._directory_id)):
            # Another directory may mean that the disk is not mounted, and only an operator can tell.
            error = MetadataLogMissing if recorded == self._directory_id else InvalidDataDirectory
            raise error(
                f"voter {own_id} had its metadata log in directory {kafka_uuid(recorded)}, and that log is not here. "
                f"Mount its disk. If the disk is lost, run `ottla cluster remove-controller {own_id}`, start this node "
                f"again, and run `ottla cluster add-controller {own_id}`."
            )

    def _on_lost(self, voter: int) -> None:
        log.info("controller_connection_lost", controller=voter)
        if self._runtime is None:
            if self._leader.node_id == voter:
                self._leader.set(-1)
        elif self._runtime.quorum.on_connection_lost(voter) and self._nursery is not None:
            start_unless_stopped(self._nursery, self._seek_leader, voter, 0.0)

    async def _seek_leader(self, lost: int, pause_s: float) -> None:
        """Campaign, staggered by node id, until a leader is known. Voters that have a leader deny their vote."""
        if self._is_seeking or self._runtime is None:
            return
        self._is_seeking = True
        try:
            before_this = [v for v in self._runtime.quorum.voters() if lost != v.node_id < self._membership.node_id]
            stagger_s = len(before_this) * CAMPAIGN_PAUSE_S
            epoch = self._runtime.quorum_status().epoch
            pause_s += stagger_s
            for _ in range(CAMPAIGNS_MAX):
                with trio.move_on_after(pause_s):
                    await self._leader.changed.wait()
                if self._leader.node_id >= 0:
                    return
                before, epoch = epoch, self._runtime.quorum_status().epoch
                # A changed epoch means that an election is in progress. Another candidate would split the vote.
                if epoch == before:
                    self._runtime.quorum.campaign()
                pause_s = ELECTION_PAUSE_S + stagger_s
        except QuorumNotLeaderError:
            return  # this node is stopping, and has closed the connection itself
        finally:
            self._is_seeking = False

    # The `Observer` callbacks of the controller runtime

    def on_committed(self, batches: Sequence[CommittedBatch]) -> None:
        self._tail.on_committed(batches)

    def on_snapshot(self, last_offset: int, epoch: int) -> None:
        self._tail.on_snapshot(last_offset, epoch)

    def on_leader(self, leader_id: int) -> None:
        self._leader.set(leader_id)

    def on_active(self) -> None:
        if self._service is not None:
            self._service.on_active()
        self.on_voters()


async def discard_metadata_log(
    member: Membership, config: BrokerConfig, metadata_dir: str, cluster_id: str | None
) -> bool:
    """Reach the quorum without opening the local log, and run `VoterRepair.discard_log`."""
    outsider = replace(member, is_broker=False, listener=None, endpoints=())
    with await in_thread(partial(lock_directory, metadata_dir)):
        node = ClusterNode(
            outsider,
            config=config,
            metadata_log=str(Path(metadata_dir) / METADATA_PARTITION),
            cluster_id=cluster_id,
            directory_id=await in_thread(partial(metadata_directory_id, metadata_dir)),
            security=await in_thread(partial(ClusterSecurity, config, outsider, {}, Metrics())),
        )
        async with trio.open_nursery() as nursery:
            await nursery.start(node.run)
            is_discarded = await VoterRepair(Path(metadata_dir), member.node_id).discard_log(node.handle)
            nursery.cancel_scope.cancel()
    return is_discarded


async def _run_peer(peer: Peer, scope: trio.CancelScope) -> None:
    with scope:
        await peer.run()
