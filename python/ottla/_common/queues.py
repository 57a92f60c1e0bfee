"""The names and settings of a job queue, which the broker and the client share.

A queue `NAME` is the topic `NAME`, the share group `NAME`, a dead-letter topic, and a delay topic, which holds delayed
jobs until they are due. `docs/decisions/delayed-jobs.md` has the design.
"""

from __future__ import annotations

from typing import Final

from ottla._common.topics import SYNC_ENABLE

QUEUE_GROUP: Final = "ottla.queue.group"
"""The topic setting that marks a queue, and names the share group whose unfinished records retention keeps."""
QUEUE_MAX_BYTES: Final = "ottla.queue.max.bytes"
DELAY_TARGET: Final = "ottla.delay.target"
"""The topic setting that marks a delay topic, and names its queue."""

BACKOFF_MS: Final = 1_000
MAX_BACKOFF_MS: Final = 300_000
MAX_BYTES: Final = 10 << 30

GROUP_OPTIONS: Final = {
    "max_attempts": "share.delivery.count.limit",
    "backoff_ms": "ottla.share.retry.backoff.ms",
    "max_backoff_ms": "ottla.share.retry.backoff.max.ms",
    "lock_duration_ms": "share.record.lock.duration.ms",
}
"""The group setting for each of these arguments of `admin.queues.create`."""

DELAY_SUFFIX: Final = ".delayed"
DELAY_PARTITIONS: Final = 23
"""The partition count of a delay topic. Each partition is a level: see `hold_ms`."""
DELAY_STEP_MS: Final = 500
"""How long level 1 holds a job. Other jobs in its level can make a job late by at most this time."""
DELAY_MS_MAX: Final = 30 * 86_400_000
DELAY_HEADER: Final = "ottla.delay.ms"
"""The header with a job's delay, counted from its append to the delay topic. See `delay_header`."""

QUEUE_BYTES: Final = -100
"""Ottla's timestamp in ListOffsets for the bytes that a partition of a queue or delay topic counts toward the limit."""
DELAYED_JOBS: Final = -101
"""Ottla's timestamp in ListOffsets for the number of jobs in a partition of a delay topic."""
COPIED_HEADERS: Final = "__dlq.errors.ottla.copied.headers"
"""The last header of a dead letter that has the record's key, value and headers: how many of the first are those."""


def delay_topic(queue: str) -> str:
    """Return the name of the topic that holds a queue's delayed jobs."""
    return queue + DELAY_SUFFIX


def dead_letter_topic(queue: str) -> str:
    """Return the name of a queue's dead-letter topic."""
    return f"dlq.{queue}"


def hold_ms(level: int) -> int:
    """Return how long a partition of a delay topic holds a job. Partition 0 takes jobs of any delay and sorts them."""
    return DELAY_STEP_MS << (level - 1) if 0 < level < DELAY_PARTITIONS else 0


def level_of(delay_ms: int) -> int:
    """Return the longest level that fits a positive delay, rounded up to `DELAY_STEP_MS`."""
    return min(((delay_ms + DELAY_STEP_MS - 1) // DELAY_STEP_MS).bit_length(), DELAY_PARTITIONS - 1)


def delay_header(delay_ms: int, partition: int | None, timestamp_ms: int | None) -> tuple[str, bytes]:
    """Return the `DELAY_HEADER`. Its value is `DELAY` or `DELAY,PARTITION,TIMESTAMP`, with -1 for what is not given."""
    if partition is None and timestamp_ms is None:
        return DELAY_HEADER, b"%d" % delay_ms
    fields = delay_ms, -1 if partition is None else partition, -1 if timestamp_ms is None else timestamp_ms
    return DELAY_HEADER, b"%d,%d,%d" % fields


def redrive_group(queue: str) -> str:
    """Return the group id and the transactional id with which a queue's dead letters are moved back."""
    return f"{queue}.redrive"


def queue_configs(queue: str, *, max_bytes: int | None = None) -> dict[str, str]:
    """Return the topic settings with which a queue is created."""
    configs = {
        QUEUE_GROUP: queue,
        "cleanup.policy": "delete",
        "unclean.leader.election.enable": "false",
        SYNC_ENABLE: "true",
    }
    return configs if max_bytes is None else {**configs, QUEUE_MAX_BYTES: str(max_bytes)}


def delay_topic_configs(queue: str) -> dict[str, str]:
    """Return the topic settings with which a queue's delay topic is created."""
    return {
        DELAY_TARGET: queue,
        "cleanup.policy": "delete",
        "message.timestamp.type": "LogAppendTime",
        "retention.bytes": "-1",
        "retention.ms": "-1",
        "unclean.leader.election.enable": "false",
        SYNC_ENABLE: "true",
    }
