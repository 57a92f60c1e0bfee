"""The names and settings of a job queue, which the broker and the client share.

A queue `NAME` is the topic `NAME`, the share group `NAME`, a dead-letter topic, and a delay topic, which holds delayed
jobs until they are due. `docs/decisions/delayed-jobs.md` has the design.
"""

from __future__ import annotations

from typing import Final

QUEUE_GROUP: Final = "ottla.queue.group"
"""The topic setting that marks a queue, and names the share group whose unfinished records retention keeps."""
QUEUE_MAX_BYTES: Final = "ottla.queue.max.bytes"
DELAY_TARGET: Final = "ottla.delay.target"
"""The topic setting that marks a delay topic, and names its queue."""

DELAY_SUFFIX: Final = ".delayed"
DELAY_PARTITIONS: Final = 23
"""The partition count of a delay topic. Producers write to partition 0, and only brokers write to the others."""
DELAY_MS_MAX: Final = 30 * 86_400_000
DUE_HEADER: Final = "ottla.delay.due"
"""The header in which a record of a delay topic has its due time."""
COPIED_HEADERS: Final = "__dlq.errors.ottla.copied.headers"
"""The last header of a dead letter that has the record's key, value and headers: how many of the first are those."""


def delay_topic(queue: str) -> str:
    """Return the name of the topic that holds a queue's delayed jobs."""
    return queue + DELAY_SUFFIX


def dead_letter_topic(queue: str) -> str:
    """Return the name of a queue's dead-letter topic."""
    return f"dlq.{queue}"


def queue_configs(queue: str, *, max_bytes: int | None = None) -> dict[str, str]:
    """Return the topic settings with which a queue is created."""
    configs = {QUEUE_GROUP: queue, "cleanup.policy": "delete", "unclean.leader.election.enable": "false"}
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
    }
