"""The state of a job queue, from its share group, its delay topic and its dead-letter topic."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

import anyio

from ottla._common import queues
from ottla._common.topic_partition import TopicPartition
from ottla.client._admin.job_counts import JobCounts, job_counts
from ottla.client._admin.redrive import dead_ranges
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.client._admin.parts import AdminParts


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueDescription:
    """A job queue. A figure is `None` if it could not be read, and `errors` then says why.

    Attributes:
        name: The name of the queue and of its topic.
        group_id: The share group of its workers.
        partitions: The number of partitions.
        max_bytes: The size at which it rejects producers, or `None` if there is no limit or it is in `errors`.
        used_bytes: The size of its unfinished and delayed jobs.
        jobs: The jobs that are due and unfinished.
        delayed: The number of jobs that are not due yet.
        dead: The number of dead letters that have not been redriven.
        workers: The number of members of the group.
        errors: By figure, why it could not be read.
    """

    name: str
    group_id: str
    partitions: int
    max_bytes: int | None
    used_bytes: int | None = None
    jobs: JobCounts | None = None
    delayed: int | None = None
    dead: int | None = None
    workers: int | None = None
    errors: Mapping[str, str] = field(default_factory=dict)


async def _total(admin: AdminParts, of: Collection[TopicPartition], figure: int) -> int:
    return sum(found.offset for found in (await admin.offsets.list_offsets(dict.fromkeys(of, figure))).values())


async def queue_bytes(admin: AdminParts, name: str) -> int:
    """Return the size that counts toward the limit of a queue whose metadata the client has."""
    await admin.network.refresh([delayed := queues.delay_topic(name)])
    counts = {topic: admin.network.view.partition_count(topic) or 0 for topic in (name, delayed)}
    partitions = [TopicPartition(topic, index) for topic, count in counts.items() for index in range(count)]
    return await _total(admin, partitions, queues.QUEUE_BYTES)


async def describe_queue(
    admin: AdminParts, name: str, settings: Mapping[str, str], timeout_ms: int
) -> QueueDescription:
    """Read the figures of a queue whose metadata the client has. `settings` are those of its topic."""
    group_id, max_bytes = settings[queues.QUEUE_GROUP], int(settings.get(queues.QUEUE_MAX_BYTES) or -1)
    partitions = [TopicPartition(name, index) for index in admin.network.view.topics[name].partitions]
    figures: dict[str, Any] = {}
    errors: dict[str, str] = {}

    async def jobs() -> None:
        if (found := await job_counts(admin.network, group_id, partitions)) is None:
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"a leader of {name} does not respond")
        figures["jobs"] = found

    async def delayed() -> None:
        (view,) = await admin.topics.describe([queues.delay_topic(name)])
        levels = [TopicPartition(view.name, index) for index in view.partitions]
        figures["delayed"] = await _total(admin, levels, queues.DELAYED_JOBS)

    async def used_bytes() -> None:
        figures["used_bytes"] = await queue_bytes(admin, name)

    async def dead() -> None:
        figures["dead"] = sum(letters.size for letters in (await dead_ranges(admin, name)).values())

    async def workers() -> None:
        try:
            figures["workers"] = len((await admin.groups.describe(group_id)).members)
        except KafkaError as error:
            if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:
                raise
            figures["workers"] = 0

    async def read(step: Callable[[], Awaitable[None]]) -> None:
        errors[step.__name__] = f"no response within {timeout_ms} ms"
        with anyio.move_on_after(timeout_ms / 1000):
            try:
                await step()
                del errors[step.__name__]
            except KafkaError as error:
                errors[step.__name__] = str(error)

    async with anyio.create_task_group() as tasks:
        for step in jobs, delayed, used_bytes, dead, workers:
            tasks.start_soon(read, step)
    limit = None if max_bytes < 0 else max_bytes
    known = QueueDescription(name=name, group_id=group_id, partitions=len(partitions), max_bytes=limit, errors=errors)
    return replace(known, **figures)
