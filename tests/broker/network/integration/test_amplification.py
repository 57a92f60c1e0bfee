"""Many small entries in a request cannot make the broker copy a large value for each of them."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from typing import Any

import pytest

from ottla._protocol.messages.consumer_group_describe import ConsumerGroupDescribeRequest
from ottla._protocol.messages.describe_groups import DescribeGroupsRequest
from ottla._protocol.messages.describe_producers import DescribeProducersRequest, TopicRequest
from ottla._protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
)
from ottla._protocol.messages.describe_transactions import DescribeTransactionsRequest
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from ottla._protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
)
from ottla._protocol.messages.share_group_describe import ShareGroupDescribeRequest
from ottla._protocol.messages.streams_group_describe import StreamsGroupDescribeRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.network.amplification import KEY_BYTES_MAX, REPEATS_MAX
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from tests.kit.wire import Wire


@pytest.fixture(scope="module")
def wire(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Wire]:
    with BrokerProcess(tmp_path_factory.mktemp("broker") / "data") as broker, Wire(broker.port) as wire:
        wire.create("t")
        yield wire


def is_rejected(response: Any) -> bool:
    return repr(ErrorCode.INVALID_REQUEST) in repr(response)


def repeating(count: int) -> Iterator[tuple[ApiKey, int, Any]]:
    ids, indexes = ("g",) * count, (0,) * count  # a short id also checks the minimum size of a null struct
    yield ApiKey.DESCRIBE_GROUPS, 0, DescribeGroupsRequest(groups=ids)
    yield ApiKey.CONSUMER_GROUP_DESCRIBE, 0, ConsumerGroupDescribeRequest(group_ids=ids)
    yield ApiKey.SHARE_GROUP_DESCRIBE, 1, ShareGroupDescribeRequest(group_ids=ids)
    yield ApiKey.STREAMS_GROUP_DESCRIBE, 0, StreamsGroupDescribeRequest(group_ids=ids)
    yield ApiKey.DESCRIBE_TRANSACTIONS, 0, DescribeTransactionsRequest(transactional_ids=ids)
    shares = (DescribeShareGroupOffsetsRequestGroup(group_id="g", topics=None),) * count
    yield ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, 0, DescribeShareGroupOffsetsRequest(groups=shares)
    producers = (TopicRequest(name="t", partition_indexes=(0,)),) * count
    yield ApiKey.DESCRIBE_PRODUCERS, 0, DescribeProducersRequest(topics=producers)
    topic = OffsetFetchRequestTopic(name="t", partition_indexes=indexes)
    yield ApiKey.OFFSET_FETCH, 1, OffsetFetchRequest(group_id="g", topics=(topic,))
    whole = OffsetFetchRequestGroup(group_id="g", topics=None)
    yield ApiKey.OFFSET_FETCH, 8, OffsetFetchRequest(groups=(whole,) * count)
    by_id = OffsetFetchRequestTopics(topic_id=uuid.UUID(int=7), partition_indexes=indexes)
    yield ApiKey.OFFSET_FETCH, 10, OffsetFetchRequest(groups=(OffsetFetchRequestGroup(group_id="g", topics=(by_id,)),))
    named = tuple(MetadataRequestTopic(topic_id=uuid.UUID(int=7), name=f"t{i}") for i in range(count))
    yield ApiKey.METADATA, 12, MetadataRequest(topics=named)


@pytest.mark.parametrize("count", [REPEATS_MAX, REPEATS_MAX + 1, 2000])
def test_a_resource_is_described_only_a_few_times(wire: Wire, count: int) -> None:
    for api, version, request in repeating(count):
        assert is_rejected(wire.request(api, version, request)) == (count > REPEATS_MAX), (api, version)


def test_a_long_group_id_is_not_copied_for_thousands_of_offsets(wire: Wire) -> None:
    def commit(count: int) -> Any:
        partitions = (OffsetCommitRequestPartition(partition_index=0, committed_offset=1),) * count
        topic = OffsetCommitRequestTopic(name="t", partitions=partitions)
        return wire.request(ApiKey.OFFSET_COMMIT, 2, OffsetCommitRequest(group_id="g" * 30_000, topics=(topic,)))

    assert not is_rejected(commit(10))
    assert is_rejected(commit(KEY_BYTES_MAX // 30_000 + 1))
