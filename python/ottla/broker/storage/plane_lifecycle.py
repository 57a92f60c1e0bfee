"""Opening and closing the data plane and its log directories, tolerating failed and stalled disks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

import trio

from ottla._common.storage_conditions import ConditionKind
from ottla._native import DataPlane
from ottla._protocol.messages.describe_log_dirs import StorageCondition
from ottla.broker.clock import now_ms, wall_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.storage.data_dirs import DataDirs
from ottla.broker.threads import close_in_thread, in_thread

ACKNOWLEDGING_S: Final = 2.0
"""How long shutdown waits for appended records to be acknowledged, in case a disk stalls."""
ACKNOWLEDGED_CHECK_S: Final = 0.002
CLOSING_S: Final = 15.0
"""How long shutdown waits for a log directory, which may have much data to sync."""
CLOSING_PARTITION_S: Final = 0.01
"""The additional time for each partition of the broker, which may have indexes and a snapshot to write."""


def open_plane(identity: DataDirs, metadata_dir: str, config: BrokerConfig) -> tuple[DataPlane, DataDirs]:
    """Open and lock the directories. Return the data plane, and `identity` with failed directories offline.

    Blocking. May raise `OSError` or `KafkaError`.
    """
    plane = DataPlane(broker_id=identity.node_id, log_dirs=tuple(identity.directory_ids), options=config.static)
    failed = dict(plane.offline_log_dirs())
    if metadata_dir in failed:
        plane.close(now_ms(), wall_ms())
        raise OSError(failed[metadata_dir])
    return plane, identity.without(failed)


def journal_faults(plane: DataPlane, wall_ms: int) -> Iterator[StorageCondition]:
    """Yield what opening the log directories found wrong with their journals."""
    for log_dir in plane.log_dirs():
        for fault in log_dir["journal_faults"]:
            kind = ConditionKind.JOURNAL_FAULT
            yield StorageCondition(kind=kind, time_ms=wall_ms, reason=fault, path=str(log_dir["path"]))


async def close_plane(plane: DataPlane, log_dirs: Sequence[str]) -> None:
    """Stop the I/O thread, then close all directories concurrently, so that one slow disk does not delay others.

    If any directory fails to close, the first error is raised.
    """
    grace_s = CLOSING_S + CLOSING_PARTITION_S * len(plane.partitions())
    await in_thread(plane.stop)
    errors: list[Exception] = []

    async def close(index: int) -> None:
        try:
            closing = partial(plane.close, now_ms(), wall_ms(), index)
            await close_in_thread(log_dirs[index], closing, grace_s=grace_s)
        except Exception as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for index in range(len(log_dirs)):
            nursery.start_soon(close, index)
    if errors:
        raise errors[0]


async def drain_plane(plane: DataPlane) -> None:
    """Stop receiving requests, and wait until appended records are acknowledged, unless a disk stalls.

    An idempotent producer resends unacknowledged batches. As in Kafka, a broker that restarts after a clean shutdown
    knows only each producer's last batch. Earlier ones would be out of order, which is fatal for the producer.
    """
    with trio.move_on_after(ACKNOWLEDGING_S):
        while plane.stop_receiving():  # noqa: ASYNC110  # the data plane sends no notification
            await trio.sleep(ACKNOWLEDGED_CHECK_S)
