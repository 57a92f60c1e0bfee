"""Reads a partition from a real broker batch by batch, and compares every value with what was acknowledged."""

from __future__ import annotations

import enum
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path

from ottla._native import decode_batches
from ottla._protocol.messages.describe_log_dirs import DescribeLogDirsRequest, StorageCondition
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.versions import ApiKey
from ottla.client import TopicPartition
from ottla.errors import ErrorCode
from tests.kit.transactional import READ_COMMITTED
from tests.kit.wire import Wire

Record = tuple[bytes | None, bytes | None]
"""A key and a value."""


class Verdict(enum.Enum):
    """The text of a cell. Each is worse than those before it."""

    NOT_APPLICABLE = "n/a"
    INTACT = "no loss"
    REPAIRED = "repaired"
    LOWERED = "lowered to the end"
    REPORTED = "loss reported"
    STOPS = "node stops"
    FAILS = "**FAILS**"


def worst(verdicts: Collection[Verdict]) -> Verdict:
    return max(verdicts, key=list(Verdict).index)


@dataclass
class Reading:
    """What a consumer of committed records gets."""

    records: dict[int, Record] = field(default_factory=dict)
    blocked: set[int] = field(default_factory=set)
    """The offsets at which a fetch fails or returns nothing."""


def read(wire: Wire, at: TopicPartition, offsets: range) -> Reading:
    """Fetch one batch at a time, so that each lookup uses the indexes."""
    reading, offset = Reading(), offsets.start
    while offset < offsets.stop:
        wanted = FetchPartition(partition=at.partition, fetch_offset=offset, partition_max_bytes=1)
        request = FetchRequest(
            isolation_level=READ_COMMITTED, topics=(FetchTopic(topic=at.topic, partitions=(wanted,)),)
        )
        data = wire.request(ApiKey.FETCH, 12, request).responses[0].partitions[0]
        batches = decode_batches(data.records or b"")
        if data.error_code is not ErrorCode.NONE or not batches:
            reading.blocked.add(offset)
            offset += 1
            continue
        batch = batches[0]
        is_aborted = any(
            aborted.producer_id == batch.producer_id and aborted.first_offset <= batch.last_offset
            for aborted in data.aborted_transactions or ()
        )
        if not batch.control and not is_aborted:
            reading.records |= {record[0]: (record[2], record[3]) for record in batch.records if record[0] in offsets}
        offset = max(offset, batch.last_offset) + 1
    return reading


def conditions(wire: Wire) -> tuple[StorageCondition, ...]:
    """Return what a broker reports about its records, which is what `ottla why` shows."""
    return tuple(
        wire.request(ApiKey.DESCRIBE_LOG_DIRS, 4, DescribeLogDirsRequest(topics=None, include_storage=True)).storage
    )


def reported_offsets(reported: Collection[StorageCondition], at: TopicPartition) -> set[int]:
    own = [each for each in reported if (each.topic, each.partition_index) == (at.topic, at.partition)]
    return {offset for each in own for offset in range(each.first_offset, each.end_offset)}


def stored_bytes(data_dir: Path, at: TopicPartition) -> bytes | None:
    """Return a replica's segments, joined, or `None` if the broker is replacing one."""
    try:
        return b"".join(path.read_bytes() for path in sorted(data_dir.glob(f"{at.topic}-{at.partition}/*.log")))
    except FileNotFoundError:
        return None
