"""The delayed jobs, the retention and the size limit of the simulated job queue.

- No delayed job is written to the queue before its delay has passed since its producer sent it.
- A level deletes a job only if another committed copy remains, and in the end all levels are empty.
- No replica's log start offset passes an unfinished job, although retention expires everything within a second.
- A queue without workers rejects its producer at about its limit. That producer finishes, so the queue accepts again.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from ottla._common import queues
from ottla._common.queues import DELAYED_JOBS, QUEUE_BYTES, delay_header, delay_topic, delay_topic_configs, level_of
from ottla._native import DataPlane, decode_batches
from ottla._protocol.header import encode_request_frame
from ottla.broker.config import queues as queue_settings
from ottla.broker.queues.level import Level
from ottla.broker.replication.leaders import PartitionLeaders
from ottla.broker.rpc import peer
from tests.simulation.cluster.checks import Checks, before
from tests.simulation.cluster.clients import Client, TransactionEnded
from tests.simulation.cluster.loop import PROCESS

if TYPE_CHECKING:
    from tests.simulation.cluster.queues import QueueWorld

LEVELS: Final = 5
"""Fewer than in a real delay topic, because the checks visit every replica after each event. The last holds for 4 s."""
DELAYS_MS: Final = (1, 400, 1_000, 1_700, 3_000, 5_500, 9_000)
DELAYED_MAX: Final = 40
MAX_BYTES: Final = 5_000
BATCH_BYTES_MAX: Final = 3_500


def _request_frame(*arguments: Any, client_id: str | None, **keywords: Any) -> Any:
    """The simulated clients use the brokers' connections, but a full queue accepts what a broker sends."""
    is_client = getattr(PROCESS.get(), "host", "") == "client"
    return encode_request_frame(*arguments, client_id="client" if is_client else client_id, **keywords)


class QueueLimits:
    def __init__(self, world: QueueWorld, queue: str, headers: Any) -> None:
        self._world, self._queue, self._delayed, self._headers = world, queue, delay_topic(queue), headers
        self._due_s: dict[str, float] = {}
        self._checked_below: Counter[int] = Counter()
        self.is_limited = world.conditions.random() < 0.5
        self.configs = {"retention.ms": "1000", "ottla.queue.max.bytes": str(MAX_BYTES if self.is_limited else -1)}
        queues.DELAY_PARTITIONS = queue_settings.DELAY_PARTITIONS = LEVELS  # type: ignore[misc,attr-defined]
        world.topics.append(self._delayed)
        for node in world.nodes:
            node.settings["log.retention.check.interval.ms"] = "1500"
        peer.encode_request_frame = _request_frame  # type: ignore[attr-defined]
        before(PartitionLeaders, "produce", self._check_due)
        before(Level, "_advance", self._check_copies)
        before(Checks, "on_step", self._check_retention)

    async def create_delay_topic(self, client: Client) -> None:
        await client.create(self._delayed, configs=delay_topic_configs(self._queue), partitions=LEVELS)

    async def wait_full(self, client: Client) -> None:
        """Wait until the queue, which has no workers yet, rejects its producer."""
        while self.is_limited and not self._world.rejections:
            await client.rest(0.2)
        if self.is_limited:
            used_bytes = await client.latest_offset((self._queue, 0), timestamp=QUEUE_BYTES)
            assert MAX_BYTES <= used_bytes < MAX_BYTES + BATCH_BYTES_MAX, f"the queue is full at {used_bytes} bytes"

    async def produce(self, client: Client) -> None:
        """Write delayed jobs to their levels or to level 0. Some runs commit or abort each batch."""
        world, random, is_ready = self._world, self._world.random, False
        client.transactional_id = client.name if random.random() < 0.4 else None
        while (world.is_writing and len(self._due_s) < DELAYED_MAX) or not is_ready:
            jobs, delay_ms = world.new_jobs(5), random.choice(DELAYS_MS)
            commit = not client.transactional_id or random.random() < 0.6
            world.aborted.update(() if commit else jobs)
            level = random.choice((0, level_of(delay_ms), level_of(delay_ms)))
            headers = (*self._headers, delay_header(delay_ms, random.choice((None, 0)), None))
            with contextlib.suppress(TransactionEnded):
                if not is_ready:
                    await client.init_producer()
                is_ready = False
                self._due_s |= dict.fromkeys(jobs, monotonic() + delay_ms / 1000)
                await client.produce((self._delayed, level), jobs, headers=headers)
                if client.transactional_id:
                    await client.end_transaction(commit=commit)
                is_ready = True
                world.jobs.update(jobs if commit else ())
            await client.rest(1.5)

    async def wait_empty(self, client: Client) -> None:
        for level in range(LEVELS):
            while await client.latest_offset((self._delayed, level), timestamp=DELAYED_JOBS):
                await client.rest(0.5)

    def _check_due(self, _: PartitionLeaders, topic: str, __: int, batch: bytes) -> None:
        for record in decode_batches(batch)[0].records if topic == self._queue else ():
            job = (record[3] or b"").decode()
            early_ms = (self._due_s[job] - monotonic()) * 1000
            self._world.checks.expect(early_ms <= 0, f"the delayed job {job} is released {early_ms:.0f} ms early")

    def _check_copies(self, level: Level, offset: int) -> None:
        checks, at = self._world.checks, (self._delayed, level.native.partition)
        start = checks.deleted_below.get(at, 0)
        checks.deleted_below[at] = max(start, offset)
        kept = {
            entry[2]
            for other, committed in checks.committed.items()
            for place, entry in committed.items()
            if other[0] == self._queue or (other[0] == self._delayed and place >= checks.deleted_below.get(other, 0))
        }
        for value in (checks.committed[at][place][2] or b"" for place in range(start, offset)):
            is_lost = value not in kept and value.decode(errors="replace") in self._world.jobs
            checks.expect(not is_lost, f"{at} deletes {value!r}, which has no other committed copy")

    def _check_retention(self, checks: Checks, process: Any, plane: DataPlane) -> None:
        for index in range(self._world.partitions):
            at, partition = (self._queue, index), plane.partition(self._queue, index)
            start = 0 if partition is None else partition.offsets().log_start_offset
            if start > self._checked_below[index]:
                places = range(self._checked_below[index], start)
                self._checked_below[index] = checks.deleted_below[at] = start
                deleted = {(checks.committed[at][place][2] or b"").decode(errors="replace") for place in places}
                lost = sorted(deleted & self._world.unfinished())
                checks.expect(not lost, f"retention on {process.host} has deleted the unfinished jobs {lost[:5]}")
