"""Topic configuration: Kafka's 37 keys, with Kafka's validation."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from ottla._common.lost_offsets import ACCEPT_LOST_OFFSETS
from ottla._common.queues import DELAY_TARGET, QUEUE_GROUP, QUEUE_MAX_BYTES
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
from ottla.broker.config.lost_offsets import LOST_OFFSETS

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


MIN_ISR: Final = "min.insync.replicas"

TOPIC_KEYS: Final[Mapping[str, ConfigKey]] = by_name(
    [
        dynamic_key(
            "cleanup.policy",
            LIST,
            "delete",
            "The cleanup policy: delete removes whole segments by age and size, and compact retains the latest record "
            "of each key. They may be combined; an empty list retains everything.",
            "log.cleanup.policy",
            valid=CLEANUP_POLICY,
        ),
        dynamic_key(
            "compression.gzip.level",
            INT,
            -1,
            "The gzip compression level when the broker compresses; -1 is the library's default.",
            "compression.gzip.level",
            valid=GZIP_LEVEL,
        ),
        dynamic_key(
            "compression.lz4.level",
            INT,
            9,
            "The lz4 compression level when the broker compresses.",
            "compression.lz4.level",
            valid=LZ4_LEVEL,
        ),
        dynamic_key(
            "compression.type",
            STRING,
            "producer",
            "Codec of stored batches: producer keeps the producer's codec; any other value recompresses batches that "
            "arrive in a different codec.",
            "compression.type",
            valid=CODEC,
        ),
        dynamic_key(
            "compression.zstd.level",
            INT,
            3,
            "The zstd compression level when the broker compresses.",
            "compression.zstd.level",
            valid=ZSTD_LEVEL,
        ),
        dynamic_key(
            "delete.retention.ms",
            LONG,
            86_400_000,
            "How long a tombstone or transaction marker is retained after its first compaction. A consumer that reads "
            "from the start must reach it within this time.",
            "log.cleaner.delete.retention.ms",
            valid=at_least(0),
        ),
        dynamic_key(
            "errors.deadletterqueue.group.enable",
            BOOLEAN,
            "false",
            "Whether share groups may use the topic as a dead-letter topic.",
        ),
        dynamic_key(
            "file.delete.delay.ms",
            LONG,
            60_000,
            "Delay between removing a segment from the log and deleting its files.",
            "log.segment.delete.delay.ms",
            valid=at_least(0),
        ),
        dynamic_key(
            "flush.messages",
            LONG,
            LONG_MAX,
            "Sync the log to disk after this many records; with 1, even acks=1 waits for the sync.",
            "log.flush.interval.messages",
            valid=at_least(1),
        ),
        dynamic_key(
            "flush.ms",
            LONG,
            LONG_MAX,
            "Maximum time in milliseconds before records are synced to disk.",
            "log.flush.interval.ms",
            "log.flush.scheduler.interval.ms",
            valid=at_least(0),
        ),
        dynamic_key(
            "follower.replication.throttled.replicas",
            LIST,
            "",
            "Replicas that are throttled on the follower side, as partition:broker, or * for all.",
            valid=_THROTTLE,
        ),
        dynamic_key(
            "index.interval.bytes",
            INT,
            4096,
            "Bytes of log between entries of the offset index; smaller values give faster lookups and larger indexes.",
            "log.index.interval.bytes",
            valid=at_least(0),
        ),
        dynamic_key(
            "leader.replication.throttled.replicas",
            LIST,
            "",
            "Replicas that are throttled on the leader side, as partition:broker, or * for all.",
            valid=_THROTTLE,
        ),
        dynamic_key(
            "local.retention.bytes",
            LONG,
            -2,
            "Local retention size of a tiered partition; -2 uses retention.bytes.",
            "log.local.retention.bytes",
            valid=at_least(-2),
        ),
        dynamic_key(
            "local.retention.ms",
            LONG,
            -2,
            "Local retention time of a tiered partition; -2 uses retention.ms.",
            "log.local.retention.ms",
            valid=at_least(-2),
        ),
        dynamic_key(
            "max.compaction.lag.ms",
            LONG,
            LONG_MAX,
            "Maximum time that a record remains ineligible for compaction, regardless of the dirty ratio.",
            "log.cleaner.max.compaction.lag.ms",
            valid=at_least(1),
        ),
        dynamic_key(
            "max.decompressed.message.bytes",
            INT,
            2**31 - 9,
            "Maximum decompressed size in bytes of a record in a compressed batch.",
            "max.decompressed.message.bytes",
            valid=DECOMPRESSED_MESSAGE_BYTES,
        ),
        dynamic_key(
            "max.message.bytes",
            INT,
            1_048_588,
            "Maximum size in bytes of a record batch, after compression.",
            "message.max.bytes",
            valid=at_least(0),
        ),
        dynamic_key(
            "message.timestamp.after.max.ms",
            LONG,
            _HOUR_MS,
            "Maximum time by which a record's timestamp may be later than the broker's clock; only for CreateTime.",
            "log.message.timestamp.after.max.ms",
            valid=at_least(0),
        ),
        dynamic_key(
            "message.timestamp.before.max.ms",
            LONG,
            LONG_MAX,
            "Maximum time by which a record's timestamp may be earlier than the broker's clock; only for CreateTime.",
            "log.message.timestamp.before.max.ms",
            valid=at_least(0),
        ),
        dynamic_key(
            "message.timestamp.type",
            STRING,
            "CreateTime",
            "Source of record timestamps: the producer (CreateTime) or the broker when it appends (LogAppendTime).",
            "log.message.timestamp.type",
            valid=TIMESTAMP_TYPE,
        ),
        dynamic_key(
            "min.cleanable.dirty.ratio",
            DOUBLE,
            0.5,
            "Minimum uncompacted fraction of a log before it is compacted; higher values save work but use more disk.",
            "log.cleaner.min.cleanable.ratio",
            valid=between(0, 1),
        ),
        dynamic_key(
            "min.compaction.lag.ms",
            LONG,
            0,
            "Minimum time that a record remains uncompacted, so that consumers with less lag see every update.",
            "log.cleaner.min.compaction.lag.ms",
            valid=at_least(0),
        ),
        dynamic_key(
            "min.insync.replicas",
            INT,
            1,
            "In-sync replicas that a write with acks=all requires; capped at the replication factor.",
            "min.insync.replicas",
            valid=at_least(1),
        ),
        dynamic_key(
            "preallocate",
            BOOLEAN,
            "false",
            "Whether the file of a new segment is preallocated.",
            "log.preallocate",
            honoured=False,
        ),
        dynamic_key(
            "remote.copy.lag.bytes",
            LONG,
            -1,
            "Bytes at the end of a tiered partition that are not yet copied to remote storage; -1 means no limit.",
            "log.remote.copy.lag.bytes",
            valid=at_least(-1),
            honoured=False,
        ),
        dynamic_key(
            "remote.copy.lag.ms",
            LONG,
            0,
            "Age at which segments of a tiered partition are copied to remote storage.",
            "log.remote.copy.lag.ms",
            valid=at_least(-1),
            honoured=False,
        ),
        dynamic_key(
            "remote.log.copy.disable",
            BOOLEAN,
            "false",
            "Whether a tiered topic stops copying segments to remote storage.",
        ),
        dynamic_key(
            "remote.log.delete.on.disable",
            BOOLEAN,
            "false",
            "Whether disabling tiered storage for a topic deletes its remote segments.",
        ),
        dynamic_key(
            "remote.storage.enable",
            BOOLEAN,
            "false",
            "Whether the topic uses tiered storage: closed segments are copied to the bucket.",
        ),
        dynamic_key(
            "retention.bytes",
            LONG,
            -1,
            "Retention size per partition under the delete policy; the oldest segments go first. -1 means no limit.",
            "log.retention.bytes",
        ),
        dynamic_key(
            "retention.ms",
            LONG,
            604_800_000,
            "Age in milliseconds at which a segment is deleted under the delete policy; -1 means no limit.",
            "log.retention.ms",
            ("log.retention.minutes", 60_000),
            ("log.retention.hours", _HOUR_MS),
            valid=at_least(-1),
        ),
        dynamic_key(
            "segment.bytes",
            INT,
            1024**3,
            "Size in bytes at which a new segment is rolled; retention and compaction apply to closed segments.",
            "log.segment.bytes",
            valid=SEGMENT_BYTES,
        ),
        dynamic_key(
            "segment.index.bytes",
            INT,
            10 * 1024 * 1024,
            "Maximum size of a segment's offset index; the segment is rolled when its index is full.",
            "log.index.size.max.bytes",
            valid=at_least(4),
        ),
        dynamic_key(
            "segment.jitter.ms",
            LONG,
            0,
            "Maximum random jitter subtracted from segment.ms, so that partitions do not all roll at the same time.",
            "log.roll.jitter.ms",
            ("log.roll.jitter.hours", _HOUR_MS),
            valid=at_least(0),
        ),
        dynamic_key(
            "segment.ms",
            LONG,
            604_800_000,
            "Age in milliseconds at which a segment is rolled even if it is not full.",
            "log.roll.ms",
            ("log.roll.hours", _HOUR_MS),
            valid=at_least(1),
        ),
        dynamic_key(
            "unclean.leader.election.enable",
            BOOLEAN,
            "false",
            "Whether an out-of-sync replica may become leader as a last resort, which can lose acknowledged records.",
            "unclean.leader.election.enable",
        ),
        dynamic_key(
            "diskless.enable",
            BOOLEAN,
            "false",
            "Whether the topic has one replica, and records are acknowledged when they are in the bucket.",
            internal=True,  # Kafka lacks this key, so it is described only where it is set
        ),
        dynamic_key(
            ACCEPT_LOST_OFFSETS,
            LIST,
            "",
            "Corrupt offsets that count as lost, as partition:first-last. Readers then skip them, and no replica "
            "copies them any more. Intact records are never affected.",
            valid=LOST_OFFSETS,
            internal=True,
        ),
        dynamic_key(
            "ottla.backup.enable",
            BOOLEAN,
            "false",
            "Whether a cluster with a bucket backs the topic up as it does its internal topics.",
            internal=True,
        ),
        dynamic_key(
            "ottla.sync.enable",
            BOOLEAN,
            "true",
            "Whether the high watermark waits until the in-sync replicas have synced a record to disk.",
            "ottla.sync.enable",
            internal=True,
        ),
        dynamic_key(
            "ottla.sync.required.by",
            STRING,
            "",
            "What relies on the topic being synced, such as a connector. Brokers warn while it is not.",
            internal=True,
        ),
        dynamic_key(
            QUEUE_GROUP,
            STRING,
            "",
            "Makes the topic a job queue: retention keeps the records that this share group has not finished.",
            internal=True,
        ),
        dynamic_key(
            QUEUE_MAX_BYTES,
            LONG,
            -1,
            "Size of a queue's unfinished and delayed jobs at which it rejects producers. -1 means no limit.",
            valid=at_least(-1),
            internal=True,
        ),
        dynamic_key(
            DELAY_TARGET,
            STRING,
            "",
            "Makes the topic the delay topic of this queue: the broker moves each record there when it is due.",
            internal=True,
        ),
        dynamic_key(
            "internal.segment.bytes", INT, None, "Segment size without its lower bound, for tests.", internal=True
        ),
    ]
)
"""Keys by name, including the internal keys."""

DESCRIBED_TOPIC_KEYS: Final = tuple(key for name, key in sorted(TOPIC_KEYS.items()) if not key.internal)


def validate_topic_configs(configs: Mapping[str, str], *, effective: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Validate a topic's overrides, individually and in combination. `effective` provides the other keys' values.

    Returns:
        The effective values.

    Raises:
        InvalidConfig: A key is unknown or a value is invalid.
    """
    values: dict[str, Any] = {**(effective or {}), **read(TOPIC_KEYS, configs, owner="A topic", suggest=False)}
    if values.get("min.compaction.lag.ms", 0) > values.get("max.compaction.lag.ms", LONG_MAX):
        raise InvalidConfig(
            f"min.compaction.lag.ms ({values['min.compaction.lag.ms']}) must not exceed max.compaction.lag.ms "
            f"({values.get('max.compaction.lag.ms', LONG_MAX)})."
        )
    return values
