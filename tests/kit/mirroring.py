"""The requests of `ottla migrate`, one at a time, for tests of the broker's side."""

from __future__ import annotations

import uuid
from typing import Any, Final

from ottla._native import build_batch, decode_batches
from ottla._protocol.messages.alter_mirror_state import (
    AlterMirrorStateRequest,
    MirrorNote,
    MirrorPartitionUpdate,
    MirrorTopicUpdate,
)
from ottla._protocol.messages.append_mirror_batches import (
    AppendMirrorBatchesRequest,
    MirrorAppend,
    MirrorAppendResult,
    MirrorAppendTopic,
)
from ottla._protocol.messages.create_mirror_topics import (
    CreatableMirrorTopic,
    CreateMirrorTopicsRequest,
    MirrorTopicResult,
)
from ottla._protocol.messages.create_topics import CreatableTopicConfig
from ottla._protocol.messages.describe_mirrors import DescribeMirrorsRequest, DescribeMirrorsResponse
from ottla._protocol.messages.promote_mirror_topics import PromotableTopic, PromoteMirrorTopicsRequest
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from tests.kit.wire import Wire

SOURCE_CLUSTER_ID: Final = "source"
SOURCE_EPOCH: Final = 7
OLD_MS: Final = 1_000_000


def batch_at(offset: int, count: int = 1, **options: Any) -> bytes:
    """Return a batch with old timestamps, whose values are their offsets."""
    records = [(None, b"%d" % each, OLD_MS, ()) for each in range(offset, offset + count)]
    return build_batch(records, base_offset=offset, leader_epoch=SOURCE_EPOCH, **options)


class Copy:
    """A read-only topic. Assign `wire` to reach another broker."""

    def __init__(self, wire: Wire, name: str | None = None) -> None:
        self.wire, self.topic_id = wire, uuid.uuid4()
        self.name = name or f"copy-{self.topic_id.hex[:8]}"

    def try_create(
        self, *, partitions: int = 1, replicas: int = 1, cluster_id: str = SOURCE_CLUSTER_ID, **configs: str
    ) -> MirrorTopicResult:
        """An underscore in a config's name stands for a dot."""
        topic = CreatableMirrorTopic(
            name=self.name,
            source_topic_id=self.topic_id,
            source_leader_epoch=SOURCE_EPOCH,
            num_partitions=partitions,
            replication_factor=replicas,
            configs=tuple(CreatableTopicConfig(name=k.replace("_", "."), value=v) for k, v in configs.items()),
        )
        request = CreateMirrorTopicsRequest(source_cluster_id=cluster_id, topics=(topic,))
        return self._result(ApiKey.CREATE_MIRROR_TOPICS, request)

    def create(self, **options: Any) -> Copy:
        result = self.try_create(**options)
        assert result.error_code is ErrorCode.NONE, result
        return self

    def try_append(
        self, expected: int, end: int, *batches: bytes, start: int = -1, partition: int = 0
    ) -> MirrorAppendResult:
        append = MirrorAppend(
            partition_index=partition,
            expected_end_offset=expected,
            end_offset=end,
            log_start_offset=start,
            records=b"".join(batches),
        )
        topic = MirrorAppendTopic(name=self.name, topic_id=self.topic_id, partitions=(append,))
        response = self.wire.request(ApiKey.APPEND_MIRROR_BATCHES, 0, AppendMirrorBatchesRequest(topics=(topic,)))
        if response.error_code is not ErrorCode.NONE:
            return MirrorAppendResult(error_code=response.error_code)
        return response.topics[0].partitions[0]  # type: ignore[no-any-return]

    def append(self, expected: int, end: int, *batches: bytes, **options: int) -> MirrorAppendResult:
        result = self.try_append(expected, end, *batches, **options)
        assert (result.error_code, result.high_watermark) == (ErrorCode.NONE, end), result
        return result

    def report(self, *, notes: dict[str, str | None] | None = None, **update: Any) -> MirrorTopicResult:
        """Send a `MirrorPartitionUpdate`."""
        topic = MirrorTopicUpdate(name=self.name, topic_id=self.topic_id, partitions=(MirrorPartitionUpdate(**update),))
        listed = tuple(MirrorNote(key=key, value=value) for key, value in (notes or {}).items())
        request = AlterMirrorStateRequest(source_cluster_id=SOURCE_CLUSTER_ID, topics=(topic,), notes=listed)
        return self._result(ApiKey.ALTER_MIRROR_STATE, request)

    def promote(self, *others: Copy) -> MirrorTopicResult:
        topics = tuple(PromotableTopic(name=each.name, topic_id=each.topic_id) for each in (self, *others))
        return self._result(ApiKey.PROMOTE_MIRROR_TOPICS, PromoteMirrorTopicsRequest(topics=topics))

    def describe(self) -> DescribeMirrorsResponse:
        request = DescribeMirrorsRequest(names=(self.name,), notes_of_cluster_id=SOURCE_CLUSTER_ID, is_consistent=True)
        return self.wire.request(ApiKey.DESCRIBE_MIRRORS, 0, request)  # type: ignore[no-any-return]

    def offsets(self, offset: int = 0) -> list[int]:
        """Return the offsets of the records that a consumer reads from here on. They must equal their values."""
        found = []
        while True:
            data = self.wire.fetch(self.name, offset)
            assert data.error_code is ErrorCode.NONE, data
            if offset >= data.high_watermark:
                return found
            for batch in decode_batches(data.records or b""):
                assert all(record[3] == b"%d" % record[0] for record in batch.records)
                found += [record[0] for record in batch.records if record[0] >= offset]
                offset = batch.last_offset + 1

    def _result(self, api: ApiKey, request: Any) -> MirrorTopicResult:
        response = self.wire.request(api, 0, request)
        if response.error_code is not ErrorCode.NONE:
            return MirrorTopicResult(error_code=response.error_code, error_message=response.error_message)
        return next(topic for topic in response.topics if topic.name == self.name)
