"""Opening and closing the data plane: all log directories of a broker, whatever their disks do."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import trio

from ottla._native import DataPlane
from ottla.broker.clock import now_ms, wall_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.storage.data_dirs import DataDirs
from ottla.broker.threads import close_in_thread, in_thread

ACKNOWLEDGING_S: Final = 2.0
"""How long a stop waits for producers to be told of what is written; a disk may stall."""
ACKNOWLEDGED_CHECK_S: Final = 0.002
CLOSING_S: Final = 15.0
"""How long a stop waits for a log directory: much may have to be synced."""


def open_plane(identity: DataDirs, metadata_dir: str, config: BrokerConfig) -> tuple[DataPlane, DataDirs]:
    """Open and lock the directories; return those that are online then. SLOW. Raises: OSError, KafkaError."""
    plane = DataPlane(broker_id=identity.node_id, log_dirs=tuple(identity.directory_ids), options=config.static)
    failed = dict(plane.offline_log_dirs())
    if metadata_dir in failed:
        plane.close(now_ms(), wall_ms())
        raise OSError(failed[metadata_dir])
    return plane, identity.without(failed)


async def close_plane(plane: DataPlane, log_dirs: Sequence[str]) -> None:
    """End the I/O thread, then close all directories at once, so that none waits for another's disk.

    Raises: the first error there was.
    """
    await in_thread(plane.stop)
    errors: list[Exception] = []

    async def close(index: int) -> None:
        try:
            closing = partial(plane.close, now_ms(), wall_ms(), index)
            await close_in_thread(log_dirs[index], closing, patience_s=CLOSING_S)
        except Exception as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for index in range(len(log_dirs)):
            nursery.start_soon(close, index)
    if errors:
        raise errors[0]


async def drain_plane(plane: DataPlane) -> None:
    """Take nothing more in, and have producers told of what was taken, unless a disk stalls.

    An idempotent producer that is not told sends its batches again, and a start after a clean stop knows only the last
    one of each producer, as in Kafka: the others would be out of order, which is the end of the producer.
    """
    with trio.move_on_after(ACKNOWLEDGING_S):
        while plane.stop_receiving():  # noqa: ASYNC110  # the data plane wakes nobody for that
            await trio.sleep(ACKNOWLEDGED_CHECK_S)
