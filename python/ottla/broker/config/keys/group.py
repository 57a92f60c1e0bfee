"""Group coordinators and their internal topics."""

from __future__ import annotations

from typing import Final

from ottla._config.definition import INT, LIST, LONG, SHORT, ConfigKey, at_least, unique_list
from ottla.broker.config.keys.row import CLUSTER_WIDE, HIGH, MEDIUM, key, unused

GROUP_KEYS: Final[tuple[ConfigKey, ...]] = (
    unused(
        "group.coordinator.append.linger.ms",
        INT,
        "-1",
        MEDIUM,
        "How long a coordinator collects records before it appends them; -1 adapts to the load.",
        valid=at_least(-1),
    ),
    unused(
        "group.coordinator.background.threads",
        INT,
        "2",
        HIGH,
        "Number of threads for a coordinator's long computations.",
        valid=at_least(1),
    ),
    unused(
        "group.coordinator.cached.buffer.max.bytes",
        INT,
        "1048588",
        MEDIUM,
        "Maximum size of the buffer that a coordinator reuses for its next batch.",
        valid=at_least(524288),
        mode=CLUSTER_WIDE,
    ),
    key(
        "group.coordinator.rebalance.protocols",
        LIST,
        "classic,consumer,streams",
        MEDIUM,
        "The enabled group protocols; the classic protocol is always enabled.",
        valid=unique_list("consumer", "classic", "share", "streams"),
    ),
    unused(
        "group.coordinator.threads",
        INT,
        "4",
        HIGH,
        "Number of threads that run the group coordinators.",
        valid=at_least(1),
    ),
    key(
        "group.initial.rebalance.delay.ms",
        INT,
        "0",
        MEDIUM,
        "How long the first rebalance of an empty group waits for more members.",
    ),
    key(
        "group.max.session.timeout.ms",
        INT,
        "1800000",
        MEDIUM,
        "Maximum session timeout that a member of a classic group may request.",
    ),
    key(
        "group.max.size", INT, "2147483647", MEDIUM, "Maximum number of members of a classic group.", valid=at_least(1)
    ),
    key(
        "group.min.session.timeout.ms",
        INT,
        "6000",
        MEDIUM,
        "Minimum session timeout that a member of a classic group may request.",
    ),
    key(
        "offset.metadata.max.bytes",
        INT,
        "4096",
        HIGH,
        "Maximum size of the metadata that a consumer may store with a committed offset.",
    ),
    key(
        "offsets.commit.timeout.ms",
        INT,
        "5000",
        HIGH,
        "How long a commit waits for the replicas of the offsets topic.",
        valid=at_least(1),
    ),
    unused(
        "offsets.load.buffer.size",
        INT,
        "5242880",
        HIGH,
        "Bytes read at a time when a coordinator loads its groups.",
        valid=at_least(1),
    ),
    key(
        "offsets.retention.check.interval.ms",
        LONG,
        "600000",
        HIGH,
        "Interval between checks for expired offsets.",
        valid=at_least(1),
    ),
    key(
        "offsets.retention.minutes",
        INT,
        "10080",
        HIGH,
        "Minutes after which the offsets of an empty group expire.",
        valid=at_least(1),
    ),
    key(
        "offsets.topic.compression.codec",
        INT,
        "0",
        HIGH,
        "Codec number of the batches in the offsets topic; 0 is none.",
    ),
    key(
        "offsets.topic.num.partitions",
        INT,
        "50",
        HIGH,
        "Number of partitions of the offsets topic; it cannot change once the topic exists.",
        valid=at_least(1),
    ),
    key(
        "offsets.topic.replication.factor",
        SHORT,
        "3",
        HIGH,
        "Replication factor of the offsets topic.",
        valid=at_least(1),
    ),
    key(
        "offsets.topic.segment.bytes",
        INT,
        "104857600",
        HIGH,
        "Segment size of the offsets topic; small segments are compacted sooner, which speeds up loading.",
        valid=at_least(1),
    ),
)
