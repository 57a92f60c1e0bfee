"""The worker's entry point, which runs its storage, tasks and HTTP server."""

from __future__ import annotations

import signal
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from ottla._config.client_file import replaced_client_config
from ottla.client import NewTopic
from ottla.client.lowlevel import PRODUCER
from ottla.connect.access import Access, current, set_default
from ottla.connect.runtime.clients import open_admin
from ottla.connect.runtime.members import WorkerMembership, follow_members
from ottla.connect.runtime.operations import Operations
from ottla.connect.runtime.ports import RestPorts
from ottla.connect.runtime.rest import application
from ottla.connect.runtime.standalone_storage import StandaloneStorage
from ottla.connect.runtime.storage import KafkaStorage, Storage
from ottla.connect.runtime.worker import Worker
from ottla.connect.worker.assignment import Members
from ottla.connect.worker_config import Worker as WorkerSettings

CLOSE_TIMEOUT_S: Final = 3.0


def make_storage(settings: WorkerSettings) -> Storage:
    """Create the storage: distributed if `group.id` is set, otherwise standalone."""
    config = settings.config
    if config.group_id is None:
        return StandaloneStorage(
            Path(config.offset_storage_file_filename) if config.offset_storage_file_filename else None
        )
    return KafkaStorage(
        # `producer.acks` is meant for the connectors. Sources confirm upstream what this producer has stored.
        settings.own_settings(PRODUCER, "producer.") | {"acks": "all"},
        settings.own_settings(),
        configs=NewTopic(
            name=config.config_storage_topic,
            partitions=1,
            replication_factor=config.config_storage_replication_factor,
        ),
        statuses=NewTopic(
            name=config.status_storage_topic,
            partitions=config.status_storage_partitions,
            replication_factor=config.status_storage_replication_factor,
        ),
        offsets=NewTopic(
            name=config.offset_storage_topic,
            partitions=config.offset_storage_partitions,
            replication_factor=config.offset_storage_replication_factor,
        ),
    )


def worker_id(settings: WorkerSettings, address: str) -> str:
    """Return the worker ID, which is the advertised `host:port`."""
    host, _, port = address.rpartition(":")
    if host in ("0.0.0.0", "[::]"):
        host = socket.gethostname()
    return f"{settings.config.rest_advertised_host_name or host}:{settings.config.rest_advertised_port or port}"


async def _join(settings: WorkerSettings, worker: Worker, scheme: str, task_status: trio.TaskStatus[None]) -> None:
    """Stay in the group of workers. Report the task as started after the first assignment."""
    config = settings.config
    assert config.group_id is not None
    membership = WorkerMembership(
        group_id=config.group_id,
        assignors=(),
        session_timeout_ms=config.session_timeout_ms,
        rebalance_timeout_ms=config.rebalance_timeout_ms,
        heartbeat_interval_ms=config.heartbeat_interval_ms,
        worker_id=worker.worker_id,
        url=f"{scheme}://{worker.worker_id}",
    )
    is_known = False

    def on_members(members: Members | None, generation: int) -> None:
        nonlocal is_known
        worker.on_members(members, generation)
        if not is_known:
            is_known = True
            task_status.started()

    async with open_admin(settings.own_settings()) as admin:
        await follow_members(admin.network, membership, on_members)


async def run(
    settings: WorkerSettings,
    ports: RestPorts,
    connectors: Sequence[Mapping[str, str]] = (),
    *,
    files: Sequence[Path] = (),
    on_ready: Callable[[str], None],
) -> None:
    """Serve until SIGTERM or SIGINT.

    Args:
        settings: The worker's settings.
        ports: The listeners of the REST API.
        connectors: The operator's connectors, created at startup in standalone mode. They may use any file and module.
        files: The configuration files, whose folders may hold the operator's modules.
        on_ready: Called with the address once the REST API is serving.

    Raises:
        InvalidConfig: A worker setting is invalid.
        RestError: A connector cannot be created.
        KafkaError: The storage cannot be loaded, or the group cannot be joined.
        OSError: The port or the offsets file cannot be used.
    """
    access = settings.access(files, ports.password_files)
    set_default(access)
    own, addresses = settings.connection({}, is_operator=True), settings.connection(None)
    # Connectors are validated in this process. The worker's own clients get their login from `own_settings`.
    with replaced_client_config(lambda: own if current().is_operator else addresses):
        await _run(settings, ports, connectors, access, on_ready)


async def _run(
    settings: WorkerSettings,
    ports: RestPorts,
    connectors: Sequence[Mapping[str, str]],
    access: Access,
    on_ready: Callable[[str], None],
) -> None:
    stop = trio.Event()
    is_serving = False

    async with trio.open_nursery() as everything:

        async def stop_on_signal(task_status: trio.TaskStatus[None]) -> None:
            with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
                task_status.started()
                async for _ in signals:
                    if stop.is_set() or not is_serving:
                        everything.cancel_scope.cancel()
                    stop.set()

        await everything.start(stop_on_signal)
        async with AsyncExitStack() as stack:
            storage = make_storage(settings)
            await storage.open(stack)
            async with open_admin(settings.own_settings()) as admin:
                cluster_id = (await admin.describe_cluster()).cluster_id
            async with trio.open_nursery() as nursery:
                if isinstance(storage, KafkaStorage):
                    nursery.start_soon(storage.follow)
                    nursery.start_soon(storage.fail_when_replaced)
                worker = Worker(settings, storage, access, connectors)
                operations = Operations(worker)
                app = application(worker, operations, cluster_id, ports.credentials)
                address = await ports.start(app, nursery, until=stop.wait)
                scheme, _, host_and_port = address.partition("://")
                worker.worker_id = worker_id(settings, host_and_port)
                if settings.config.group_id is not None:
                    await nursery.start(_join, settings, worker, scheme)
                is_serving = True
                for config in connectors:
                    with replace(access, is_operator=True).applied():
                        await operations.put(config["name"], config)
                on_ready(address)
                await worker.run(stop)
                everything.cancel_scope.relative_deadline = CLOSE_TIMEOUT_S  # the brokers may be down
                nursery.cancel_scope.cancel()
        everything.cancel_scope.cancel()
