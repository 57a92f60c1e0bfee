"""Transactions and idempotent producers."""

from __future__ import annotations

from typing import Final

from ottla._config.definition import BOOLEAN, INT, SHORT, ConfigKey, at_least
from ottla.broker.config.keys.row import CLUSTER_WIDE, HIGH, LOW, internal, key, unused

TRANSACTION_KEYS: Final[tuple[ConfigKey, ...]] = (
    key(
        "add.partitions.to.txn.retry.backoff.max.ms",
        INT,
        "100",
        HIGH,
        "Maximum time for which the broker retries adding a partition to a transaction.",
        valid=at_least(0),
    ),
    key(
        "add.partitions.to.txn.retry.backoff.ms",
        INT,
        "20",
        HIGH,
        "Backoff between attempts to add a partition to a transaction.",
        valid=at_least(1),
    ),
    internal("producer.id.expiration.check.interval.ms", INT, "600000", valid=at_least(1), honoured=True),
    key(
        "producer.id.expiration.ms",
        INT,
        "86400000",
        LOW,
        "How long a partition retains the state of an inactive idempotent producer.",
        valid=at_least(1),
        mode=CLUSTER_WIDE,
    ),
    unused(
        "transaction.abort.timed.out.transaction.cleanup.interval.ms",
        INT,
        "10000",
        LOW,
        "Interval between checks for timed-out transactions.",
        valid=at_least(1),
    ),
    key(
        "transaction.max.timeout.ms",
        INT,
        "900000",
        HIGH,
        "Maximum transaction timeout that a producer may request.",
        valid=at_least(1),
    ),
    key(
        "transaction.partition.verification.enable",
        BOOLEAN,
        "true",
        LOW,
        "Whether a transactional write is checked against the coordinator before it is appended.",
        mode=CLUSTER_WIDE,
    ),
    key(
        "transaction.remove.expired.transaction.cleanup.interval.ms",
        INT,
        "3600000",
        LOW,
        "Interval between checks for expired transactional ids.",
        valid=at_least(1),
    ),
    unused(
        "transaction.state.log.load.buffer.size",
        INT,
        "5242880",
        HIGH,
        "Bytes read at a time when a coordinator loads its transactions.",
        valid=at_least(1),
    ),
    key(
        "transaction.state.log.min.isr",
        INT,
        "2",
        HIGH,
        "In-sync replicas that a write to the transaction topic requires.",
        valid=at_least(1),
    ),
    key(
        "transaction.state.log.num.partitions",
        INT,
        "50",
        HIGH,
        "Number of partitions of the transaction topic; it cannot change once the topic exists.",
        valid=at_least(1),
    ),
    key(
        "transaction.state.log.replication.factor",
        SHORT,
        "3",
        HIGH,
        "Replication factor of the transaction topic.",
        valid=at_least(1),
    ),
    key(
        "transaction.state.log.segment.bytes",
        INT,
        "104857600",
        HIGH,
        "Segment size of the transaction topic.",
        valid=at_least(1),
    ),
    unused(
        "transaction.two.phase.commit.enable",
        BOOLEAN,
        "false",
        LOW,
        "Whether a transaction may be prepared, and then completed by an external coordinator (KIP-939).",
    ),
    key(
        "transactional.id.expiration.ms",
        INT,
        "604800000",
        HIGH,
        "Time after which an unused transactional id expires.",
        valid=at_least(1),
    ),
)
