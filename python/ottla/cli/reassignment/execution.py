"""Executes a plan: a limited number of throttled moves at a time, then the elections of the preferred leaders.

Nothing is stored outside the cluster. An interrupted run leaves its moves in flight, and the next one adopts them.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Collection, Sequence
from typing import Final

import anyio

from ottla._common.balancing import Move
from ottla.cli.output import print_notice
from ottla.cli.reassignment.survey import Survey, move_of
from ottla.cli.reassignment.throttles import Throttles
from ottla.client import Admin, PartitionView, TopicPartition
from ottla.console.formatting import counted, duration, size, some
from ottla.errors import ErrorCode, KafkaError

POLL_S: Final = 0.3
SETTLE_S: Final = 10.0
"""How long a broker's metadata may lag behind the controller's list of reassignments."""
RATE_WINDOW_S: Final = 30.0
LOG_EVERY_S: Final = 5.0
REORDERS_MAX: Final = 1_000
"""The number of moves in flight that copy nothing."""


def progress_line(done: int, total: int, copied_bytes: int, total_bytes: int, bytes_per_second: float) -> str:
    """Format progress as `[#####.....] 3 of 8 partitions, 1.0 GiB of 2.0 GiB, 50.0 MiB/s, 20 s left`."""
    share = copied_bytes / total_bytes if total_bytes else done / max(1, total)
    text = f"[{'#' * round(share * 20):.<20}] {done} of {counted(total, 'partition')}"
    text += f", {size(copied_bytes)} of {size(total_bytes)}"
    if bytes_per_second <= 0:
        return text
    return (
        f"{text}, {size(bytes_per_second)}/s, {duration((total_bytes - copied_bytes) / bytes_per_second * 1000)} left"
    )


class Execution:
    """One run of a plan, which includes the moves that are already in flight."""

    def __init__(self, admin: Admin, found: Survey, moves: Sequence[Move], throttles: Throttles) -> None:
        self._admin, self._topic_ids, self._throttles = admin, found.topic_ids, throttles
        self._moves = moves
        self._sizes = {load.partition: load.size_bytes for load in found.loads}
        self._active = {move.partition: move for move in moves if found.in_flight.get(move.partition) == move}
        self._waiting = deque(move for move in moves if move.partition not in self._active)
        self._unlisted_s: dict[TopicPartition, float] = {}
        """When the controller stopped listing each active move."""
        self._samples: deque[tuple[float, int]] = deque()
        self._shown_s = float("-inf")

    async def run(self, *, bytes_per_second: int, moves_max: int) -> None:
        """Return when every move is complete. Retries through broker and controller failures.

        Raises:
            KafkaError: A move was rejected, or another client cancelled or replaced it.
        """
        while self._waiting or self._active:
            try:
                await self._step(bytes_per_second, moves_max)
            except KafkaError as error:
                if not error.retriable:
                    raise
                self._show(f"waiting: {error}")
            await anyio.sleep(POLL_S)
        if sys.stderr.isatty():
            print(end="\x1b[K", file=sys.stderr, flush=True)

    def _view(self, partition: TopicPartition) -> PartitionView | None:
        """Return a partition's metadata, or None if its topic was deleted, even if another took the name."""
        topic = self._admin.network.view.topics.get(partition.topic)
        is_same = topic is not None and topic.topic_id == self._topic_ids[partition.topic]
        return topic.partitions.get(partition.partition) if topic is not None and is_same else None

    async def _step(self, bytes_per_second: int, moves_max: int) -> None:
        listed = {at: move_of(at, found) for at, found in (await self._admin.replicas.reassignments()).items()}
        await self._admin.network.refresh({move.partition.topic for move in self._moves})
        self._retire(listed)
        starting = self._next_moves(moves_max) if not self._unlisted_s else []
        await self._throttles.apply([*listed.values(), *starting], bytes_per_second)
        if starting:
            errors = await self._admin.replicas.reassign({move.partition: move.after for move in starting})
            self._active |= {move.partition: move for move in starting if move.partition not in errors}
            self._waiting = deque(move for move in self._waiting if move.partition not in self._active)
            for partition, error in errors.items():
                raise KafkaError(error.code, f"{partition} was not moved: {error}")
        await self._report()

    def _retire(self, listed: dict[TopicPartition, Move]) -> None:
        """Drop the moves that are complete, and those of deleted topics."""
        self._waiting = deque(move for move in self._waiting if self._view(move.partition) is not None)
        for partition, move in list(self._active.items()):
            view = self._view(partition)
            if partition in listed and listed[partition].after == move.after:
                self._unlisted_s.pop(partition, None)
            elif view is None or (partition not in listed and view.replicas == move.after):
                del self._active[partition]
                self._unlisted_s.pop(partition, None)
            elif anyio.current_time() > self._unlisted_s.setdefault(partition, anyio.current_time()) + SETTLE_S:
                text = f"the move of {partition} was cancelled or replaced by another client; no further one is started"
                raise KafkaError(ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, text)

    def _next_moves(self, moves_max: int) -> list[Move]:
        copying = sum(bool(move.adding) for move in self._active.values())
        copies = [move for move in self._waiting if move.adding][: max(0, moves_max - copying)]
        return copies + [move for move in self._waiting if not move.adding][:REORDERS_MAX]

    async def _report(self) -> None:
        live, copies = self._admin.network.view.brokers, [move for move in self._active.values() if move.adding]
        if down := sorted({broker for move in self._active.values() for broker in move.after} - live.keys()):
            self._show(f"waiting for broker {some(down)}, which is down")
            return
        left_bytes = sum(self._sizes[move.partition] * len(move.adding) for move in (*self._waiting, *copies))
        for broker in sorted({broker for move in copies for broker in move.adding}):
            partitions = [move.partition for move in copies if broker in move.adding]
            for replica in await self._admin.replicas.log_dirs(broker, partitions):
                if replica.partition in partitions and not replica.is_future:
                    left_bytes -= min(replica.size_bytes, self._sizes[replica.partition])
        total_bytes = sum(self._sizes[move.partition] * len(move.adding) for move in self._moves)
        now_s, copied_bytes = anyio.current_time(), total_bytes - left_bytes
        self._samples.append((now_s, copied_bytes))
        while self._samples[0][0] < now_s - RATE_WINDOW_S:
            self._samples.popleft()
        first_s, first_bytes = self._samples[0]
        rate = (copied_bytes - first_bytes) / (now_s - first_s) if now_s > first_s else 0
        done = len(self._moves) - len(self._waiting) - len(self._active)
        if len(self._samples) > 1 or done == len(self._moves):
            self._show(progress_line(done, len(self._moves), copied_bytes, total_bytes, rate))

    def _show(self, text: str) -> None:
        if sys.stderr.isatty():
            print(text, end="\x1b[K\r", file=sys.stderr, flush=True)
        elif anyio.current_time() > self._shown_s + LOG_EVERY_S or not (self._waiting or self._active):
            self._shown_s = anyio.current_time()
            print(text, file=sys.stderr, flush=True)


async def elect(
    admin: Admin, partitions: Sequence[TopicPartition], *, unclean: bool = False
) -> dict[TopicPartition, KafkaError]:
    """Elect leaders, in requests of a size that controllers accept. Return the failures."""
    errors: dict[TopicPartition, KafkaError] = {}
    for first in range(0, len(partitions), REORDERS_MAX):
        errors |= await admin.replicas.elect_leaders(partitions[first : first + REORDERS_MAX], unclean=unclean)
    return errors


async def elect_preferred(admin: Admin, partitions: Collection[TopicPartition]) -> None:
    """Make the first replica the leader of each partition, and report those where it cannot lead yet."""
    left, deadline_s = sorted(partitions), anyio.current_time() + SETTLE_S
    while left := [
        at for at, e in (await elect(admin, left)).items() if e.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    ]:
        if anyio.current_time() > deadline_s:
            print_notice(f"{some(left)} kept the current leader: run `ottla cluster elect-leaders` later")
            return
        await anyio.sleep(POLL_S)
