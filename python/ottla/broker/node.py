"""A broker as one tree of tasks: data directories, quorum, controller, coordinators, listeners.

`Server.run` opens everything, reports that it is ready, and serves until it is told to stop. Tasks never outlive it.
Stopping goes the other way round: no new connections, connections end, logs are flushed and closed.
"""

from __future__ import annotations

import contextlib
import random
import socket
import uuid
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio

from ottla._common.frozen import frozen
from ottla._common.topics import METADATA_PARTITION
from ottla._native import DataPlane
from ottla.broker.batching import Together
from ottla.broker.config import BrokerConfig, check_broker_config
from ottla.broker.config.endpoints import Endpoint, parse_endpoints
from ottla.broker.config.protection import check_protection
from ottla.broker.config.roles import Membership, advertised_listeners, check_alone, client_listeners, membership
from ottla.broker.controller.quorum import QuorumSettings
from ottla.broker.controller.runtime import ControllerRuntime
from ottla.broker.groups.runtime import GroupCoordinator
from ottla.broker.groups.share.runtime import ShareGroups
from ottla.broker.metadata.core.records import Endpoint as RegisteredEndpoint
from ottla.broker.metadata.lifecycle import BrokerLifecycle
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.connection import Connection
from ottla.broker.network.connections import Network, open_listener
from ottla.broker.network.context import Broker
from ottla.broker.network.dispatch import Dispatcher
from ottla.broker.observability.event_log import EventLog
from ottla.broker.observability.exposition import metrics_page
from ottla.broker.observability.http import Page, serve_pages
from ottla.broker.observability.metrics import Metrics, render
from ottla.broker.observability.replication import count_changes
from ottla.broker.replication.leaders import PartitionLeaders
from ottla.broker.replication.settings import configure_replication
from ottla.broker.security.client_quotas import ClientQuotas
from ottla.broker.security.listener_security import PROTOCOLS, protocol_map
from ottla.broker.security.listeners import Entrances
from ottla.broker.security.runtime import AccessControl
from ottla.broker.share.coordinator import ShareCoordinator
from ottla.broker.share.dead_letters import DeadLetters
from ottla.broker.share.fetches import ShareFetches
from ottla.broker.share.runtime import SharePartitions
from ottla.broker.share.settings import ShareSettingsTable
from ottla.broker.storage.data_dirs import (
    DataDirs,
    known_identity,
    lock_directory,
    metadata_directory_id,
    open_data_dirs,
    same_directory,
)
from ottla.broker.storage.directories import DirectoryAssignments, OfflineReplicas
from ottla.broker.storage.held_partitions import HeldPartitions
from ottla.broker.storage.log_moves import LogMoves
from ottla.broker.storage.plane_lifecycle import close_plane, drain_plane, open_plane
from ottla.broker.storage.runtime import MaintenanceSettings, log_warnings, maintain_logs, tell_of_recoveries
from ottla.broker.storage.strays import set_strays_aside
from ottla.broker.threads import in_thread, not_closed
from ottla.broker.transactions.markers import TransactionMarkers
from ottla.broker.transactions.producer_ids import ProducerIds
from ottla.broker.transactions.runtime import TransactionCoordinator
from ottla.broker.transactions.verifier import AddPartitions, TransactionVerifier

if TYPE_CHECKING:
    from ottla.broker.controller.cluster_node import ClusterNode

log = EventLog("server")

CLUSTER_DEFAULTS: Final = {"broker.heartbeat.interval.ms": "500", "broker.session.timeout.ms": "2500"}
"""Who is silent holds up the clients of what it leads. Kafka's defaults are 2 and 9 seconds."""
LOADING_PATIENCE_S: Final = 1
"""How long opening the listeners may wait for groups and transactions to be loaded."""
LEAVING_S: Final = 10.0
"""How long a stop waits for other brokers to take over."""
DISK_THREADS: Final = 4
"""For each log directory, of those that read in it for Python."""
SWITCH_INTERVAL_S: Final = 0.0005
"""How long the event loop may have to wait for the GIL when a worker thread runs Python."""


def the_error(error: BaseException) -> BaseException:
    """The one error that ended a tree of tasks, out of the groups that nurseries wrap it in."""
    while isinstance(error, BaseExceptionGroup) and len({repr(the_error(e)) for e in error.exceptions}) == 1:
        error = error.exceptions[0]
    return error


@frozen
class Ready:
    """A broker that serves."""

    node_id: int
    cluster_id: str
    listeners: Mapping[str, Endpoint]
    """By name, with the ports that were bound."""
    http: Endpoint | None
    """Where the first of the pages' listeners is."""

    @property
    def port(self) -> int:
        """The port of the first listener."""
        return next(iter(self.listeners.values())).port


def _registered(endpoint: Endpoint, protocol: str, host: str) -> RegisteredEndpoint:
    """A listener as the metadata keeps it. Where it is every address, others are told this host."""
    is_every = endpoint.host in ("", "0.0.0.0", "::")
    return RegisteredEndpoint(
        name=endpoint.name,
        host=host if is_every else endpoint.host,
        port=endpoint.port,
        security_protocol=PROTOCOLS.index(protocol),
    )


class Server:
    """One broker."""

    def __init__(self, settings: Mapping[str, str]) -> None:
        """Args: settings: Configuration by Kafka's keys, as text. Raises: InvalidConfig."""
        in_cluster = CLUSTER_DEFAULTS if settings.get("controller.quorum.voters") else {}
        self.config = BrokerConfig.load({**in_cluster, **settings})
        check_broker_config(self.config)
        check_protection(self.config.static)
        self.add_partitions: AddPartitions | None = None
        """Asked about transactional writes instead of this broker's coordinator: a test's own."""
        self.connections: dict[int, Connection] = {}
        self.plane: DataPlane | None = None
        """While it runs."""
        self._metrics = Metrics()
        self._stop = trio.Event()
        self._stopped = trio.Event()
        self._is_ready = False

    def stop(self) -> None:
        """Ask for a clean stop; `run` returns when it is done. From the event loop's thread."""
        self._stop.set()

    async def wait_stopped(self) -> None:
        await self._stopped.wait()

    async def run(self, *, task_status: trio.TaskStatus[Ready] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until `stop`.

        Raises: OSError (an address, a directory), InvalidConfig, InvalidEndpoint, InvalidDataDirectory, KafkaError (a
        directory that is damaged or in use), QuorumDamagedError.
        """
        with contextlib.ExitStack() as resources:
            await self._run(resources, task_status)
        if left := not_closed():
            log.error("stopped", not_closed=", ".join(left))
        else:
            log.info("stopped")
        self._stopped.set()

    async def _run(self, resources: contextlib.ExitStack, task_status: trio.TaskStatus[Ready]) -> None:
        config = self.config
        advertised = advertised_listeners(config)
        log_dirs = list(config.names("log.dirs") or config.names("log.dir"))
        node_id = config.integer("node.id") if "node.id" in config.static else None
        metadata_dir = same_directory(config.text("metadata.log.dir") or log_dirs[0], log_dirs)
        member: Membership | None = None
        cluster_id: str | None = None
        if config.names("controller.quorum.voters"):
            known = partial(known_identity, log_dirs, node_id=node_id, metadata_dir=metadata_dir)
            cluster_id, own_id = await in_thread(known)
            member = membership(config, node_id=own_id)
        if member is not None:
            await self._run_in_cluster(member, cluster_id, log_dirs, metadata_dir, advertised, resources, task_status)
            return
        sockets, listeners = self._open_listeners(resources)
        identity = await in_thread(partial(open_data_dirs, log_dirs, node_id=node_id, metadata_dir=metadata_dir))
        if metadata_dir not in log_dirs:
            resources.enter_context(await in_thread(partial(lock_directory, metadata_dir)))
        await in_thread(partial(check_alone, config, identity.node_id, [metadata_dir, *log_dirs]))
        await self._run_broker(identity, metadata_dir, sockets, listeners, advertised, resources, task_status, None)

    async def _run_in_cluster(
        self,
        member: Membership,
        cluster_id: str | None,
        log_dirs: list[str],
        metadata_dir: str,
        advertised: dict[str, Endpoint],
        resources: contextlib.ExitStack,
        task_status: trio.TaskStatus[Ready],
    ) -> None:
        """Take part in the quorum, and be a broker once the cluster has an id and a controller."""
        from ottla.broker.controller.cluster_node import ClusterNode  # a lone broker does without
        from ottla.broker.security.cluster_security import ClusterSecurity

        sockets, listeners = self._open_listeners(resources) if member.is_broker else ([], {})
        lock = resources.enter_context(await in_thread(partial(lock_directory, metadata_dir)))
        listening = {e.name: resources.enter_context(open_listener(e)) for e in member.listeners(self.config)}
        node = ClusterNode(
            member,
            config=self.config,
            metadata_log=str(Path(metadata_dir) / METADATA_PARTITION),
            cluster_id=cluster_id,
            directory_id=await in_thread(partial(metadata_directory_id, metadata_dir)),
            security=await in_thread(partial(ClusterSecurity, self.config, member, listening, self._metrics)),
        )
        async with trio.open_nursery() as quorum:
            await quorum.start(node.run)
            open_dirs = partial(
                open_data_dirs,
                log_dirs if member.is_broker else [metadata_dir],
                node_id=member.node_id,
                metadata_dir=metadata_dir,
                cluster_id=await node.wait_cluster_id(),
            )
            identity = await in_thread(open_dirs)
            if member.is_broker:
                if metadata_dir in log_dirs:
                    lock.close()  # the data plane takes it in the next moment
                await self._run_broker(
                    identity, metadata_dir, sockets, listeners, advertised, resources, task_status, node
                )
            else:
                assert member.listener is not None
                of_controller = {member.listener.name: member.listener}
                http = self._open_http(lambda: (200, render(node.families(self.config))), quorum, resources)
                self._is_ready = True
                task_status.started(
                    Ready(node_id=member.node_id, cluster_id=identity.cluster_id, listeners=of_controller, http=http)
                )
                await self._stop.wait()
            quorum.cancel_scope.cancel()

    async def _run_broker(
        self,
        identity: DataDirs,
        metadata_dir: str,
        sockets: list[tuple[str, socket.socket]],
        listeners: dict[str, Endpoint],
        advertised: dict[str, Endpoint],
        resources: contextlib.ExitStack,
        task_status: trio.TaskStatus[Ready],
        cluster: ClusterNode | None,
    ) -> None:
        entrances = await in_thread(partial(Entrances, self.config, listeners))
        plane, identity = await in_thread(partial(open_plane, identity, metadata_dir, self.config))
        self.plane = plane
        try:
            for log_dir, reason in identity.offline.items():
                log.error("log_dir_offline", log_dir=log_dir, reason=reason)
            await self._serve(
                plane,
                identity,
                metadata_dir,
                sockets,
                listeners,
                entrances,
                advertised,
                resources,
                task_status,
                cluster,
            )
        finally:
            with trio.CancelScope(shield=True):
                await close_plane(plane, tuple(identity.directory_ids))
                if cluster is not None:
                    cluster.last_registration.end()
            log_warnings(plane)
            self.plane = None  # the directories are locked as long as somebody has it

    async def _serve(
        self,
        plane: DataPlane,
        identity: DataDirs,
        metadata_dir: str,
        sockets: list[tuple[str, socket.socket]],
        listeners: dict[str, Endpoint],
        entrances: Entrances,
        advertised: dict[str, Endpoint],
        resources: contextlib.ExitStack,
        task_status: trio.TaskStatus[Ready],
        cluster: ClusterNode | None,
    ) -> None:
        """Start everything over the directories, and serve until `stop`.

        Args: cluster: The way to the other nodes; None: there are none.
        """
        config = self.config
        found = plane.log_dirs()
        held = await in_thread(partial(HeldPartitions.look, found))
        incarnation_id, was_clean = uuid.uuid4(), all(log_dir["was_clean"] for log_dir in found)
        protocols = protocol_map(config)
        publisher = MetadataPublisher(
            plane,
            node_id=identity.node_id,
            incarnation_id=incarnation_id,
            config=config,
            held=held,
            offline=OfflineReplicas(identity.node_id, identity, held),
            was_clean=was_clean,
        )
        controller: ControllerRuntime | ClusterNode
        if cluster is None:
            controller = self._controller(identity, publisher, metadata_dir)
            follow_metadata = controller.run
        else:
            controller, follow_metadata = cluster, partial(cluster.follow, publisher)
        lifecycle = BrokerLifecycle(
            controller,
            publisher,
            node_id=identity.node_id,
            incarnation_id=incarnation_id,
            cluster_id=identity.cluster_id,
            directory_ids=tuple(identity.directory_ids.values()),
            endpoints=[
                _registered(
                    advertised.get(e.name, e), protocols[e.name], "localhost" if cluster is None else cluster.host
                )
                for e in listeners.values()
            ],
            rack=config.text("broker.rack"),
            heartbeat_interval_ms=config.integer("broker.heartbeat.interval.ms"),
        )
        others = None
        if cluster is not None:
            others = cluster.neighbours(plane, publisher, lifecycle)
            publisher.follow(others.on_published)
            publisher.follow(partial(configure_replication, plane, identity.node_id))

        def is_alone() -> bool:
            return cluster is None or cluster.is_alone(publisher.image)

        assignments = DirectoryAssignments(
            plane,
            lifecycle.assign_replicas_to_dirs,
            node_id=identity.node_id,
            directory_ids=identity.directory_ids,
        )
        log_dirs = tuple(identity.directory_ids)
        log_moves = LogMoves(plane, log_dirs, config=lambda: publisher.broker_config, on_moved=assignments.on_moved)
        await in_thread(log_moves.recover)
        together = Together()
        coordinator = GroupCoordinator(
            plane,
            node_id=identity.node_id,
            image=lambda: publisher.image,
            create_topics=controller.handle,
            config=config,
            is_alone=is_alone,
            together=together,
        )
        markers = TransactionMarkers(plane, coordinator.runtime.end_transaction)
        producer_ids = ProducerIds(lifecycle.allocate_producer_ids)
        transactions = TransactionCoordinator(
            plane,
            markers if others is None else others.markers(markers),
            producer_ids,
            node_id=identity.node_id,
            image=lambda: publisher.image,
            create_topics=controller.handle,
            config=config,
            is_alone=is_alone,
        )

        share_coordinator = ShareCoordinator(
            plane,
            node_id=identity.node_id,
            image=lambda: publisher.image,
            create_topics=controller.handle,
            config=config,
            is_alone=is_alone,
        )

        share_settings = ShareSettingsTable(config, lambda: publisher.image)
        share_states = share_coordinator if others is None else others.share_states(share_coordinator)
        share_partitions = SharePartitions(plane, share_states, node_id=identity.node_id, image=lambda: publisher.image)
        peers = None if others is None else others.peers
        leaders = PartitionLeaders(plane, peers, node_id=identity.node_id, image=lambda: publisher.image)
        share_groups = ShareGroups(
            leaders,
            coordinator,
            share_states,
            image=lambda: publisher.image,
            on_moved=share_partitions.forget_moved,
        )
        metrics = self._metrics
        disk_threads = [trio.CapacityLimiter(DISK_THREADS) for _ in identity.directory_ids]
        share_fetches = ShareFetches(
            share_partitions,
            settings=share_settings,
            disk_threads=disk_threads,
            sessions_max=config.integer("group.share.max.share.sessions"),
            fetch_bytes_max=lambda: publisher.broker_config.integer("fetch.max.bytes"),
            counters=metrics.share,
        )

        dead_letters = DeadLetters(
            leaders,
            share_settings,
            image=lambda: publisher.image,
            config=lambda: publisher.broker_config,
            create_topics=controller.handle,
            counters=metrics.share,
        )
        share_partitions.write_letters = dead_letters.write

        coordinators = (coordinator, transactions, share_coordinator)
        runtimes = {each.topic.name: each.runtime for each in coordinators}

        def on_high_watermark(topic: str, partition: int, high_watermark: int) -> None:
            if topic in runtimes:
                runtimes[topic].on_partition_moved(partition, high_watermark)
            share_partitions.on_high_watermark(topic, partition)
            leaders.on_high_watermark(topic, partition)
            markers.on_high_watermark(topic, partition)

        add_partitions = transactions.add_partitions if others is None else others.partitions_of(transactions)
        verifier = TransactionVerifier(
            plane,
            self.add_partitions or add_partitions,
            config=lambda: publisher.broker_config,
        )
        network = Network(
            plane,
            self.connections,
            on_high_watermark=on_high_watermark,
            verify=verifier.start,
            on_closed=share_fetches.on_connection_closed,
            together=together,
            metrics=metrics,
        )
        # What a member was allowed may be answered by a standing heartbeat.
        access = AccessControl(plane, config, on_changed=coordinator.standing.withdraw_all)
        publisher.follow(access.on_published)
        quotas = ClientQuotas(plane, config)
        publisher.follow(quotas.on_published)
        publisher.follow(partial(count_changes, metrics.replication, identity.node_id))
        publisher.follow(assignments.on_published)
        publisher.follow(coordinator.on_published)
        publisher.follow(transactions.on_published)
        publisher.follow(share_coordinator.on_published)
        publisher.follow(share_settings.on_published)
        publisher.follow(share_partitions.on_published)
        publisher.follow(dead_letters.on_published)
        publisher.follow(markers.on_published)
        publisher.follow(lambda published: verifier.configure(published.config))
        publisher.follow(lambda published: network.configure(published.config))
        broker = Broker(
            node_id=identity.node_id,
            cluster_id=identity.cluster_id,
            plane=plane,
            log_dirs=log_dirs,
            offline_log_dirs=tuple(identity.offline),
            disk_threads=disk_threads,
            space_threads=[trio.CapacityLimiter(1) for _ in identity.directory_ids],
            metadata=publisher,
            access=access,
            quotas=quotas,
            controller=controller,
            controller_id=lambda: controller.leader_id,
            liveness=None if others is None else others.liveness,
            log_moves=log_moves,
            coordinator=coordinator,
            producer_ids=producer_ids,
            transactions=transactions,
            add_partitions=add_partitions,
            transaction_markers=markers,
            share_coordinator=share_coordinator,
            share_groups=share_groups,
            share_partitions=share_partitions,
            share_fetches=share_fetches,
            metrics=metrics,
            listeners=listeners,
            advertised=advertised,
        )
        try:
            async with trio.open_nursery() as services:
                services.start_soon(network.run)
                services.start_soon(tell_of_recoveries, plane)
                await services.start(coordinator.run)
                await services.start(transactions.run)
                await services.start(share_coordinator.run)
                await services.start(share_groups.run)
                await services.start(share_partitions.run)
                await services.start(follow_metadata)
                # All of the metadata log is known now, so what it does not name is not merely unread.
                await in_thread(partial(set_strays_aside, plane, publisher.topic, held, identity.node_id))
                services.start_soon(publisher.run)
                await services.start(verifier.run)
                run = incarnation_id, publisher.registration, found
                previous = -1 if cluster is None else await in_thread(partial(cluster.last_registration.begin, *run))
                await lifecycle.start(previous_broker_epoch=previous)
                if cluster is not None and others is not None:
                    from ottla.broker.metadata.isolation import watch_isolation

                    cluster.last_registration.has_opened_logs = True
                    await services.start(others.run)
                    services.start_soon(watch_isolation, lifecycle, publisher, others.peers, network.close)
                services.start_soon(lifecycle.run)
                services.start_soon(assignments.run)
                services.start_soon(log_moves.run)
                # Clients that find their coordinator loading sleep before they ask again: most are loaded in no time.
                with trio.move_on_after(LOADING_PATIENCE_S):
                    await coordinator.wait_loaded()
                    await transactions.wait_loaded()
                    await share_coordinator.wait_loaded()
                services.start_soon(
                    maintain_logs,
                    plane,
                    lambda: MaintenanceSettings.of(publisher.broker_config),
                    share_partitions.on_log_start,
                    on_high_watermark,
                    assignments,
                )
                page = metrics_page(broker, others, lambda: len(self.connections))
                http = self._open_http(page, services, resources)
                opened = await services.start(
                    partial(
                        entrances.run,
                        plane,
                        access=access,
                        quotas=quotas,
                        config=lambda: publisher.broker_config,
                        image=lambda: publisher.image,
                        controller=controller,
                        connections=self.connections,
                        metrics=metrics,
                    )
                )
                async with trio.open_nursery() as handlers:
                    network.serve(sockets, opened, Dispatcher(broker), partial(self._begin, handlers))
                    self._is_ready = True
                    for endpoint in listeners.values():
                        log.info("listener_opened", listener=endpoint.name, host=endpoint.host, port=endpoint.port)
                    task_status.started(
                        Ready(node_id=identity.node_id, cluster_id=identity.cluster_id, listeners=listeners, http=http)
                    )
                    await self._stop.wait()
                    self._is_ready = False
                    log.info("stopping", connections=len(self.connections))
                    if cluster is not None:
                        with trio.move_on_after(LEAVING_S):
                            await cluster.leave(lifecycle)
                    await drain_plane(plane)
                    handlers.cancel_scope.cancel()
                services.cancel_scope.cancel()
        finally:
            network.close()

    def _controller(self, identity: DataDirs, publisher: MetadataPublisher, directory: str) -> ControllerRuntime:
        settings = QuorumSettings(
            directory=str(Path(directory) / METADATA_PARTITION),
            node_id=identity.node_id,
            voters=[identity.node_id],
            segment_bytes=self.config.integer("metadata.log.segment.bytes"),
            snapshot_bytes=self.config.integer("metadata.log.max.record.bytes.between.snapshots"),
            snapshot_interval_ms=self.config.integer("metadata.log.max.snapshot.interval.ms"),
        )
        return ControllerRuntime(
            settings, publisher, config=self.config, cluster_id=identity.cluster_id, random=random.SystemRandom()
        )

    def _open_listeners(
        self, resources: contextlib.ExitStack
    ) -> tuple[list[tuple[str, socket.socket]], dict[str, Endpoint]]:
        sockets, listeners = [], {}
        for endpoint in client_listeners(self.config):
            sock = resources.enter_context(open_listener(endpoint))
            sockets.append((endpoint.name, sock))
            port = sock.getsockname()[1]
            listeners[endpoint.name] = Endpoint(name=endpoint.name, host=endpoint.host, port=port)
        return sockets, listeners

    def _begin(self, handlers: trio.Nursery, handle: Any, *arguments: object) -> None:
        """Nothing is begun any more while those that are at work are cancelled: the nursery is about to close."""
        if not handlers.cancel_scope.cancel_called:
            handlers.start_soon(handle, *arguments)

    def _open_http(self, metrics: Page, nursery: trio.Nursery, resources: contextlib.ExitStack) -> Endpoint | None:
        pages: dict[str, Page] = {
            "/metrics": metrics,
            "/livez": lambda: (200, "ok\n"),
            "/readyz": lambda: (200, "ok\n") if self._is_ready else (503, "not ready\n"),
        }
        opened = []
        for endpoint in parse_endpoints(self.config.text("ottla.http.listeners") or ""):
            sock = resources.enter_context(open_listener(endpoint))
            bound = Endpoint(name=endpoint.name, host=endpoint.host, port=sock.getsockname()[1])
            log.info("http_opened", host=bound.host, port=bound.port)
            nursery.start_soon(serve_pages, sock, pages)
            opened.append(bound)
        return opened[0] if opened else None
