"""Small, bounded reads for tools. They neither wait at the broker nor create a fetch session."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from ottla._common.topic_partition import TopicPartition
from ottla._native import ConsumerRecord, FetchedRecords
from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic, PartitionData
from ottla._protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsTopic,
)
from ottla._protocol.versions import ApiKey
from ottla.client._network.network import Network
from ottla.errors import ErrorCode, KafkaError

PARTITIONS_PER_REQUEST: Final = 500
EXPANDED_BYTES_MAX: Final = 1 << 20
RECORDS_MAX: Final = 100_000
SEARCH_BYTES: Final = 1 << 20
FETCH_VERSION_MAX: Final = 12
"""The last version that names topics."""


async def list_offsets(
    network: Network, partitions: Iterable[TopicPartition], timestamp: int, *, read_committed: bool = False
) -> dict[TopicPartition, ListOffsetsPartitionResponse]:
    """Look up one timestamp in many partitions, with small requests and without retries (ListOffsets).

    Args:
        network: Connections whose `view` already has the partitions.
        partitions: The partitions.
        timestamp: Unix milliseconds, `EARLIEST`, `LATEST` or `MAX_TIMESTAMP`.
        read_committed: Treat the last stable offset as the end of the log.

    Returns:
        The response row of each partition. Partitions that fail are omitted.
    """
    by_leader: dict[int, list[TopicPartition]] = {}
    for partition in partitions:
        if (leader := network.view.leader(partition)) is not None:
            by_leader.setdefault(leader, []).append(partition)
    found = {}
    for leader, led in by_leader.items():
        with suppress(KafkaError):
            for first in range(0, len(led), PARTITIONS_PER_REQUEST):
                topics: dict[str, list[ListOffsetsPartition]] = {}
                for name, index in led[first : first + PARTITIONS_PER_REQUEST]:
                    topics.setdefault(name, []).append(ListOffsetsPartition(partition_index=index, timestamp=timestamp))
                requested = tuple(ListOffsetsTopic(name=name, partitions=tuple(each)) for name, each in topics.items())
                request = ListOffsetsRequest(replica_id=-1, isolation_level=int(read_committed), topics=requested)
                for topic in (await network.send(leader, ApiKey.LIST_OFFSETS, request)).topics:
                    for row in topic.partitions:
                        if row.error_code is ErrorCode.NONE:
                            found[TopicPartition(topic.name, row.partition_index)] = row
    return found


async def fetch(
    network: Network,
    partition: TopicPartition,
    offset: int,
    *,
    bytes_max: int,
    read_committed: bool = False,
    bypass_long_polls: bool = False,
) -> PartitionData:
    """Fetch record batches of one partition, without retries (Fetch).

    Args:
        network: Connections whose `view` already has the partition.
        partition: The partition.
        offset: The result starts with the batch that contains this offset.
        bytes_max: Soft limit: the first batch is returned whole, whatever its size.
        read_committed: Stop at the last stable offset, and list aborted transactions.
        bypass_long_polls: For a consumer's network: see `Network.send`.

    Returns:
        The partition's response, for `records_of`.

    Raises:
        KafkaError: The partition has no leader, the fetch is throttled, or the leader returned an error.
    """
    leader = network.view.leader(partition)
    if leader is None:
        raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"{partition} has no leader")
    requested = FetchPartition(partition=partition.partition, fetch_offset=offset, partition_max_bytes=bytes_max)
    topics = (FetchTopic(topic=partition.topic, partitions=(requested,)),)
    request = FetchRequest(isolation_level=int(read_committed), topics=topics)
    response = await network.send(
        leader, ApiKey.FETCH, request, version_max=FETCH_VERSION_MAX, bypass_long_polls=bypass_long_polls
    )
    if not response.responses:
        raise KafkaError(ErrorCode.THROTTLING_QUOTA_EXCEEDED, f"broker {leader} throttles the reading of {partition}")
    data: PartitionData = response.responses[0].partitions[0]
    if data.error_code is not ErrorCode.NONE:
        raise KafkaError(data.error_code, f"{partition} at offset {offset}: {data.error_code.name}")
    return data


def records_of(partition: TopicPartition, offset: int, data: PartitionData) -> tuple[list[ConsumerRecord], int]:
    """Decode the result of `fetch`, skipping aborted records and those before `offset`.

    It stops with the batch that reaches 1 MiB of decompressed data, or at 100 000 records.

    Returns:
        The records, and the offset to fetch next.

    Raises:
        KafkaError: `CORRUPT_MESSAGE` if the first batch is corrupt.
    """
    fetched = _fetched(partition, offset, data)
    records: list[ConsumerRecord] = fetched.take(1)
    if fetched.next_offset <= offset and fetched.error is not None:
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{partition} at offset {offset}: {fetched.error}")
    records += fetched.take(min(fetched.available, RECORDS_MAX - 1))
    return records, fetched.position


def _fetched(partition: TopicPartition, offset: int, data: PartitionData) -> FetchedRecords:
    aborted = sorted(((t.producer_id, t.first_offset) for t in data.aborted_transactions or ()), key=lambda t: t[1])
    return FetchedRecords(*partition, data.records or b"", offset, aborted, ahead_bytes=EXPANDED_BYTES_MAX)


async def first_record_at(
    network: Network, partition: TopicPartition, offsets: range, timestamp_ms: int, *, read_committed: bool
) -> int:
    """Read `offsets` up to the first record at or after a timestamp. Return its offset, or else `offsets.stop`.

    Raises:
        KafkaError: A fetch failed or its retries ran out, or a batch is corrupt.
    """
    # The first batch usually has the record, and a broker returns it whole.
    offset, bytes_max = offsets.start, 1

    async def read() -> FetchedRecords:
        try:
            data = await fetch(
                network, partition, offset, bytes_max=bytes_max, read_committed=read_committed, bypass_long_polls=True
            )
        except KafkaError as error:
            if error.retriable:
                await network.refresh([partition.topic])
            raise
        if not data.records:  # a new leader's high watermark may lag
            raise KafkaError(ErrorCode.OFFSET_NOT_AVAILABLE, f"{partition}: the leader did not return offset {offset}")
        return _fetched(partition, offset, data)

    while offset < offsets.stop:
        fetched = await network.retrying(read)
        while not fetched.is_empty:
            _, rest = fetched.take_slice(RECORDS_MAX).split(timestamp_ms=timestamp_ms)
            if rest:
                return min(rest.records()[0].offset, offsets.stop)
        if fetched.error is not None or fetched.next_offset <= offset:
            reason = fetched.error or "the batch is incomplete"
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{partition} at offset {fetched.next_offset}: {reason}")
        offset, bytes_max = fetched.next_offset, SEARCH_BYTES
    return offsets.stop
