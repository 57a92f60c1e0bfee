"""The configuration of a topic: Kafka's 37 keys, checked as it checks them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from ottla._config.definition import (
    ANYTHING,
    BOOLEAN,
    DOUBLE,
    INT,
    LIST,
    LONG,
    LONG_MAX,
    STRING,
    ConfigKey,
    ConfigType,
    InvalidConfig,
    UpdateMode,
    Valid,
    at_least,
    between,
    by_name,
    one_of,
    unique_list,
)
from ottla._config.reader import read

_THROTTLED = re.compile(r"[0-9]+:[0-9]+\Z")
_HOUR_MS: Final = 3_600_000


def _throttled_replicas(value: tuple[str, ...]) -> str | None:
    if value == ("*",) or all(_THROTTLED.match(entry) for entry in value):
        return None
    return "Value must be * or a list of partition:broker"


def _gzip_level(value: int) -> str | None:
    return None if value == -1 or 1 <= value <= 9 else "Value must be -1 or from 1 to 9"


CODEC: Final = one_of("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer")
GZIP_LEVEL: Final = Valid(_gzip_level, "[1,...,9] or -1")
LZ4_LEVEL: Final = between(1, 17)
ZSTD_LEVEL: Final = between(-131072, 22)
CLEANUP_POLICY: Final = unique_list("compact", "delete")
TIMESTAMP_TYPE: Final = one_of("CreateTime", "LogAppendTime")
SEGMENT_BYTES: Final = at_least(1024 * 1024)
DECOMPRESSED_MESSAGE_BYTES: Final = between(1, 2**31 - 9)
_THROTTLE: Final = Valid(_throttled_replicas, "[partitionId]:[brokerId],[partitionId]:[brokerId],...")


def dynamic_key(
    name: str,
    type: ConfigType,
    default: object,
    documentation: str,
    *synonyms: str | tuple[str, int],
    valid: Valid = ANYTHING,
    honoured: bool = True,
    internal: bool = False,
) -> ConfigKey:
    """Define a key of a topic, a group or a client metrics subscription."""
    return ConfigKey(
        name=name,
        type=type,
        default=None if default is None else str(default),
        valid=valid,
        mode=UpdateMode.CLUSTER_WIDE,
        synonyms=tuple((s, 1) if isinstance(s, str) else s for s in synonyms),
        documentation=documentation,
        honoured=honoured,
        internal=internal,
    )


TOPIC_KEYS: Final[Mapping[str, ConfigKey]] = by_name(
    [
        dynamic_key(
            "cleanup.policy",
            LIST,
            "delete",
            "How old data leaves the log: delete drops whole segments by age and size, compact keeps the last record "
            "of each key, both may be combined, and an empty list keeps everything.",
            "log.cleanup.policy",
            valid=CLEANUP_POLICY,
        ),
        dynamic_key(
            "compression.gzip.level",
            INT,
            -1,
            "Effort of gzip where the broker compresses; -1 is the library's default.",
            "compression.gzip.level",
            valid=GZIP_LEVEL,
        ),
        dynamic_key(
            "compression.lz4.level",
            INT,
            9,
            "Effort of lz4 where the broker compresses.",
            "compression.lz4.level",
            valid=LZ4_LEVEL,
        ),
        dynamic_key(
            "compression.type",
            STRING,
            "producer",
            "Codec of the stored batches: producer keeps what the producer sent, any other name recompresses what "
            "comes in another codec.",
            "compression.type",
            valid=CODEC,
        ),
        dynamic_key(
            "compression.zstd.level",
            INT,
            3,
            "Effort of zstd where the broker compresses.",
            "compression.zstd.level",
            valid=ZSTD_LEVEL,
        ),
        dynamic_key(
            "delete.retention.ms",
            LONG,
            86_400_000,
            "How long a tombstone or transaction marker stays after the first compaction that saw it, so that a reader "
            "from the start has this long to meet it.",
            "log.cleaner.delete.retention.ms",
            valid=at_least(0),
        ),
        dynamic_key(
            "errors.deadletterqueue.group.enable",
            BOOLEAN,
            "false",
            "Whether share groups may use the topic for records that they give up.",
        ),
        dynamic_key(
            "file.delete.delay.ms",
            LONG,
            60_000,
            "Time between taking a segment out of the log and removing its files.",
            "log.segment.delete.delay.ms",
            valid=at_least(0),
        ),
        dynamic_key(
            "flush.messages",
            LONG,
            LONG_MAX,
            "Sync the log to disk after this many records; 1 makes an acknowledgement wait until its records would "
            "survive a power failure.",
            "log.flush.interval.messages",
            valid=at_least(1),
        ),
        dynamic_key(
            "flush.ms",
            LONG,
            LONG_MAX,
            "Longest time in milliseconds that records wait for a sync to disk.",
            "log.flush.interval.ms",
            "log.flush.scheduler.interval.ms",
            valid=at_least(0),
        ),
        dynamic_key(
            "follower.replication.throttled.replicas",
            LIST,
            "",
            "Replicas whose fetching as a follower is throttled, each as partition:broker, or * for all.",
            valid=_THROTTLE,
        ),
        dynamic_key(
            "index.interval.bytes",
            INT,
            4096,
            "Bytes of log between two entries of the offset index: fewer find an offset faster and make larger files.",
            "log.index.interval.bytes",
            valid=at_least(0),
        ),
        dynamic_key(
            "leader.replication.throttled.replicas",
            LIST,
            "",
            "Replicas whose leader throttles what they fetch, each as partition:broker, or * for all.",
            valid=_THROTTLE,
        ),
        dynamic_key(
            "local.retention.bytes",
            LONG,
            -2,
            "Bytes of a tiered partition that stay on the local disk; -2 means as many as retention.bytes.",
            "log.local.retention.bytes",
            valid=at_least(-2),
            honoured=False,
        ),
        dynamic_key(
            "local.retention.ms",
            LONG,
            -2,
            "Time that a tiered partition's records stay on the local disk; -2 means as long as retention.ms.",
            "log.local.retention.ms",
            valid=at_least(-2),
            honoured=False,
        ),
        dynamic_key(
            "max.compaction.lag.ms",
            LONG,
            LONG_MAX,
            "Longest time that a record may wait for compaction, whatever the share of the log still to clean.",
            "log.cleaner.max.compaction.lag.ms",
            valid=at_least(1),
        ),
        dynamic_key(
            "max.decompressed.message.bytes",
            INT,
            2**31 - 9,
            "Size in bytes of the largest record that is taken in a compressed batch, once it is unpacked.",
            "max.decompressed.message.bytes",
            valid=DECOMPRESSED_MESSAGE_BYTES,
        ),
        dynamic_key(
            "max.message.bytes",
            INT,
            1_048_588,
            "Size in bytes of the largest record batch that is taken, after compression.",
            "message.max.bytes",
            valid=at_least(0),
        ),
        dynamic_key(
            "message.timestamp.after.max.ms",
            LONG,
            _HOUR_MS,
            "How far a record's timestamp may lie ahead of the broker's clock before it is refused; only for "
            "CreateTime.",
            "log.message.timestamp.after.max.ms",
            valid=at_least(0),
        ),
        dynamic_key(
            "message.timestamp.before.max.ms",
            LONG,
            LONG_MAX,
            "How far a record's timestamp may lie behind the broker's clock before it is refused; only for CreateTime.",
            "log.message.timestamp.before.max.ms",
            valid=at_least(0),
        ),
        dynamic_key(
            "message.timestamp.type",
            STRING,
            "CreateTime",
            "Whose clock stamps the records: the producer's (CreateTime) or the broker's at the append "
            "(LogAppendTime).",
            "log.message.timestamp.type",
            valid=TIMESTAMP_TYPE,
        ),
        dynamic_key(
            "min.cleanable.dirty.ratio",
            DOUBLE,
            0.5,
            "Share of a log that must be uncompacted before compaction takes it on: higher saves work and costs disk.",
            "log.cleaner.min.cleanable.ratio",
            valid=between(0, 1),
        ),
        dynamic_key(
            "min.compaction.lag.ms",
            LONG,
            0,
            "Time for which a record is safe from compaction, so that readers within it see every version.",
            "log.cleaner.min.compaction.lag.ms",
            valid=at_least(0),
        ),
        dynamic_key(
            "min.insync.replicas",
            INT,
            1,
            "Replicas that must be in sync for a write with acks=all to be taken; never more than the partition has.",
            "min.insync.replicas",
            valid=at_least(1),
        ),
        dynamic_key(
            "preallocate",
            BOOLEAN,
            "false",
            "Whether a new segment's file is made at its full size at once.",
            "log.preallocate",
            honoured=False,
        ),
        dynamic_key(
            "remote.copy.lag.bytes",
            LONG,
            -1,
            "Bytes behind the end of a tiered partition that are not copied to remote storage yet; -1 is no limit.",
            "log.remote.copy.lag.bytes",
            valid=at_least(-1),
            honoured=False,
        ),
        dynamic_key(
            "remote.copy.lag.ms",
            LONG,
            0,
            "Age from which on segments of a tiered partition are copied to remote storage.",
            "log.remote.copy.lag.ms",
            valid=at_least(-1),
            honoured=False,
        ),
        dynamic_key(
            "remote.log.copy.disable",
            BOOLEAN,
            "false",
            "Whether a tiered topic stops copying segments to remote storage.",
            honoured=False,
        ),
        dynamic_key(
            "remote.log.delete.on.disable",
            BOOLEAN,
            "false",
            "Whether switching tiering off for a topic deletes what it has in remote storage.",
            honoured=False,
        ),
        dynamic_key(
            "remote.storage.enable",
            BOOLEAN,
            "false",
            "Whether the topic is tiered; refused, as there is no remote storage here.",
            honoured=False,
        ),
        dynamic_key(
            "retention.bytes",
            LONG,
            -1,
            "Bytes that each partition keeps under the delete policy; the oldest segments go first, -1 is no limit.",
            "log.retention.bytes",
        ),
        dynamic_key(
            "retention.ms",
            LONG,
            604_800_000,
            "Age in milliseconds after which a segment goes under the delete policy; -1 is never.",
            "log.retention.ms",
            ("log.retention.minutes", 60_000),
            ("log.retention.hours", _HOUR_MS),
            valid=at_least(-1),
        ),
        dynamic_key(
            "segment.bytes",
            INT,
            1024**3,
            "Size in bytes at which a segment is closed and a new one begun; deletion and compaction work on closed "
            "segments.",
            "log.segment.bytes",
            valid=SEGMENT_BYTES,
        ),
        dynamic_key(
            "segment.index.bytes",
            INT,
            10 * 1024 * 1024,
            "Largest size of a segment's offset index; the segment is closed when it is full.",
            "log.index.size.max.bytes",
            valid=at_least(4),
        ),
        dynamic_key(
            "segment.jitter.ms",
            LONG,
            0,
            "Random time taken off segment.ms for each segment, so that partitions do not all roll at one moment.",
            "log.roll.jitter.ms",
            ("log.roll.jitter.hours", _HOUR_MS),
            valid=at_least(0),
        ),
        dynamic_key(
            "segment.ms",
            LONG,
            604_800_000,
            "Age in milliseconds at which a segment is closed even if it is not full.",
            "log.roll.ms",
            ("log.roll.hours", _HOUR_MS),
            valid=at_least(1),
        ),
        dynamic_key(
            "unclean.leader.election.enable",
            BOOLEAN,
            "false",
            "Whether a replica that may lack acknowledged records can lead when no other is left: availability over "
            "data.",
            "unclean.leader.election.enable",
        ),
        dynamic_key(
            "internal.segment.bytes", INT, None, "Segment size without its lower bound, for tests.", internal=True
        ),
    ]
)
"""Keys by name, the internal one included."""

DESCRIBED_TOPIC_KEYS: Final = tuple(key for name, key in sorted(TOPIC_KEYS.items()) if not key.internal)


def validate_topic_configs(configs: Mapping[str, str], *, effective: Mapping[str, Any] | None = None) -> None:
    """Check what is set on a topic, also together: `effective` holds the values of keys that are not set.

    Raises: InvalidConfig, naming the key.
    """
    values: dict[str, Any] = {**(effective or {}), **read(TOPIC_KEYS, configs, owner="A topic", suggest=False)}
    if values.get("min.compaction.lag.ms", 0) > values.get("max.compaction.lag.ms", LONG_MAX):
        raise InvalidConfig(
            f"min.compaction.lag.ms ({values['min.compaction.lag.ms']}) must not be above max.compaction.lag.ms "
            f"({values.get('max.compaction.lag.ms', LONG_MAX)})."
        )
    if values.get("remote.storage.enable", False):
        raise InvalidConfig("remote.storage.enable cannot be true: this cluster has no remote storage.")
