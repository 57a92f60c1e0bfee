"""The rules for the settings of job queues and their delay topics.

They keep one invariant: a delay topic `NAME.delayed` exists only while the queue `NAME` for which it was created does.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from ottla._common.queues import (
    DELAY_PARTITIONS,
    DELAY_SUFFIX,
    DELAY_TARGET,
    QUEUE_GROUP,
    QUEUE_MAX_BYTES,
    dead_letter_topic,
    delay_topic,
)
from ottla._common.topics import BACKUP, SHARE_GROUP_STATE, SYNC_ENABLE, SYNC_REQUIRED_BY, is_internal
from ottla._config.definition import InvalidConfig
from ottla.broker.config.bucket import TIERED, UNCLEAN, is_backed_up, is_diskless, is_in_bucket, is_leaving
from ottla.broker.config.dead_letters import DEAD_LETTERS_ENABLED
from ottla.broker.config.topic import MIN_ISR, TOPIC_KEYS

QUEUE_KEYS: Final = (QUEUE_GROUP, DELAY_TARGET)
QUEUE_MIN_ISR: Final = 2
FORWARDED_RETENTION_MS: Final = 300_000
"""How long a delay topic keeps a segment whose jobs have all moved on."""

Overrides = Callable[[str], Mapping[str, str]]
"""Returns the settings of a topic by name. They are empty if there is no such topic."""


def queue_group(overrides: Mapping[str, str]) -> str:
    """Return a queue's share group, or "" if the topic is not a queue."""
    return overrides.get(QUEUE_GROUP, "").strip()


def queue_max_bytes(overrides: Mapping[str, str]) -> int | None:
    max_bytes = int(TOPIC_KEYS[QUEUE_MAX_BYTES].parse(overrides.get(QUEUE_MAX_BYTES, "-1")))
    return None if max_bytes < 0 else max_bytes


def delay_target(overrides: Mapping[str, str]) -> str:
    """Return a delay topic's queue, or "" if the topic is not a delay topic."""
    return overrides.get(DELAY_TARGET, "").strip()


def has_delay_topic(queue: str, overrides_of: Overrides) -> bool:
    return delay_target(overrides_of(delay_topic(queue))) == queue


def native_queue_settings(overrides: Mapping[str, str]) -> dict[str, str]:
    """Return what the data plane needs in addition to a topic's configuration. No broker default overrides these."""
    if not (queue_group(overrides) or delay_target(overrides)):
        return {}
    settings = {"ottla.is.queue": "true"}
    if delay_target(overrides):
        settings |= {"message.timestamp.type": "LogAppendTime", "retention.ms": str(FORWARDED_RETENTION_MS)}
    return settings


def check_queue_settings(values: Mapping[str, Any]) -> None:
    """Raise `InvalidConfig` if a topic's effective settings could lose jobs, or would have no effect."""
    is_queue, is_delay_topic = bool(values.get(QUEUE_GROUP)), bool(values.get(DELAY_TARGET))
    if values.get(QUEUE_MAX_BYTES, -1) >= 0 and not is_queue:
        raise InvalidConfig(f"{QUEUE_MAX_BYTES} applies only to a queue, which is a topic with {QUEUE_GROUP}.")
    if is_queue and is_delay_topic:
        raise InvalidConfig(f"A topic cannot have both {QUEUE_GROUP} and {DELAY_TARGET}.")
    if not (is_queue or is_delay_topic):
        return
    topic = "a queue" if is_queue else "a delay topic"
    if "compact" in values["cleanup.policy"]:
        raise InvalidConfig(f"Compaction would delete unfinished jobs: {topic} needs cleanup.policy=delete.")
    if values[UNCLEAN]:
        raise InvalidConfig(f"An unclean election would lose jobs: {topic} needs {UNCLEAN}=false.")
    if is_delay_topic and values["message.timestamp.type"] != "LogAppendTime":
        raise InvalidConfig("Delays count from the append: a delay topic needs message.timestamp.type=LogAppendTime.")


def new_queue_settings(
    topic: str, overrides: Mapping[str, str], partitions: int, overrides_of: Overrides
) -> dict[str, str]:
    """Return the settings that a new topic gets in addition to `overrides`, or raise `InvalidConfig`."""
    if not (queue := delay_target(overrides)):
        _check_not_internal(topic, overrides)
        queue = topic.removeprefix(dead_letter_topic(""))
        is_kept = (
            queue != topic and DEAD_LETTERS_ENABLED in overrides and needs_backup(queue, overrides_of(queue), overrides)
        )
        return _pinned(overrides) | ({BACKUP: "true"} if is_kept else {})
    if topic != delay_topic(queue):
        raise InvalidConfig(f"{DELAY_TARGET}={queue} is allowed only for the topic {delay_topic(queue)}.")
    if not queue_group(overrides_of(queue)):
        raise InvalidConfig(f"{DELAY_TARGET}={queue} must name an existing queue: create the queue first.")
    if partitions < DELAY_PARTITIONS:
        raise InvalidConfig(f"A topic with {DELAY_TARGET} needs {DELAY_PARTITIONS} partitions, not {partitions}.")
    return _pinned(overrides) | ({BACKUP: "true"} if needs_backup(queue, overrides_of(queue), overrides) else {})


def changed_queue_settings(topic: str, after: Mapping[str, str], overrides_of: Overrides) -> dict[str, str]:
    """Return the settings that a topic gets in addition to its new ones, or raise `InvalidConfig`."""
    before = overrides_of(topic)
    _check_not_internal(topic, after)
    if delay_target(before) != delay_target(after):
        # The topic's producers were not checked for Write on the queue.
        raise InvalidConfig(f"{DELAY_TARGET} is set when a topic is created, and cannot be changed.")
    if not queue_group(after) and has_delay_topic(topic, overrides_of):
        raise InvalidConfig(f"{QUEUE_GROUP} cannot be removed while {topic}{DELAY_SUFFIX} exists: delete that first.")
    was_tiered = is_in_bucket(before) and not is_leaving(before)
    if queue_group(after) and was_tiered and not is_in_bucket(after):
        raise InvalidConfig(
            f"Turning {TIERED} off would lose a queue's jobs. Set remote.log.copy.disable=true instead."
        )
    return _pinned(after)


def min_isr_settings(overrides: Mapping[str, str], *, replicas: int, default: int) -> dict[str, str]:
    """Return the minimum ISR for a topic of a queue, with which no acknowledged job depends on a single disk.

    Args:
        replicas: The topic's replication factor. With two, one broker's restart would stop the queue.
        default: The brokers' `min.insync.replicas`.
    """
    if MIN_ISR in overrides or replicas <= QUEUE_MIN_ISR or default >= QUEUE_MIN_ISR:
        return {}
    return {MIN_ISR: str(QUEUE_MIN_ISR)}


def holds_jobs(overrides: Mapping[str, str]) -> bool:
    """Return whether a topic is a queue, or the delay or dead-letter topic of one."""
    is_dead_letter_topic = DEAD_LETTERS_ENABLED in overrides and SYNC_REQUIRED_BY in overrides
    return bool(queue_group(overrides) or delay_target(overrides)) or is_dead_letter_topic


def needs_backup(queue: str, of_queue: Mapping[str, str], of_delay_topic: Mapping[str, str]) -> bool:
    """Return whether a queue's delay or dead-letter topic must be backed up, so that a restore includes its jobs.

    Tiering is not enough. A job that has just moved to the next level would be in a tail that is not uploaded yet.
    """
    uses_bucket = is_in_bucket(of_queue) or is_backed_up(queue, of_queue) or is_in_bucket(of_delay_topic)
    return uses_bucket and not is_diskless(of_delay_topic)


def keeps_past(topic: str, overrides: Mapping[str, str]) -> bool:
    """Return whether a topic deletes records as jobs progress, which a restore to an earlier time needs again."""
    return topic == SHARE_GROUP_STATE or bool(queue_group(overrides) or delay_target(overrides))


def _pinned(overrides: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that keep a later change of the brokers' defaults from losing jobs or other records."""
    safe = {}
    if queue_group(overrides) or delay_target(overrides):
        safe = {"cleanup.policy": "delete", UNCLEAN: "false", SYNC_ENABLE: "true"}
    elif overrides.get(SYNC_REQUIRED_BY):
        safe = {SYNC_ENABLE: "true"}
    return {name: value for name, value in safe.items() if name not in overrides}


def _check_not_internal(topic: str, overrides: Mapping[str, str]) -> None:
    if queue_group(overrides) and is_internal(topic):
        raise InvalidConfig(f"The internal topic {topic} cannot have {QUEUE_GROUP}.")
