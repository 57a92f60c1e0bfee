"""The levels of all delay topics on this broker."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from ottla._native import Partition
from ottla.broker.clock import now_ms, set_shared_work
from ottla.broker.config import ResourceType
from ottla.broker.config.mirror import is_read_only
from ottla.broker.config.queues import delay_target
from ottla.broker.metadata.runtime import Published
from ottla.broker.queues.level import Context, Level
from ottla.broker.tasks import start_unless_stopped
from ottla.broker.threads import in_thread
from ottla.errors import KafkaError

CHECKPOINT_S: Final = 1.0
"""How soon a level's progress is written to the disk. After a crash, jobs that moved since then are duplicated."""
CHECKPOINT_PAUSE_FACTOR: Final = 20
"""A checkpoint covers a whole log directory. The next one waits this many times as long as it took."""
DRAIN_TIMEOUT_S: Final = 2.0
SETTLING_MS: Final = 100
"""After a test has advanced the clock, it also waits for the jobs that become ready within this time."""
SETTLING_TIMEOUT_S: Final = 5.0


class Delays:
    def __init__(self, context: Context) -> None:
        self.context = context
        context.on_advanced = self._on_advanced
        self._levels: dict[str, dict[int, Level]] = {}
        """By delay topic and partition."""
        self._checkpoint_dirs: dict[int, bool] = {}
        """The log directories with a checkpoint task, and whether they have changed since its last checkpoint."""
        self._advances = 0

    def __iter__(self) -> Iterator[Level]:
        return (level for of_topic in self._levels.values() for level in of_topic.values())

    def level(self, topic: str, index: int) -> Level | None:
        return self._levels.get(topic, {}).get(index)

    def update(self, topics: Collection[str], published: Published) -> None:
        """Open, close and notify the levels of topics that may have changed."""
        image, plane = published.image, self.context.plane
        for name in topics:
            topic, queue = image.topic(name), delay_target(image.config(ResourceType.TOPIC, name))
            is_copy = any(is_read_only(image.config(ResourceType.TOPIC, each)) for each in (name, queue))
            old, new = self._levels.pop(name, {}), {}
            for index, partition in topic.partitions.items() if topic and queue else ():
                native = plane.partition(name, index)
                if topic is None or native is None or native.topic_id != topic.topic_id.bytes:
                    continue
                if self.context.node_id in partition.replicas:
                    is_same = index in old and old[index].native.topic_id == native.topic_id
                    new[index] = old.pop(index) if is_same else Level(self.context, native, queue)
                    new[index].on_role(partition, is_registered=published.is_registered, is_copy=is_copy)
            for level in old.values():
                level.close()
            if new:
                self._levels[name] = new
        set_shared_work(self if self._levels else None)

    def _on_advanced(self, native: Partition) -> None:
        self._advances += 1
        if native.log_dir not in self._checkpoint_dirs:
            start_unless_stopped(self.context.services, self._write_checkpoints, native.log_dir)
        self._checkpoint_dirs[native.log_dir] = True

    async def _write_checkpoints(self, log_dir: int) -> None:
        pause_s = 0.0
        while self._checkpoint_dirs[log_dir]:
            await trio.sleep(max(CHECKPOINT_S, min(pause_s, 60)))
            self._checkpoint_dirs[log_dir], began_s = False, trio.current_time()
            with suppress(KafkaError, OSError):  # the periodic checkpoint reports errors
                write = partial(self.context.plane.write_checkpoints, log_dir)
                await in_thread(write, limiter=self.context.disk_threads[log_dir])
            pause_s = CHECKPOINT_PAUSE_FACTOR * (trio.current_time() - began_s)
        del self._checkpoint_dirs[log_dir]

    async def drain(self) -> None:
        """Stop forwarding, and wait until the followers know how far it got, so that a shutdown duplicates no job."""

        def is_replicated(level: Level) -> bool:
            with suppress(KafkaError):
                return level.native.low_watermark() >= level.native.offsets().log_start_offset
            return True

        with trio.move_on_after(DRAIN_TIMEOUT_S):
            await self.pause()
            recent = [one for one in self if one.is_leader and one.advanced_ms > now_ms() - DRAIN_TIMEOUT_S * 1000]
            while not all(map(is_replicated, recent)):  # noqa: ASYNC110
                await trio.sleep(0.01)

    # `SharedWork`, for tests that advance the clock

    async def pause(self) -> None:
        self.context.resumed = self.context.resumed or trio.Event()
        with trio.move_on_after(SETTLING_TIMEOUT_S):
            while any(level.is_writing for level in self):  # noqa: ASYNC110
                await trio.sleep(0.002)

    async def settle(self) -> int:
        if (resumed := self.context.resumed) is not None:
            self.context.resumed = None
            resumed.set()
        until_ms = now_ms() + SETTLING_MS
        with trio.move_on_after(SETTLING_TIMEOUT_S):
            while True:
                for level in self:
                    level.on_high_watermark()
                if all(level.next_step_ms > until_ms for level in self):
                    break
                await trio.sleep(0.002)
        return self._advances
