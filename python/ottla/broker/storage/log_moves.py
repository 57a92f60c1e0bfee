"""Moves replicas between the log directories of this broker (AlterReplicaLogDirs, KIP-113).

The Rust core copies the files while the partition stays online (`partition/moving.rs`). This module runs one move at a
time and throttles it. The future directory is the durable record of a move: if startup finds one, the move restarts.
"""

from __future__ import annotations

import os
import re
import shutil
import uuid
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import trio
from msgspec import Struct

from ottla._common.files import sync_path
from ottla._native import DataPlane, LogMove
from ottla.broker.clock import now_ms, wall_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.observability.event_log import EventLog
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

log = EventLog("log_moves")

STEP_BYTES_MIN: Final = 16 << 10
STEP_BYTES_MAX: Final = 8 << 20
RATE_CHECK_S: Final = 0.1
MOVED_IN: Final = ".moved-in"
"""Marks a complete copy whose original may still exist."""
NAME_BYTES_MAX: Final = 255
_FUTURE: Final = re.compile(r"(?P<topic>.+)-(?P<index>[0-9]{1,9})\.[0-9a-f]{32}-future")


class FutureReplica(Struct):
    """The copy of a partition in the log directory that it moves to."""

    log_dir: int
    path: Path
    size_bytes: int = 0


class LogMoves:
    """The requested moves. `run` executes them."""

    def __init__(
        self,
        plane: DataPlane,
        log_dirs: Sequence[str],
        *,
        config: Callable[[], BrokerConfig],
        on_moved: Callable[[str, int], None],
    ) -> None:
        self.futures: dict[tuple[str, int], FutureReplica] = {}
        self._plane = plane
        self._log_dirs = log_dirs
        self._config = config
        self._on_moved = on_moved
        self._current: FutureReplica | None = None
        self._deciding = trio.Lock()
        """Keeps a request from inspecting a partition while it switches directories."""
        self._woken = trio.Event()

    def recover(self) -> None:
        """Clean up the previous run's unfinished moves before partitions open. Blocking; may raise `OSError`."""
        held = [set(info["partitions"]) for info in self._plane.log_dirs()]
        for log_dir, path in enumerate(map(Path, self._log_dirs)):
            for at in list(held[log_dir]):
                marker = path / f"{at[0]}-{at[1]}" / MOVED_IN
                if not os.path.exists(marker):
                    continue
                if sum(at in partitions for partitions in held) > 1:
                    self._plane.discard_partition(log_dir, *at)
                    held[log_dir].remove(at)
                    self.futures[at] = self._future(*at, log_dir)
                else:
                    marker.unlink()
                    sync_path(marker.parent)
            for left in path.glob("*-future"):
                found = _FUTURE.fullmatch(left.name)
                at = (found["topic"], int(found["index"])) if found else ("", 0)
                # Keep a copy whose original is missing: it may be all that is left of the partition.
                if any(at in partitions for partitions in held):
                    shutil.rmtree(left)
                    if at not in held[log_dir]:
                        left.mkdir()
                        self.futures[at] = FutureReplica(log_dir, left)

    def _future(self, topic: str, index: int, log_dir: int) -> FutureReplica:
        return FutureReplica(log_dir, Path(self._log_dirs[log_dir]) / f"{topic}-{index}.{uuid.uuid4().hex}-future")

    async def request(self, topic: str, index: int, log_dir: int) -> ErrorCode:
        """Begin a move. Naming the directory that holds the partition cancels its move."""
        async with self._deciding:
            partition, before = self._plane.partition(topic, index), self.futures.get((topic, index))
            future = self._future(topic, index, log_dir)
            if len(future.path.name) > NAME_BYTES_MAX:
                return ErrorCode.INVALID_TOPIC_EXCEPTION
            if partition is None:
                return ErrorCode.REPLICA_NOT_AVAILABLE
            if before is not None and before.log_dir == log_dir:
                return ErrorCode.NONE
            self.futures.pop((topic, index), None)
            if before is not None and before is not self._current:
                await _remove(before)
            if partition.log_dir != log_dir:
                try:
                    await in_thread(partial(self._plane.check_log_dir, log_dir))
                    await in_thread(future.path.mkdir)
                except OSError:
                    return ErrorCode.KAFKA_STORAGE_ERROR
                self.futures[topic, index] = future
                self._woken.set()
            return ErrorCode.NONE

    async def run(self) -> None:
        """Move partitions in the order of their requests, until cancelled."""
        while True:
            while self.futures:
                at, future = next(iter(self.futures.items()))
                self._current = future
                try:
                    await self._move(at, future)
                except (KafkaError, KeyError, OSError) as error:
                    log.error("log_not_moved", topic=at[0], partition=at[1], reason=str(error))
                if self.futures.get(at) is future:
                    del self.futures[at]
                self._on_moved(*at)
                await _remove(future)
            self._woken = trio.Event()
            await self._woken.wait()

    async def _move(self, at: tuple[str, int], future: FutureReplica) -> None:
        move = LogMove(self._plane, *at, future.log_dir, future.path.name)
        while self.futures.get(at) is future:
            step_bytes = int(max(STEP_BYTES_MIN, min(self._rate(), STEP_BYTES_MAX)))
            began_s = trio.current_time()
            copied, future.size_bytes = await in_thread(partial(move.copy, step_bytes))
            # Throttle in short sleeps, because the rate limit may change or the move may be cancelled while waiting.
            while self.futures.get(at) is future:
                if (left_s := began_s + copied / self._rate() - trio.current_time()) <= 0:
                    break
                await trio.sleep(min(left_s, RATE_CHECK_S))
            async with self._deciding:
                if copied < step_bytes and self.futures.get(at) is future:
                    await in_thread(partial(move.finish, now_ms(), wall_ms()))
                    log.info("log_moved", topic=at[0], partition=at[1], log_dir=self._log_dirs[future.log_dir])
                    return

    def _rate(self) -> float:
        rate = self._config().throttle("replica.alter.log.dirs.io.max.bytes.per.second")
        return float("inf" if rate is None else max(rate, 1))


async def _remove(future: FutureReplica) -> None:
    await in_thread(partial(shutil.rmtree, future.path, ignore_errors=True))
