"""The startup and shutdown of a node: one tree of tasks, which `Server.run` owns.

Every node takes the same path. It opens its listeners, finds its controller and log directories, and runs a
`BrokerServer` unless it is only a controller. A single broker is a cluster of one: its controller is a `SingleNode`,
where that of any other node is a `ClusterNode`.
"""

from __future__ import annotations

import contextlib
import socket
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio
from msgspec import Struct

from ottla._common.topics import METADATA_PARTITION
from ottla._native import DataPlane, QuorumCorruptError
from ottla.broker.batching import RequestBatch
from ottla.broker.clock import wall_ms
from ottla.broker.config import BrokerConfig, check_broker_config
from ottla.broker.config.bucket import URL, check_bucket_settings, check_needs_no_bucket
from ottla.broker.config.controller_settings import CLUSTER_DEFAULTS
from ottla.broker.config.endpoints import Endpoint
from ottla.broker.config.protection import check_misplaced, check_protection
from ottla.broker.config.roles import (
    Membership,
    advertised_endpoint,
    advertised_listeners,
    check_alone,
    client_listeners,
    membership,
)
from ottla.broker.controller.kafka_takeover import Takeover, inspect_directories, remove_kafka_marker
from ottla.broker.controller.single_node import SingleNode
from ottla.broker.controller.wiring import register_admin_apis
from ottla.broker.coordinator.wiring import register_find_coordinator
from ottla.broker.groups.lag import GroupLag
from ottla.broker.groups.wiring import Groups
from ottla.broker.health import ControllerRole, Health
from ottla.broker.metadata.runtime import MetadataPublisher, Published
from ottla.broker.metadata.wiring import Metadata
from ottla.broker.network.connection import Connection
from ottla.broker.network.connections import Network, open_listener
from ottla.broker.network.dispatch import Dispatcher
from ottla.broker.network.handlers import Handlers
from ottla.broker.network.metrics import network_families
from ottla.broker.observability.event_log import EventLog
from ottla.broker.observability.metrics import Family, Metrics
from ottla.broker.queues.wiring import Queues
from ottla.broker.repair.wiring import ReplicaRepair
from ottla.broker.replication.losses import Losses
from ottla.broker.replication.settings import configure_replication
from ottla.broker.replication.wiring import Replication
from ottla.broker.rpc.broker_peers import BrokerPeers
from ottla.broker.security.listener_security import PROTOCOLS, inter_broker_security, protocol_map
from ottla.broker.security.listeners import load_certificates
from ottla.broker.security.wiring import Security
from ottla.broker.share.core.coordinator.state import is_share_partition_key
from ottla.broker.share.wiring import Share
from ottla.broker.storage.data_dirs import (
    DataDirs,
    check_cluster_id,
    check_has_metadata,
    check_restored,
    known_identity,
    lock_directory,
    metadata_directory_id,
    open_data_dirs,
    same_directory,
)
from ottla.broker.storage.metrics import log_dir_families, log_families, stray_families
from ottla.broker.storage.partition_inventory import PartitionInventory
from ottla.broker.storage.plane_lifecycle import close_plane, drain_plane, open_plane
from ottla.broker.storage.runtime import log_recovery_progress, log_warnings
from ottla.broker.storage.wiring import Storage
from ottla.broker.threads import in_thread, not_closed
from ottla.broker.transactions.metrics import transaction_families
from ottla.broker.transactions.verifier import AddPartitions
from ottla.broker.transactions.wiring import Transactions

if TYPE_CHECKING:
    from ottla.broker.controller.cluster_node import ClusterNode
    from ottla.broker.remote.wiring import Remote
    from ottla.broker.security.tls import ListenerTls

log = EventLog("server")

LOADING_TIMEOUT_S: Final = 1
"""How long startup waits for the coordinators to load before it accepts clients."""
LEAVING_S: Final = 10.0
"""Timeout of the controlled shutdown, in which other brokers take over leadership."""
SWITCH_INTERVAL_S: Final = 0.0005
"""How long the event loop may have to wait for the GIL when a worker thread runs Python."""


def unwrap_error(error: BaseException) -> BaseException:
    """Unwrap nested exception groups that contain only one distinct error."""
    while isinstance(error, BaseExceptionGroup) and len({repr(unwrap_error(e)) for e in error.exceptions}) == 1:
        error = error.exceptions[0]
    return error


class Ready(Struct, frozen=True, kw_only=True):
    """The identity and addresses of a node that has started."""

    node_id: int
    cluster_id: str
    listeners: Mapping[str, Endpoint]
    """The listeners by name, with their bound ports."""
    http: Endpoint | None
    """The address of the first HTTP listener (metrics and health checks), if any."""

    @property
    def port(self) -> int:
        """The port of the first listener."""
        return next(iter(self.listeners.values())).port


def _bound(endpoint: Endpoint, sock: socket.socket) -> Endpoint:
    return Endpoint(name=endpoint.name, host=endpoint.host, port=sock.getsockname()[1])


def _load_config(settings: Mapping[str, str]) -> BrokerConfig:
    in_cluster = CLUSTER_DEFAULTS if settings.get("controller.quorum.voters") else {}
    return BrokerConfig.load({**in_cluster, **settings})


class BrokerServer:
    """Connects the features of a broker, and starts them in order. Each `wiring` module builds one feature."""

    def __init__(
        self,
        plane: DataPlane,
        controller: SingleNode | ClusterNode,
        dirs: DataDirs,
        inventory: PartitionInventory,
        *,
        config: BrokerConfig,
        listeners: Mapping[str, Endpoint],
        advertised: Mapping[str, Endpoint],
        handlers: Handlers,
        connections: dict[int, Connection],
        metrics: Metrics,
        verify_with: AddPartitions | None,
    ) -> None:
        self._plane, self._controller, self._dirs, self._inventory = plane, controller, dirs, inventory
        self._handlers, self._connections, self._metrics = handlers, connections, metrics
        self._publisher = publisher = MetadataPublisher(
            node_id=dirs.node_id, config=config, incarnation_id=uuid.uuid4()
        )
        credentials, protocols = controller.broker_credentials, protocol_map(config)
        peers = BrokerPeers(
            lambda: publisher.image,
            cluster_id=dirs.cluster_id,
            listener_name=inter_broker_security(config).name,
            credentials=credentials,
        )
        request_batch = RequestBatch()

        # Each feature depends only on those created before it. The `_on_...` methods pass events to later features.
        self._metadata = Metadata(
            handlers,
            publisher,
            controller,
            peers,
            cluster_id=dirs.cluster_id,
            directory_ids=dirs.directory_ids.values(),
            advertised={name: advertised_endpoint(bound, advertised.get(name)) for name, bound in listeners.items()},
            default_host=controller.host,
            security_protocols={name: PROTOCOLS.index(protocols[name]) for name in listeners},
        )
        lifecycle = self._metadata.lifecycle
        self._storage = Storage(
            handlers,
            plane,
            publisher,
            lifecycle,
            dirs,
            on_log_start=self._on_log_start,
        )
        disk_threads = self._storage.disk_threads
        self._security = Security(handlers, plane, publisher, controller, on_acls_changed=self._on_acls_changed)
        self._repair = ReplicaRepair(handlers, plane, publisher, peers, self._storage)
        self._replication = Replication(
            handlers,
            plane,
            publisher,
            controller,
            peers,
            broker_epoch=lambda: lifecycle.broker_epoch,
            credentials=credentials,
            dirs=dirs,
            inventory=inventory,
            disk_threads=disk_threads,
            on_not_opened=self._storage.assignments.on_not_opened,
            is_repair_stuck=self._repair.repairs.is_stuck,
        )
        self._remote: Remote | None = None
        if config.text(URL):
            from ottla.broker.remote import wiring

            self._remote = wiring.Remote(
                plane,
                publisher,
                cluster_id=dirs.cluster_id,
                controller=controller,
                on_log_start=self._on_log_start,
            )
            self._replication.manager.before_deletion = self._remote.runtime.before_deletion
            self._metadata.wait_taken_over = self._remote.runtime.wait_taken_over
            self._storage.bucket = self._remote
        leaders = self._replication.leaders
        self._losses = Losses(plane, publisher, controller, self._storage.report)
        self._share = Share(
            handlers,
            plane,
            publisher,
            controller,
            peers,
            request_batch=request_batch,
            leaders=leaders,
            disk_threads=disk_threads,
        )
        self._groups = Groups(
            handlers, plane, publisher, controller, request_batch=request_batch, leaders=leaders, share=self._share
        )
        self._share.partitions.on_lost = self._groups.coordinator.on_lost = self._losses.on_revealed
        self._transactions = Transactions(
            handlers,
            plane,
            publisher,
            controller,
            peers,
            groups=self._groups.coordinator,
            allocate_producer_ids=lifecycle.allocate_producer_ids,
            request_batch=request_batch,
            verify_with=verify_with,
        )
        self._lag = GroupLag(plane, publisher, self._groups.coordinator, peers, disk_threads)
        coordinators = (self._groups.coordinator, self._transactions.coordinator, self._share.coordinator)
        self._runtimes = {each.topic.name: each.runtime for each in coordinators}
        register_find_coordinator(handlers, self._metadata.endpoints, coordinators, is_share_partition_key)
        register_admin_apis(handlers, publisher, controller, self._security.quotas, listeners)
        self._network = Network(
            plane,
            connections,
            on_high_watermark=self._on_high_watermark,
            verify=self._transactions.verifier.start,
            on_closed=self._share.fetches.on_connection_closed,
            request_batch=request_batch,
            metrics=metrics,
            listener_names=listeners,
            node_listener=peers.listener_name if len(listeners) > 1 or not isinstance(controller, SingleNode) else None,
        )
        self._queues = Queues(plane, publisher, peers, self._network, self._storage, self._replication, self._share)
        publisher.follow(self._on_published)

    def _on_published(self, published: Published) -> None:
        """Notify the features in order: peers and ACLs before coordinators, and groups before transaction markers."""
        self._metadata.on_published(published)
        configure_replication(self._plane, self._dirs.node_id, published)
        self._security.on_published(published)
        self._storage.assignments.on_published(published)
        self._storage.unsynced.on_published(published)
        self._losses.on_published(published)
        self._replication.log_reporter.on_published(published)
        self._repair.repairs.on_published(published)
        if self._remote is not None:
            self._remote.runtime.on_published(published)
        self._groups.coordinator.on_published(published)
        self._transactions.on_published(published)
        self._share.on_published(published)
        self._queues.on_published(published)
        self._network.configure(published.config)

    def _on_acls_changed(self) -> None:
        # Invalidate the cached heartbeat responses and the commit grants, which were authorized under the old ACLs.
        self._groups.coordinator.heartbeat_cache.withdraw_all()

    def _on_log_start(self, topic: str, partition: int) -> None:
        self._share.partitions.on_log_start(topic, partition)

    def _on_high_watermark(self, topic: str, partition: int, high_watermark: int) -> None:
        if self._remote is not None:
            self._remote.runtime.on_moved(topic, partition)
        if topic in self._runtimes:
            self._runtimes[topic].on_partition_moved(partition, high_watermark)
        self._share.partitions.on_high_watermark(topic, partition)
        self._replication.on_high_watermark(topic, partition)
        self._transactions.markers.on_high_watermark(topic, partition)
        self._queues.on_high_watermark(topic, partition)

    async def start(self, services: trio.Nursery) -> None:
        """Start all features in `services`. Returns when the broker is unfenced and serves its partitions."""
        plane, publisher, last_registration = self._plane, self._publisher, self._controller.last_registration
        found = plane.log_dirs()
        await in_thread(self._storage.moves.recover)
        if self._remote is not None:
            await services.start(self._remote.runtime.run)
        services.start_soon(self._network.run)
        services.start_soon(log_recovery_progress, plane)
        # The coordinators must be running before the first metadata update assigns them partitions.
        for feature in (self._groups, self._transactions, self._share):
            await feature.start(services)
        self._queues.start(services)

        # Replay the whole metadata log before detecting stray partition directories, and rename those directories
        # before any partition is opened.
        await services.start(self._controller.follow, publisher)
        if self._remote is None:
            check_needs_no_bucket(publisher.committed_configs)
        else:
            await self._remote.runtime.on_replayed()
        await self._storage.check_directories(self._inventory)
        await in_thread(self._storage.strays.count_all)
        services.start_soon(self._replication.manager.run)
        await self._controller.seed_defaults(publisher)
        await self._losses.on_startup(found)

        begin = partial(last_registration.begin, publisher.incarnation_id, publisher.registration, found)
        await self._metadata.lifecycle.register(previous_broker_epoch=await in_thread(begin))
        await self._storage.assignments.report_corruption()
        await self._metadata.lifecycle.unfence()
        last_registration.has_opened_logs = True

        # The following services need the broker epoch.
        await self._metadata.start(services, disconnect_clients=self.disconnect_clients)
        self._replication.start(services)
        self._repair.start(services)
        services.start_soon(self._storage.assignments.run)
        services.start_soon(self._storage.moves.run)
        services.start_soon(self._losses.run)

        # Wait briefly for the coordinators to load, or the first clients would get errors and back off.
        with trio.move_on_after(LOADING_TIMEOUT_S):
            for runtime in self._runtimes.values():
                await runtime.wait_loaded()
        self._storage.start_maintenance(services, self._on_high_watermark)

    def accept(
        self,
        sockets: Mapping[str, socket.socket],
        tls: Mapping[str, ListenerTls],
        *,
        services: trio.Nursery,
        requests: trio.Nursery,
    ) -> None:
        """Accept clients on the listeners, by name. Handlers that need a task run in `requests`."""

        def start_task(handle: Any, *arguments: object) -> None:
            if not requests.cancel_scope.cancel_called:  # a cancelled nursery is about to close
                requests.start_soon(handle, *arguments)

        listeners = self._security.start(services, sockets, tls, self._connections, self._metrics)
        dispatcher = Dispatcher(self._handlers, self._security.access, self._security.quotas, self._metrics)
        self._network.serve(sockets.items(), listeners, dispatcher, start_task)

    async def drain(self) -> None:
        """Move leadership away, then stop receiving and acknowledge what was appended."""
        await self._queues.drain()
        with trio.move_on_after(LEAVING_S):
            await self._controller.leave(self._metadata.lifecycle)
        await drain_plane(self._plane)
        if self._remote is not None:
            await self._remote.runtime.drain()

    def disconnect_clients(self) -> None:
        self._network.close()

    @property
    def config(self) -> BrokerConfig:
        return self._publisher.broker_config

    async def unready_reason(self) -> str | None:
        return None if isinstance(self._controller, SingleNode) else self._metadata.unready_reason()

    async def families(self) -> list[Family]:
        """Return the metrics. It takes a few microseconds per partition."""
        return [
            *await self._lag.families(),
            *network_families(self._metrics, self._plane.metrics(), connections=len(self._connections)),
            *log_dir_families(self._plane, self._dirs),
            *stray_families(self._storage.strays),
            *self._storage.report.families(wall_ms()),
            *self._repair.families(),
            *log_families(self._plane),
            *transaction_families(self._plane, self._publisher.broker_config),
            *await self._share.families(),
            *await self._queues.families(),
            *self._metadata.families(),
            *(() if self._remote is None else self._remote.families()),
        ]


class Server:
    """One node: a broker, a controller, or both."""

    def __init__(self, settings: Mapping[str, str], *, is_restoring: bool = False) -> None:
        """Validate the configuration.

        Args:
            settings: The configuration as strings, by Kafka's keys.
            is_restoring: Whether this node is the last step of `ottla restore`.

        Raises:
            InvalidConfig: A setting is invalid.
        """
        self._settings, self._is_restoring = settings, is_restoring
        self.config = _load_config(settings)
        check_broker_config(self.config)
        check_protection(self.config.static)
        check_misplaced(self.config)
        check_bucket_settings(self.config)
        self.add_partitions: AddPartitions | None = None
        """A test hook that verifies transactional writes in place of the transaction coordinator."""
        self.connections: dict[int, Connection] = {}
        self.handlers = Handlers()
        self.plane: DataPlane | None = None
        """The data plane, while the broker runs."""
        self.controller: SingleNode | ClusterNode | None = None
        """The channel to the controller, once the broker has started."""
        self._metrics = Metrics()
        self._stop = trio.Event()
        self._stopped = trio.Event()
        self._health = Health(self.config)
        self._discard_metadata_log: Callable[[], Awaitable[bool]] | None = None
        """Set while a controller starts that has other controllers to copy from."""

    def stop(self) -> None:
        """Request a clean shutdown, after which `run` returns. Call this from the event loop's thread."""
        self._stop.set()

    async def wait_stopped(self) -> None:
        await self._stopped.wait()

    async def run(self, *, task_status: trio.TaskStatus[Ready] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until `stop` is called.

        Raises:
            OSError: An address or a directory cannot be used.
            InvalidConfig, InvalidEndpoint: A setting is invalid.
            InvalidDataDirectory, KafkaError: A data directory is corrupt, in use, or belongs to another node.
            QuorumCorruptError: The metadata log is corrupt, and no quorum of other voters has a copy.
        """
        try:
            await self._run_with_quorum(task_status)
        except Exception as error:
            if not await self._repair_metadata_log(unwrap_error(error)):
                raise
            await self._run_with_quorum(task_status)
        if left := not_closed():
            log.error("stopped", not_closed=", ".join(left))
        else:
            log.info("stopped")
        self._stopped.set()

    async def _run_with_quorum(self, task_status: trio.TaskStatus[Ready]) -> None:
        with contextlib.ExitStack() as resources:
            async with trio.open_nursery() as quorum:
                await self._run(quorum, resources, task_status)
                quorum.cancel_scope.cancel()

    async def _repair_metadata_log(self, error: BaseException) -> bool:
        """Return whether startup failed for a corrupt metadata log, and the log can now be copied from the quorum."""
        if self._discard_metadata_log is None:
            return False
        from ottla.broker.controller.voter_repair import MetadataLogMissing

        if not isinstance(error, QuorumCorruptError | MetadataLogMissing):
            return False
        log.error("metadata_log_corrupt", reason=str(error), remedy="waiting for the other voters, to copy their log")
        return await self._discard_metadata_log()

    async def _run(
        self, quorum: trio.Nursery, resources: contextlib.ExitStack, task_status: trio.TaskStatus[Ready]
    ) -> None:
        config = self.config
        advertised = advertised_listeners(config)
        http = self._health.open(quorum, resources)
        log_dirs = list(config.names("log.dirs") or config.names("log.dir"))
        node_id = config.integer("node.id") if "node.id" in config.static else None
        metadata_dir = same_directory(config.text("metadata.log.dir") or log_dirs[0], log_dirs)
        if not self._is_restoring:
            await in_thread(partial(check_restored, [metadata_dir]))
        found = await in_thread(partial(inspect_directories, config, log_dirs, metadata_dir, node_id))
        if found.settings:
            self.config = config = _load_config({**self._settings, **found.settings})
        member, cluster_id = None, None
        if config.names("controller.quorum.voters"):
            known = partial(known_identity, log_dirs, node_id=node_id, metadata_dir=metadata_dir)
            cluster_id, own_id = await in_thread(known)
            member = membership(config, node_id=own_id)
        wanted = client_listeners(config) if member is None or member.is_broker else ()
        sockets = {endpoint.name: resources.enter_context(open_listener(endpoint)) for endpoint in wanted}
        listeners = {endpoint.name: _bound(endpoint, sockets[endpoint.name]) for endpoint in wanted}
        tls = await in_thread(partial(load_certificates, config, listeners))

        controller: SingleNode | ClusterNode
        if member is None:
            controller, dirs = await self._form_cluster_of_one(node_id, log_dirs, metadata_dir, resources)
        else:
            controller, dirs = await self._join_cluster(
                member, cluster_id, log_dirs, metadata_dir, quorum, resources, takeover=found.takeover
            )
            if not member.is_broker:
                assert member.listener is not None
                with self._health.serving(ControllerRole(controller, config)):
                    await self._wait_for_stop(dirs, {member.listener.name: member.listener}, http, task_status)
                return

        self.controller = controller
        async with self._data_plane(controller, dirs, metadata_dir) as (plane, dirs):
            broker = BrokerServer(
                plane,
                controller,
                dirs,
                await in_thread(partial(PartitionInventory.scan, plane)),
                config=config,
                listeners=listeners,
                advertised=advertised,
                handlers=self.handlers,
                connections=self.connections,
                metrics=self._metrics,
                verify_with=self.add_partitions,
            )
            # Shutdown order as this block unwinds: requests, services, connections, logs, and finally the quorum.
            try:
                async with trio.open_nursery() as services:
                    await broker.start(services)
                    async with trio.open_nursery() as requests:
                        broker.accept(sockets, tls, services=services, requests=requests)
                        for endpoint in listeners.values():
                            log.info("listener_opened", listener=endpoint.name, host=endpoint.host, port=endpoint.port)
                        with self._health.serving(broker):
                            await self._wait_for_stop(dirs, listeners, http, task_status)
                            log.info("stopping", connections=len(self.connections))
                            await broker.drain()
                        requests.cancel_scope.cancel()
                    services.cancel_scope.cancel()
            finally:
                broker.disconnect_clients()

    async def _form_cluster_of_one(
        self, node_id: int | None, log_dirs: list[str], metadata_dir: str, resources: contextlib.ExitStack
    ) -> tuple[SingleNode, DataDirs]:
        """Open the log directories, which hold the cluster id or get a new one."""
        wanted_id = self.config.text("ottla.cluster.id") or None
        open_dirs = partial(open_data_dirs, log_dirs, node_id=node_id, metadata_dir=metadata_dir, cluster_id=wanted_id)
        dirs = await in_thread(open_dirs)
        check_cluster_id(dirs.cluster_id, wanted_id)
        if metadata_dir not in log_dirs:
            resources.enter_context(await in_thread(partial(lock_directory, metadata_dir)))
        await in_thread(partial(check_alone, self.config, dirs.node_id, [metadata_dir, *log_dirs]))
        await in_thread(partial(check_has_metadata, metadata_dir, log_dirs))
        metadata_log = str(Path(metadata_dir) / METADATA_PARTITION)
        return SingleNode(
            self.config, metadata_log=metadata_log, node_id=dirs.node_id, cluster_id=dirs.cluster_id
        ), dirs

    async def _join_cluster(
        self,
        member: Membership,
        cluster_id: str | None,
        log_dirs: list[str],
        metadata_dir: str,
        quorum: trio.Nursery,
        resources: contextlib.ExitStack,
        *,
        takeover: Takeover | None,
    ) -> tuple[ClusterNode, DataDirs]:
        """Join the quorum, and open the log directories once the cluster id is known."""
        # Imported here to keep the startup of a single broker short.
        from ottla.broker.controller.cluster_node import ClusterNode, discard_metadata_log
        from ottla.broker.controller.voter_repair import VoterRepair
        from ottla.broker.security.cluster_security import ClusterSecurity

        wanted_id = self.config.text("ottla.cluster.id") or None
        check_cluster_id(cluster_id, wanted_id)
        if takeover is not None:
            await takeover.check_kafka_stopped(self.config, member)
        lock = resources.enter_context(await in_thread(partial(lock_directory, metadata_dir)))
        listening = {e.name: resources.enter_context(open_listener(e)) for e in member.listeners(self.config)}
        repair = VoterRepair(Path(metadata_dir), member.node_id)
        if member.is_controller and set(member.voters) != {member.node_id}:
            self._discard_metadata_log = partial(discard_metadata_log, member, self.config, metadata_dir, cluster_id)
        node = ClusterNode(
            member,
            config=self.config,
            metadata_log=str(Path(metadata_dir) / METADATA_PARTITION),
            cluster_id=cluster_id or wanted_id,
            directory_id=await in_thread(partial(metadata_directory_id, metadata_dir)),
            security=await in_thread(partial(ClusterSecurity, self.config, member, listening, self._metrics)),
            unfinished_repair=repair if await in_thread(repair.is_rejoining) else None,
        )
        if takeover is not None:
            await in_thread(takeover.run)
        await in_thread(partial(remove_kafka_marker, metadata_dir))
        await quorum.start(node.run)
        resources.enter_context(self._health.in_cluster(node, member.node_id))
        open_dirs = partial(
            open_data_dirs,
            log_dirs if member.is_broker else [metadata_dir],
            node_id=member.node_id,
            metadata_dir=metadata_dir,
            cluster_id=cluster_id or await node.wait_cluster_id(),
        )
        dirs = await in_thread(open_dirs)
        if member.is_broker and metadata_dir in log_dirs:
            lock.close()  # the data plane takes the lock next
        return node, dirs

    @contextlib.asynccontextmanager
    async def _data_plane(
        self, controller: SingleNode | ClusterNode, dirs: DataDirs, metadata_dir: str
    ) -> AsyncIterator[tuple[DataPlane, DataDirs]]:
        """Open the data plane, and yield it with the directories that are online. Flush and close it at the end."""
        plane, dirs = await in_thread(partial(open_plane, dirs, metadata_dir, self.config))
        self.plane = plane
        try:
            for log_dir, reason in dirs.offline.items():
                log.error("log_dir_offline", log_dir=log_dir, reason=reason)
            yield plane, dirs
        finally:
            with trio.CancelScope(shield=True):
                await close_plane(plane, tuple(dirs.directory_ids))
                controller.last_registration.end()
            log_warnings(plane)
            self.plane = None  # the directories stay locked while the data plane is referenced
            self.handlers = Handlers()  # the handlers also reference the data plane

    async def _wait_for_stop(
        self, dirs: DataDirs, listeners: Mapping[str, Endpoint], http: Endpoint | None, status: trio.TaskStatus[Ready]
    ) -> None:
        """Report that the node has started, and return when it must stop."""
        self._discard_metadata_log = None
        status.started(Ready(node_id=dirs.node_id, cluster_id=dirs.cluster_id, listeners=listeners, http=http))
        await self._stop.wait()
        self._health.on_stopping()
