"""Brokers, replicas and replication."""

from __future__ import annotations

from typing import Final

from ottla._config.definition import BOOLEAN, INT, LONG, STRING, ConfigKey, at_least
from ottla.broker.config.keys.row import CLUSTER_WIDE, HIGH, LOW, MEDIUM, PER_BROKER, key, unused

REPLICATION_KEYS: Final[tuple[ConfigKey, ...]] = (
    unused(
        "alter.log.dirs.replication.quota.window.num",
        INT,
        "11",
        LOW,
        "Number of samples for the quota on moves between log directories.",
        valid=at_least(1),
    ),
    unused(
        "alter.log.dirs.replication.quota.window.size.seconds",
        INT,
        "1",
        LOW,
        "Length of each sample for the quota on moves between log directories.",
        valid=at_least(1),
    ),
    key(
        "auto.leader.rebalance.enable",
        BOOLEAN,
        "true",
        HIGH,
        "Whether leadership moves back to preferred leaders automatically.",
    ),
    key(
        "broker.heartbeat.interval.ms", INT, "2000", MEDIUM, "Interval between a broker's heartbeats to the controller."
    ),
    key(
        "broker.rack",
        STRING,
        None,
        MEDIUM,
        "The broker's rack. Replicas are spread across racks, and consumers may fetch from a replica in their rack.",
    ),
    key(
        "broker.session.timeout.ms",
        INT,
        "9000",
        MEDIUM,
        "Time without heartbeats after which the controller fences a broker.",
    ),
    unused(
        "controlled.shutdown.enable",
        BOOLEAN,
        "true",
        MEDIUM,
        "Whether a broker transfers the leadership of its partitions before it shuts down.",
    ),
    key("default.replication.factor", INT, "1", MEDIUM, "Default replication factor of a new topic."),
    unused(
        "follower.fetch.last.tiered.offset.enable",
        BOOLEAN,
        "false",
        MEDIUM,
        "Whether a new follower of a tiered partition starts after the last tiered offset.",
        mode=CLUSTER_WIDE,
    ),
    key(
        "leader.imbalance.check.interval.seconds",
        LONG,
        "300",
        HIGH,
        "Interval between checks for partitions that are not led by their preferred leader.",
        valid=at_least(1),
    ),
    unused(
        "num.replica.alter.log.dirs.threads",
        INT,
        None,
        HIGH,
        "Number of threads that move replicas between log directories.",
    ),
    unused(
        "num.replica.fetchers",
        INT,
        "1",
        HIGH,
        "Number of fetchers per source broker.",
        valid=at_least(1),
        mode=CLUSTER_WIDE,
    ),
    key("quota.window.num", INT, "11", LOW, "Number of samples for client quotas.", valid=at_least(1)),
    key("quota.window.size.seconds", INT, "1", LOW, "Length of each sample for client quotas.", valid=at_least(1)),
    key(
        "replica.fetch.backoff.ms",
        INT,
        "1000",
        MEDIUM,
        "Backoff of a follower after a failed fetch.",
        valid=at_least(0),
    ),
    key(
        "replica.fetch.max.bytes",
        INT,
        "1048576",
        MEDIUM,
        "Maximum bytes that a follower requests per partition.",
        valid=at_least(0),
    ),
    key(
        "replica.fetch.min.bytes",
        INT,
        "1",
        HIGH,
        "Minimum bytes for which the leader responds to a follower's fetch without waiting.",
    ),
    key(
        "replica.fetch.response.max.bytes",
        INT,
        "10485760",
        MEDIUM,
        "Maximum bytes that a follower requests per fetch.",
        valid=at_least(0),
    ),
    key("replica.fetch.wait.max.ms", INT, "500", HIGH, "Maximum time that the leader delays a follower's fetch."),
    unused(
        "replica.high.watermark.checkpoint.interval.ms",
        LONG,
        "5000",
        HIGH,
        "Interval between checkpoints of the high watermarks.",
    ),
    key(
        "replica.lag.time.max.ms",
        LONG,
        "30000",
        HIGH,
        "How long a follower may lag before it is removed from the in-sync replicas.",
    ),
    key(
        "replica.selector.class",
        STRING,
        None,
        MEDIUM,
        "With org.apache.kafka.common.replica.RackAwareReplicaSelector, consumers fetch from a replica in their rack.",
    ),
    unused("replica.socket.receive.buffer.bytes", INT, "65536", HIGH, "Receive buffer of a follower's sockets."),
    key(
        "replica.socket.timeout.ms",
        INT,
        "30000",
        HIGH,
        "How long a follower waits for a response; at least replica.fetch.wait.max.ms.",
    ),
    unused(
        "replication.quota.window.num", INT, "11", LOW, "Number of samples for replication quotas.", valid=at_least(1)
    ),
    unused(
        "replication.quota.window.size.seconds",
        INT,
        "1",
        LOW,
        "Length of each sample for replication quotas.",
        valid=at_least(1),
    ),
)

RATE_KEYS: Final[tuple[ConfigKey, ...]] = tuple(
    key(name, LONG, None, MEDIUM, documentation, valid=at_least(0), mode=PER_BROKER)
    for name, documentation in (
        ("follower.replication.throttled.rate", "Fetch rate of throttled followers, in bytes per second."),
        ("leader.replication.throttled.rate", "Send rate of throttled leaders, in bytes per second."),
        ("replica.alter.log.dirs.io.max.bytes.per.second", "Bytes per second for moves between log directories."),
    )
)
"""Throttles that tools set during reassignments. Kafka describes them only if they are set."""
