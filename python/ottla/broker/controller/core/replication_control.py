"""Creation and deletion of topics, and creation of partitions.

The checks and their error codes follow recorded responses of Apache Kafka 4.3.1 (tests/golden/admin).
"""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from ottla._common.position import RESTORE_EPOCH_STEP
from ottla._common.queues import delay_topic
from ottla._common.topics import METADATA_TOPIC, check_topic_name, collision_key, is_internal
from ottla._protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
    CreatePartitionsTopicResult,
)
from ottla._protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from ottla._protocol.messages.delete_topics import (
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from ottla.broker.config import BrokerConfig, ResourceType
from ottla.broker.config.bucket import DISKLESS, is_diskless
from ottla.broker.config.mirror import base_epoch, first_epoch, is_read_only
from ottla.broker.config.queues import has_delay_topic
from ottla.broker.controller.core.cluster_control import ClusterControl
from ottla.broker.controller.core.configuration_control import ConfigurationControl
from ottla.broker.controller.core.placement import check_replicas, place_replicas
from ottla.broker.controller.core.result import RECORDS_MAX, ControllerResult, RandomSource, Rejected, random_topic_id
from ottla.broker.metadata.core import loss_points, mirrors
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.image import TopicImage
from ottla.broker.metadata.core.records import (
    ConfigRecord,
    MetadataRecord,
    PartitionRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from ottla.errors import ErrorCode, KafkaError

RECREATION_EPOCH_STEP: Final = RESTORE_EPOCH_STEP
"""To clients with state from a deleted copy, the next one is like a restore: the same topic id has another history.

It also exceeds the changes of tiering that a deleted copy may have had, which count from its base epoch.
"""


class _NewTopic(Struct, frozen=True, kw_only=True):
    result: CreatableTopicResult
    records: list[MetadataRecord]


class ReplicationControl:
    """Handler of CreateTopics, DeleteTopics and CreatePartitions."""

    def __init__(
        self,
        metadata: MetadataDelta,
        cluster: ClusterControl,
        configuration: ConfigurationControl,
        config: BrokerConfig,
        random: RandomSource,
    ) -> None:
        self._metadata = metadata
        self._cluster = cluster
        self._configuration = configuration
        self._config = config
        self._random = random
        self._collisions = Counter(collision_key(name) for name in metadata.topic_ids)

    def before_replay(self, record: MetadataRecord) -> None:
        """Update the index of colliding topic names for a record that is about to be replayed."""
        if isinstance(record, TopicRecord):
            self._collisions[collision_key(record.name)] += 1
        elif isinstance(record, RemoveTopicRecord):
            key = collision_key(self._metadata.topics[record.topic_id].name)
            self._collisions[key] -= 1
            if not self._collisions[key]:
                del self._collisions[key]

    def create_topics(self, request: CreateTopicsRequest) -> ControllerResult[CreateTopicsResponse]:
        counts = Counter(topic.name for topic in request.topics)
        results: list[CreatableTopicResult] = []
        records: list[MetadataRecord] = []
        partitions = 0
        for name, count in counts.items():
            if count > 1:
                results.append(_topic_failed(name, ErrorCode.INVALID_REQUEST, "The topic is named more than once."))
        for topic in request.topics:
            if counts[topic.name] > 1:
                continue
            try:
                partitions += len(topic.assignments) or max(topic.num_partitions, 1)
                if partitions > RECORDS_MAX:
                    raise Rejected(
                        ErrorCode.POLICY_VIOLATION,
                        f"One request may create at most {RECORDS_MAX} partitions.",
                    )
                new = self.create_topic(topic)
            except KafkaError as rejected:
                results.append(_topic_failed(topic.name, rejected.code, rejected.message))
            else:
                results.append(new.result)
                records += new.records
        response = CreateTopicsResponse(topics=tuple(results))
        return ControllerResult(response=response, records=() if request.validate_only else records)

    def create_topic(
        self, topic: CreatableTopic, *, topic_id: uuid.UUID | None = None, state: Mapping[str, str] | None = None
    ) -> _NewTopic:
        """Decide on one topic, or raise `KafkaError`. A copy has the source's `topic_id`, and hidden settings."""
        check_topic_name(topic.name)
        if topic.name == METADATA_TOPIC:
            raise Rejected(
                ErrorCode.INVALID_REQUEST, f"{topic.name} is reserved for the cluster metadata and cannot be created."
            )
        if topic.name in self._metadata.topic_ids:
            raise Rejected(ErrorCode.TOPIC_ALREADY_EXISTS, f"The topic {topic.name} already exists.")
        if self._collisions[collision_key(topic.name)]:
            raise Rejected(
                ErrorCode.INVALID_TOPIC_EXCEPTION,
                f"{topic.name} differs from an existing topic only in '.' and '_', which metrics do not tell apart.",
            )
        configs = self._configuration.new_topic_configs((config.name, config.value) for config in topic.configs)
        if is_diskless(configs):
            if state is not None:
                text = f"{topic.name} would be diskless, which a copy cannot be: give it {DISKLESS}=false."
                raise Rejected(ErrorCode.INVALID_CONFIG, text)
            if any(len(entry.broker_ids) > 1 for entry in topic.assignments):
                raise Rejected(ErrorCode.INVALID_REPLICA_ASSIGNMENT, "A diskless partition has exactly one replica.")
            is_chosen = is_internal(topic.name) or any(config.name == DISKLESS for config in topic.configs)
            if topic.replication_factor > 1 and not is_chosen:
                # The client expects an ordinary topic, so it gets Kafka's error if there are too few brokers.
                self._assignment(replace(topic, num_partitions=1))
            if topic.replication_factor > 1 or (topic.replication_factor == -1 and not topic.assignments):
                topic = replace(topic, replication_factor=1)  # the bucket gives the requested durability
        assignment = self._assignment(topic)
        configs |= self._configuration.new_queue_configs(topic.name, configs, len(assignment), len(assignment[0]))
        topic_id, stored = topic_id or random_topic_id(self._random), {**configs, **(state or {})}
        records: list[MetadataRecord] = [TopicRecord(name=topic.name, topic_id=topic_id)]
        records += [
            ConfigRecord(resource_type=2, resource_name=topic.name, name=name, value=value)
            for name, value in stored.items()
        ]
        records += [
            self._new_partition(topic_id, index, replicas, first_epoch(stored), manual=bool(topic.assignments))
            for index, replicas in enumerate(assignment)
        ]
        result = CreatableTopicResult(
            name=topic.name,
            topic_id=topic_id,
            num_partitions=len(assignment),
            replication_factor=len(assignment[0]),
            configs=self._configuration.described_topic_configs(configs),
        )
        return _NewTopic(result=result, records=records)

    def _assignment(self, topic: CreatableTopic) -> list[tuple[int, ...]]:
        if topic.assignments:
            return self._manual_assignment(topic)
        if topic.replication_factor < -1 or topic.replication_factor == 0:
            raise Rejected(
                ErrorCode.INVALID_REPLICATION_FACTOR, "The replication factor must be positive, or -1 for the default."
            )
        if topic.num_partitions < -1 or topic.num_partitions == 0:
            raise Rejected(
                ErrorCode.INVALID_PARTITIONS, "The number of partitions must be positive, or -1 for the default."
            )
        partitions, factor = topic.num_partitions, topic.replication_factor
        return place_replicas(
            self._cluster.usable_brokers(),
            partitions=self._config.integer("num.partitions") if partitions == -1 else partitions,
            replication_factor=self._config.integer("default.replication.factor") if factor == -1 else factor,
            random=self._random,
        )

    def _manual_assignment(self, topic: CreatableTopic) -> list[tuple[int, ...]]:
        if topic.replication_factor != -1:
            raise Rejected(ErrorCode.INVALID_REQUEST, "With an assignment the replication factor must be -1.")
        if topic.num_partitions != -1:
            raise Rejected(ErrorCode.INVALID_REQUEST, "With an assignment the number of partitions must be -1.")
        by_index: dict[int, tuple[int, ...]] = {}
        for entry in topic.assignments:
            if entry.partition_index in by_index:
                raise Rejected(
                    ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"Partition {entry.partition_index} is assigned twice."
                )
            by_index[entry.partition_index] = entry.broker_ids
            self._check_replicas(entry.broker_ids, factor=len(topic.assignments[0].broker_ids))
        if sorted(by_index) != list(range(len(by_index))):
            raise Rejected(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT, "The assigned partitions must be numbered from 0 without a gap."
            )
        return [by_index[index] for index in range(len(by_index))]

    def _check_replicas(self, replicas: Sequence[int], *, factor: int) -> None:
        check_replicas(replicas, brokers=self._metadata.brokers)
        if len(replicas) != factor:
            raise Rejected(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                f"One partition is assigned {len(replicas)} replicas, others {factor}; all must have the same.",
            )

    def _new_partition(
        self, topic_id: uuid.UUID, index: int, replicas: tuple[int, ...], leader_epoch: int, *, manual: bool
    ) -> PartitionRecord:
        isr = tuple(replica for replica in replicas if self._cluster.is_live(replica))
        if not isr:
            code = ErrorCode.INVALID_REPLICA_ASSIGNMENT if manual else ErrorCode.INVALID_REPLICATION_FACTOR
            raise Rejected(code, f"No replica of partition {index} is on a live broker.")
        return PartitionRecord(
            partition_id=index,
            topic_id=topic_id,
            replicas=replicas,
            isr=isr,
            leader=isr[0],
            leader_epoch=leader_epoch,
            partition_epoch=0,
            directories=tuple(self._cluster.directory_for_new_replica(replica) for replica in replicas),
        )

    def delete_topics(self, request: DeleteTopicsRequest) -> ControllerResult[DeleteTopicsResponse]:
        if not self._config.boolean("delete.topic.enable"):
            return ControllerResult(response=deletion_disabled(request))
        wanted = _topics_to_delete(request)
        names = Counter(state.name for state in wanted if state.name is not None)
        ids = Counter(state.topic_id for state in wanted if state.name is None)
        by_name_too = {topic.topic_id for name in names if (topic := self._metadata.topic(name)) is not None}
        results = []
        to_delete: dict[uuid.UUID, TopicImage] = {}
        reported: set[str | uuid.UUID | None] = set()
        for state in wanted:
            count = ids[state.topic_id] if state.name is None else names[state.name]
            key = state.topic_id if state.name is None else state.name
            if key in reported:
                continue
            reported.add(key)
            try:
                topic = self._topic_to_delete(state, count=count)
            except KafkaError as rejected:
                results.append(_deletion_failed(state, rejected.code, rejected.message))
                continue
            if topic.topic_id in (by_name_too if state.name is None else ids):
                # The request lists this topic both by name and by id. Report one error, and do not delete the topic.
                if state.name is None:
                    twice = DeleteTopicState(name=topic.name, topic_id=topic.topic_id)
                    rejection_text = "The topic is given by name and by id."
                    results.append(_deletion_failed(twice, ErrorCode.INVALID_REQUEST, rejection_text))
                continue
            to_delete[topic.topic_id] = topic
            results.append(DeletableTopicResult(name=topic.name, topic_id=topic.topic_id))
            if has_delay_topic(topic.name, self._configuration.topic_overrides):
                # Delayed jobs belong to their queue, and must not reach a later topic of the same name.
                delayed = self._metadata.topics[self._metadata.topic_ids[delay_topic(topic.name)]]
                to_delete[delayed.topic_id] = delayed
        records: list[MetadataRecord] = [RemoveTopicRecord(topic_id=each) for each in to_delete]
        records += self._end_copies(to_delete.values())
        for topic_id in to_delete:
            records += loss_points.removals_for(self._metadata.configs, topic_id)
        return ControllerResult(response=DeleteTopicsResponse(responses=tuple(results)), records=records)

    def _end_copies(self, deleted: Iterable[TopicImage]) -> list[ConfigRecord]:
        """Remove the state of deleted copies. One that is created again begins above all their leader epochs."""
        configs = self._metadata.configs
        copies = [topic for topic in deleted if base_epoch(self._metadata.config(ResourceType.TOPIC, topic.name))]
        if not copies:
            return []
        epoch = max(partition.leader_epoch for topic in copies for partition in topic.partitions.values())
        epoch_min = max(epoch + RECREATION_EPOCH_STEP, mirrors.base_epoch_min(configs))
        removals = (record for topic in copies for record in mirrors.removals_for(configs, topic))
        return [mirrors.record_for(mirrors.MIRRORS, str(epoch_min), name=mirrors.BASE_EPOCH_MIN), *removals]

    def _topic_to_delete(self, state: DeleteTopicState, *, count: int) -> TopicImage:
        if state.name is not None and state.topic_id is not None:
            raise Rejected(ErrorCode.INVALID_REQUEST, "A topic is deleted by name or by id, not by both.")
        if state.name is None and state.topic_id is None:
            raise Rejected(ErrorCode.INVALID_REQUEST, "Neither a name nor an id is given.")
        if count > 1:
            raise Rejected(ErrorCode.INVALID_REQUEST, "The topic is named more than once.")
        if state.name is not None:
            topic = self._metadata.topic(state.name)
            if topic is None:
                raise Rejected(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic named {state.name}.")
            return topic
        assert state.topic_id is not None
        found = self._metadata.topics.get(state.topic_id)
        if found is None:
            raise Rejected(ErrorCode.UNKNOWN_TOPIC_ID, f"There is no topic with id {state.topic_id}.")
        return found

    def create_partitions(self, request: CreatePartitionsRequest) -> ControllerResult[CreatePartitionsResponse]:
        counts = Counter(topic.name for topic in request.topics)
        results = [
            _growth_failed(name, ErrorCode.INVALID_REQUEST, "The topic is named more than once.")
            for name, count in counts.items()
            if count > 1
        ]
        records: list[MetadataRecord] = []
        for topic in request.topics:
            if counts[topic.name] > 1:
                continue
            try:
                if is_read_only(self._metadata.config(ResourceType.TOPIC, topic.name)):
                    text = f"{topic.name} is a read-only copy: add the partitions in the source cluster."
                    raise Rejected(ErrorCode.POLICY_VIOLATION, text)
                new = self.grow(topic, records_left=RECORDS_MAX - len(records))
            except KafkaError as rejected:
                results.append(_growth_failed(topic.name, rejected.code, rejected.message))
            else:
                records += new
                results.append(CreatePartitionsTopicResult(name=topic.name))
        response = CreatePartitionsResponse(results=tuple(results))
        return ControllerResult(response=response, records=() if request.validate_only else records)

    def grow(self, wanted: CreatePartitionsTopic, *, records_left: int) -> list[PartitionRecord]:
        """Return the partitions to add to one topic, or raise `KafkaError`."""
        topic = self._metadata.topic(wanted.name)
        if topic is None:
            raise Rejected(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic named {wanted.name}.")
        now = len(topic.partitions)
        if wanted.count <= now:
            raise Rejected(
                ErrorCode.INVALID_PARTITIONS,
                f"The topic has {now} partitions; the new count must be higher, not {wanted.count}.",
            )
        added = wanted.count - now
        if added > records_left:
            raise Rejected(ErrorCode.POLICY_VIOLATION, f"One request may create at most {RECORDS_MAX} partitions.")
        factor = len(topic.partitions[0].replicas)
        if wanted.assignments is None:
            assignment = place_replicas(
                self._cluster.usable_brokers(), partitions=added, replication_factor=factor, random=self._random
            )
        else:
            assignment = [entry.broker_ids for entry in wanted.assignments]
            if len(assignment) != added:
                raise Rejected(
                    ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                    f"{added} partitions are to be added, {len(assignment)} are assigned.",
                )
            for replicas in assignment:
                self._check_replicas(replicas, factor=factor)
        epoch = first_epoch(self._metadata.config(ResourceType.TOPIC, topic.name))
        return [
            self._new_partition(topic.topic_id, index, replicas, epoch, manual=wanted.assignments is not None)
            for index, replicas in enumerate(assignment, start=now)
        ]


def _topic_failed(name: str, code: ErrorCode, text: str | None) -> CreatableTopicResult:
    return CreatableTopicResult(name=name, error_code=code, error_message=text, configs=())


def _topics_to_delete(request: DeleteTopicsRequest) -> list[DeleteTopicState]:
    return [*request.topics, *(DeleteTopicState(name=name) for name in request.topic_names)]


def deletion_disabled(request: DeleteTopicsRequest) -> DeleteTopicsResponse:
    """Return the response of a node whose delete.topic.enable is false."""
    code, text = ErrorCode.TOPIC_DELETION_DISABLED, "delete.topic.enable is false."
    return DeleteTopicsResponse(
        responses=tuple(_deletion_failed(state, code, text) for state in _topics_to_delete(request))
    )


def _deletion_failed(state: DeleteTopicState, code: ErrorCode, text: str | None) -> DeletableTopicResult:
    return DeletableTopicResult(name=state.name, topic_id=state.topic_id, error_code=code, error_message=text)


def _growth_failed(name: str, code: ErrorCode, text: str | None) -> CreatePartitionsTopicResult:
    return CreatePartitionsTopicResult(name=name, error_code=code, error_message=text)
