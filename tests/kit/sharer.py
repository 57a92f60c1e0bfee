"""A share group member that sends single requests on a dedicated connection."""

from __future__ import annotations

import base64
import time
import uuid
from typing import Any

from ottla._protocol.messages import describe_share_group_offsets as share_offsets
from ottla._protocol.messages import share_acknowledge
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.messages.share_fetch import FetchPartition, FetchTopic, PartitionData, ShareFetchRequest
from ottla._protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess, EmbeddedBroker
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
GROUP_CONFIGS = 32

Acquired = list[tuple[int, int, int]]
"""First offset, last offset, delivery count."""


def configure(wire: Wire, group: str, **configs: str) -> None:
    """Set configs of a group; an underscore in a name is a dot."""
    rows = tuple(AlterableConfig(name=name.replace("_", "."), value=value) for name, value in configs.items())
    resource = AlterConfigsResource(resource_type=GROUP_CONFIGS, resource_name=group, configs=rows)
    response = wire.request(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, IncrementalAlterConfigsRequest(resources=(resource,)))
    assert response.responses[0].error_code is ErrorCode.NONE, response


def deliveries(wire: Wire, group: str, topic: str) -> Any:
    """Return what the leader of partition 0 reports about a group's unfinished records."""
    topics = (share_offsets.DescribeShareGroupOffsetsRequestTopic(topic_name=topic, partitions=(0,)),)
    groups = (share_offsets.DescribeShareGroupOffsetsRequestGroup(group_id=group, topics=topics),)
    request = share_offsets.DescribeShareGroupOffsetsRequest(groups=groups, include_deliveries=True)
    (found,) = wait_until(
        lambda: (
            wire.request(ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, 1, request).groups[0].topics[0].partitions[0].deliveries
        )
    )
    return found


class Sharer(Wire):
    """Fetches one partition of a topic. Joins the group on entering the `with` block."""

    def __init__(self, broker: BrokerProcess | EmbeddedBroker, group: str, topic: str, *, partition: int = 0) -> None:
        super().__init__(broker.port)
        self.group, self.topic, self.partition = group, topic, partition
        self.member_id = base64.urlsafe_b64encode(uuid.uuid4().bytes).rstrip(b"=").decode()
        request = MetadataRequest(topics=(MetadataRequestTopic(name=topic),))
        (found,) = self.request(ApiKey.METADATA, 12, request).topics
        self.topic_id: uuid.UUID = found.topic_id
        self.member_epoch = 0
        self.epoch = 0

    def __enter__(self) -> Sharer:
        """Become a member, and wait for an assignment."""
        try:
            self._join()
        except BaseException:
            self.close()
            raise
        return self

    def _join(self) -> None:
        find = FindCoordinatorRequest(coordinator_keys=(self.group,))
        assert self.request(ApiKey.FIND_COORDINATOR, 6, find).coordinators[0].error_code is ErrorCode.NONE
        deadline_s = time.monotonic() + 10
        while time.monotonic() < deadline_s:
            request = ShareGroupHeartbeatRequest(
                group_id=self.group,
                member_id=self.member_id,
                member_epoch=self.member_epoch,
                subscribed_topic_names=(self.topic,),
            )
            response = self.request(ApiKey.SHARE_GROUP_HEARTBEAT, 1, request)
            assert response.error_code is ErrorCode.NONE, response
            self.member_epoch = response.member_epoch
            if response.assignment is not None and response.assignment.topic_partitions:
                return
        raise AssertionError("nothing is assigned")

    def leave(self) -> None:
        request = ShareGroupHeartbeatRequest(group_id=self.group, member_id=self.member_id, member_epoch=-1)
        assert self.request(ApiKey.SHARE_GROUP_HEARTBEAT, 1, request).error_code is ErrorCode.NONE

    def begin_fetch(
        self, *, max_wait_ms: int = 10_000, max_records: int = 500, epoch: int | None = None, is_strict: bool = False
    ) -> None:
        """Send a fetch. `end_fetch` receives its response."""
        partition = FetchPartition(partition_index=self.partition)
        topics = (FetchTopic(topic_id=self.topic_id, partitions=(partition,)),) if self.epoch == 0 else ()
        request = ShareFetchRequest(
            group_id=self.group,
            member_id=self.member_id,
            share_session_epoch=self.epoch if epoch is None else epoch,
            max_wait_ms=max_wait_ms,
            min_bytes=1,
            max_records=max_records,
            batch_size=max_records,
            share_acquire_mode=int(is_strict),
            topics=topics,
        )
        self.send(ApiKey.SHARE_FETCH, 2, request)

    def end_fetch(self) -> PartitionData:
        response = self.receive(ApiKey.SHARE_FETCH, 2)
        assert response.error_code is ErrorCode.NONE, response
        self.epoch += 1
        rows = [partition for topic in response.responses for partition in topic.partitions]
        return rows[0] if rows else PartitionData()

    def fetch(self, **fields: Any) -> Acquired:
        self.begin_fetch(**fields)
        found = self.end_fetch()
        assert found.error_code is ErrorCode.NONE, found
        return [(one.first_offset, one.last_offset, one.delivery_count) for one in found.acquired_records]

    def acknowledge(self, first_offset: int, last_offset: int, kind: int) -> ErrorCode:
        batch = share_acknowledge.AcknowledgementBatch(
            first_offset=first_offset, last_offset=last_offset, acknowledge_types=(kind,)
        )
        row = share_acknowledge.AcknowledgePartition(partition_index=self.partition, acknowledgement_batches=(batch,))
        request = share_acknowledge.ShareAcknowledgeRequest(
            group_id=self.group,
            member_id=self.member_id,
            share_session_epoch=self.epoch,
            topics=(share_acknowledge.AcknowledgeTopic(topic_id=self.topic_id, partitions=(row,)),),
        )
        response = self.request(ApiKey.SHARE_ACKNOWLEDGE, 2, request)
        if response.error_code is not ErrorCode.NONE:
            return response.error_code  # type: ignore[no-any-return]
        self.epoch += 1
        return response.responses[0].partitions[0].error_code  # type: ignore[no-any-return]
