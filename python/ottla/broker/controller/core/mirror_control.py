"""Read-only copies of another cluster's topics: their creation, the state of the copy, and promotion.

See docs/decisions/mirroring.md.
"""

from __future__ import annotations

import re
import uuid
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final, Protocol, TypeVar

import msgspec
from msgspec.structs import replace

from ottla._common.topics import is_internal
from ottla._protocol.messages.alter_mirror_state import (
    AlterMirrorStateRequest,
    AlterMirrorStateResponse,
    MirrorPartitionUpdate,
    MirrorTopicUpdate,
)
from ottla._protocol.messages.create_mirror_topics import (
    CreatableMirrorTopic,
    CreateMirrorTopicsRequest,
    CreateMirrorTopicsResponse,
    MirrorTopicResult,
)
from ottla._protocol.messages.create_partitions import CreatePartitionsTopic
from ottla._protocol.messages.create_topics import CreatableTopic
from ottla._protocol.messages.promote_mirror_topics import (
    PromotableTopic,
    PromoteMirrorTopicsRequest,
    PromoteMirrorTopicsResponse,
)
from ottla.broker.config import BrokerConfig, ResourceType
from ottla.broker.config.bucket import TIERING_STATE, URL
from ottla.broker.config.mirror import BASE_EPOCH, PROMOTED_EPOCH, SOURCE_CLUSTER, base_epoch, is_read_only
from ottla.broker.controller.core.replication_control import ReplicationControl
from ottla.broker.controller.core.result import RECORDS_MAX, ControllerResult, RandomSource, Rejected
from ottla.broker.metadata.core import mirrors
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.features import MIRROR_FEATURE
from ottla.broker.metadata.core.image import ConfigResource, TopicImage
from ottla.broker.metadata.core.records import MetadataRecord, ProducerIdsRecord
from ottla.errors import ErrorCode, KafkaError

EPOCH_MARGIN: Final = 1 << 20
"""How far local leader epochs begin above the source's. The source may hold this many elections during the copy."""
BASE_EPOCH_MAX: Final = (1 << 31) - 16 * EPOCH_MARGIN
PRODUCER_IDS_FROM: Final = 1 << 61
PRODUCER_ID_STEP_BITS: Final = 52
EPOCHS_MAX: Final = 32
"""Source epochs kept per partition. Older ones matter only if the copy loses all records of the newer ones."""
UNCHANGED_REPORT_MS: Final = 20_000
"""How often a report that changes nothing but the time is recorded."""
ERROR_CHARS_MAX: Final = 500
NOTE_KEY_CHARS_MAX: Final = 4000
NOTE_CHARS_MAX: Final = 8000
_CLUSTER_ID: Final = re.compile(r"[^/]{1,255}")
_RESERVED_IDS: Final = 100


class _Named(Protocol):
    @property
    def name(self) -> str: ...


NamedT = TypeVar("NamedT", bound=_Named)


class MirrorControl:
    """Handler of CreateMirrorTopics, AlterMirrorState and PromoteMirrorTopics."""

    def __init__(
        self, metadata: MetadataDelta, replication: ReplicationControl, config: BrokerConfig, random: RandomSource
    ) -> None:
        self._metadata = metadata
        self._replication = replication
        self._config = config
        self._random = random

    def create(self, request: CreateMirrorTopicsRequest) -> ControllerResult[CreateMirrorTopicsResponse]:
        cluster_id, ids = request.source_cluster_id, Counter(topic.source_topic_id for topic in request.topics)
        partitions_left = RECORDS_MAX

        def create_one(topic: CreatableMirrorTopic) -> Sequence[MetadataRecord]:
            nonlocal partitions_left
            _check_cluster_id(cluster_id)
            if topic.source_topic_id is None or topic.source_topic_id.int < _RESERVED_IDS:
                raise Rejected(ErrorCode.INVALID_REQUEST, f"{topic.name} has no topic id. It needs Kafka 2.8 or later.")
            if ids[topic.source_topic_id] > 1:
                raise Rejected(ErrorCode.INVALID_REQUEST, "The topic id is given more than once.")
            known = self._metadata.topic(topic.name)
            added = max(topic.num_partitions, 1) - (0 if known is None else len(known.partitions))
            if added > partitions_left:
                raise Rejected(ErrorCode.POLICY_VIOLATION, f"One request may create at most {RECORDS_MAX} partitions.")
            partitions_left -= max(added, 0)
            if known is None:
                return self._new_copy(cluster_id, topic, topic.source_topic_id)
            self._check_is_copy_of(known, cluster_id, topic.source_topic_id)
            wanted = CreatePartitionsTopic(name=topic.name, count=topic.num_partitions, assignments=None)
            return self._replication.grow(wanted, records_left=added) if added > 0 else ()

        results, records = _each(request.topics, create_one)
        response = CreateMirrorTopicsResponse(topics=results)
        if request.validate_only or not records:
            return ControllerResult(response=response)
        return ControllerResult(response=response, records=[*self._move_producer_ids(cluster_id), *records])

    def _new_copy(self, cluster_id: str, topic: CreatableMirrorTopic, topic_id: uuid.UUID) -> list[MetadataRecord]:
        if is_internal(topic.name):
            raise Rejected(ErrorCode.INVALID_TOPIC_EXCEPTION, f"{topic.name} is internal, and cannot be copied.")
        if (other := self._metadata.topics.get(topic_id)) is not None:
            raise Rejected(ErrorCode.TOPIC_ALREADY_EXISTS, f"The topic {other.name} has the id of {topic.name}.")
        for broker in self._metadata.brokers.values():
            if all(feature.name != MIRROR_FEATURE for feature in broker.features):
                text = f"Broker {broker.broker_id} runs a release without read-only topics: upgrade or unregister it."
                raise Rejected(ErrorCode.UNSUPPORTED_VERSION, text)
        epoch = max(max(topic.source_leader_epoch, 0) + EPOCH_MARGIN, mirrors.base_epoch_min(self._metadata.configs))
        if epoch > BASE_EPOCH_MAX:
            raise Rejected(ErrorCode.INVALID_REQUEST, f"The leader epoch {topic.source_leader_epoch} is too high.")
        state = {SOURCE_CLUSTER: cluster_id, BASE_EPOCH: str(epoch)}
        if self._config.text(URL):  # what the bucket has of an earlier topic with this id is void
            state |= dict.fromkeys(TIERING_STATE, str(epoch))
        creatable = CreatableTopic(
            name=topic.name,
            num_partitions=topic.num_partitions,
            replication_factor=topic.replication_factor,
            configs=topic.configs,
        )
        return self._replication.create_topic(creatable, topic_id=topic_id, state=state).records

    def _check_is_copy_of(self, topic: TopicImage, cluster_id: str, topic_id: uuid.UUID) -> None:
        overrides = self._metadata.config(ResourceType.TOPIC, topic.name)
        if SOURCE_CLUSTER not in overrides:
            why = "is not a copy"
        elif overrides[SOURCE_CLUSTER] != cluster_id:
            why = f"is a copy from the cluster {overrides[SOURCE_CLUSTER]}, not from {cluster_id}"
        elif topic.topic_id != topic_id:
            why = "is a copy of an earlier topic of that name"
        elif not is_read_only(overrides):
            why = "has been promoted"
        else:
            return
        text = f"The topic {topic.name} exists in the target and {why}. To copy it, delete it there first."
        raise Rejected(ErrorCode.TOPIC_ALREADY_EXISTS, text)

    def _move_producer_ids(self, cluster_id: str) -> list[MetadataRecord]:
        """Move the allocator to a random high range, once per source.

        Running producers bring their ids from the source. If a local producer had the same id, one's batches would be
        acknowledged and dropped as duplicates of the other's.
        """
        key = f"source.{cluster_id}"
        if key in self._metadata.configs.get(mirrors.MIRRORS, ()):
            return []
        start = max(self._metadata.next_producer_id, PRODUCER_IDS_FROM)
        start += self._random.getrandbits(PRODUCER_ID_STEP_BITS)
        return [
            ProducerIdsRecord(broker_id=-1, broker_epoch=-1, next_producer_id=start),
            mirrors.record_for(mirrors.MIRRORS, str(start), name=mirrors.PRODUCER_ID_MIN),
            mirrors.record_for(mirrors.MIRRORS, str(start), name=key),
        ]

    def alter(self, request: AlterMirrorStateRequest) -> ControllerResult[AlterMirrorStateResponse]:
        def update(wanted: MirrorTopicUpdate) -> Sequence[MetadataRecord]:
            topic = self._copy(wanted.name, wanted.topic_id)
            overrides = self._metadata.config(ResourceType.TOPIC, topic.name)
            if not is_read_only(overrides):
                raise Rejected(ErrorCode.POLICY_VIOLATION, f"{topic.name} has been promoted, so its copy has ended.")
            indexes = {each.partition_index for each in wanted.partitions}
            if len(indexes) < len(wanted.partitions):
                raise Rejected(ErrorCode.INVALID_REQUEST, "A partition is named more than once.")
            if missing := indexes - topic.partitions.keys():
                raise Rejected(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"{topic.name} has no partition {min(missing)}.")
            return [
                *(r for each in wanted.partitions for r in self._epochs(topic, base_epoch(overrides), each)),
                *(r for each in wanted.partitions for r in self._progress(topic, each, request.now_ms)),
            ]

        try:
            notes = self._notes(request)
        except KafkaError as rejected:
            response = AlterMirrorStateResponse(error_code=rejected.code, error_message=rejected.message)
            return ControllerResult(response=response)
        results, records = _each(request.topics, update)
        return ControllerResult(response=AlterMirrorStateResponse(topics=results), records=[*records, *notes])

    def _epochs(self, topic: TopicImage, base: int, update: MirrorPartitionUpdate) -> list[MetadataRecord]:
        if not update.source_epochs:
            return []
        index = update.partition_index
        before = mirrors.source_epochs_of(self._metadata.configs, topic.topic_id, index)
        starts = dict(before)
        for each in update.source_epochs:
            if each.epoch >= base:
                raise Rejected(
                    ErrorCode.POLICY_VIOLATION,
                    f"The source's leader epoch {each.epoch} of {topic.name}-{index} has reached the copy's, {base}. "
                    "Delete the topic in the target, and copy it again.",
                )
            starts[each.epoch] = min(starts.get(each.epoch, each.start_offset), each.start_offset)
        after = sorted(starts.items())[-EPOCHS_MAX:]
        resource = mirrors.partition_resource(mirrors.EPOCHS, topic.topic_id, index)
        return [] if after == before else [mirrors.record_for(resource, msgspec.json.encode(after).decode())]

    def _progress(self, topic: TopicImage, update: MirrorPartitionUpdate, now_ms: int) -> list[MetadataRecord]:
        after = before = mirrors.progress_of(self._metadata.configs, topic.topic_id, update.partition_index)
        if update.source_end_offset >= 0:
            after = mirrors.Progress(update.source_end_offset, update.copied_offset, now_ms, before.error)
        if update.error is not None:
            after = after._replace(error=update.error[:ERROR_CHARS_MAX])
        is_recent = abs(after.reported_ms - before.reported_ms) < UNCHANGED_REPORT_MS
        if is_recent and after._replace(reported_ms=before.reported_ms) == before:
            return []
        resource = mirrors.partition_resource(mirrors.PROGRESS, topic.topic_id, update.partition_index)
        return [mirrors.record_for(resource, msgspec.json.encode(after).decode())]

    def _notes(self, request: AlterMirrorStateRequest) -> list[MetadataRecord]:
        if len(request.notes) > RECORDS_MAX:
            raise Rejected(ErrorCode.POLICY_VIOLATION, f"One request may change at most {RECORDS_MAX} notes.")
        records: list[MetadataRecord] = []
        for key, value in {note.key: note.value for note in request.notes}.items():
            _check_cluster_id(request.source_cluster_id)
            if len(key) > NOTE_KEY_CHARS_MAX or len(value or "") > NOTE_CHARS_MAX:
                limits = f"{NOTE_KEY_CHARS_MAX} characters in its key and {NOTE_CHARS_MAX} in its value"
                raise Rejected(ErrorCode.INVALID_REQUEST, f"The note {key[:100]!r} may have at most {limits}.")
            resource = ConfigResource(mirrors.NOTES, f"{request.source_cluster_id}/{key}")
            if self._metadata.config(*resource).get(mirrors.VALUE) != value:
                records.append(mirrors.record_for(resource, value))
        return records

    def promote(self, request: PromoteMirrorTopicsRequest) -> ControllerResult[PromoteMirrorTopicsResponse]:
        results, records = _each(request.topics, self._promote)
        if any(result.error_code is not ErrorCode.NONE for result in results):
            code, text = ErrorCode.OPERATION_NOT_ATTEMPTED, "Another topic cannot be promoted."
            results = tuple(r if r.error_code else replace(r, error_code=code, error_message=text) for r in results)
            records = []
        return ControllerResult(response=PromoteMirrorTopicsResponse(topics=results), records=records)

    def _promote(self, wanted: PromotableTopic) -> Sequence[MetadataRecord]:
        """Give all partitions one new leader epoch, which fences the copy and begins at the promotion offset."""
        topic = self._copy(wanted.name, wanted.topic_id)
        resource = ConfigResource(ResourceType.TOPIC, topic.name)
        if not is_read_only(self._metadata.config(*resource)):
            return ()
        epoch = max(partition.leader_epoch for partition in topic.partitions.values()) + 1
        return [
            mirrors.record_for(resource, str(epoch), name=PROMOTED_EPOCH),
            *(
                replace(each, leader_epoch=epoch, partition_epoch=each.partition_epoch + 1).record(topic.topic_id, i)
                for i, each in topic.partitions.items()
            ),
        ]

    def _copy(self, name: str, topic_id: uuid.UUID | None) -> TopicImage:
        """Return a topic that is or was a copy, or raise `Rejected`."""
        topic = self._metadata.topic(name)
        if topic is None:
            raise Rejected(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic named {name}.")
        if topic.topic_id != topic_id:
            raise Rejected(ErrorCode.INCONSISTENT_TOPIC_ID, f"The topic {name} has another id in the target.")
        if BASE_EPOCH not in self._metadata.config(ResourceType.TOPIC, name):
            raise Rejected(ErrorCode.POLICY_VIOLATION, f"{name} is not a copy of another cluster's topic.")
        return topic


def _check_cluster_id(cluster_id: str) -> None:
    if not _CLUSTER_ID.fullmatch(cluster_id):
        raise Rejected(ErrorCode.INVALID_REQUEST, f"{cluster_id[:300]!r} is not a valid cluster id.")


def _each(
    topics: Sequence[NamedT], decide: Callable[[NamedT], Sequence[MetadataRecord]]
) -> tuple[tuple[MirrorTopicResult, ...], list[MetadataRecord]]:
    """Return each topic's result, and the records of those that `decide` has not rejected."""
    counts, results, records = Counter(topic.name for topic in topics), [], list[MetadataRecord]()
    for topic in topics:
        try:
            if counts[topic.name] > 1:
                raise Rejected(ErrorCode.INVALID_REQUEST, "The topic is named more than once.")
            records += decide(topic)
        except KafkaError as rejected:
            results.append(MirrorTopicResult(name=topic.name, error_code=rejected.code, error_message=rejected.message))
        else:
            results.append(MirrorTopicResult(name=topic.name))
    return tuple(results), records
