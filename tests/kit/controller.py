"""Controller test helpers: a cluster whose metadata log commits immediately."""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Sequence
from random import Random
from typing import Any

from ottla._protocol.codec import decode_request, encode_request
from ottla._protocol.messages.alter_partition import (
    AlterPartitionRequest,
    AlterPartitionRequestPartitionData,
    AlterPartitionRequestTopicData,
    AlterPartitionResponsePartitionData,
    BrokerState,
)
from ottla._protocol.messages.assign_replicas_to_dirs import (
    AssignReplicasToDirsRequest,
    AssignReplicasToDirsRequestDirectoryData,
    AssignReplicasToDirsRequestPartitionData,
    AssignReplicasToDirsRequestTopicData,
    AssignReplicasToDirsResponse,
)
from ottla._protocol.messages.broker_heartbeat import BrokerHeartbeatRequest, BrokerHeartbeatResponse
from ottla._protocol.messages.broker_registration import (
    BrokerRegistrationRequest,
    BrokerRegistrationResponse,
    Feature,
    Listener,
)
from ottla._protocol.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
)
from ottla._protocol.versions import ApiKey
from ottla.broker.config import BrokerConfig
from ottla.broker.controller.core.controller import Controller
from ottla.broker.controller.core.feature_control import bootstrap_records
from ottla.broker.controller.core.result import Rejected
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.features import supported_feature_ranges
from ottla.broker.metadata.core.image import EMPTY_IMAGE, MetadataImage, PartitionRegistration
from ottla.broker.metadata.core.log_reports import EpochStart, LogReport, LogReportsRequest, LogState
from ottla.broker.metadata.core.records import FeatureLevelRecord, MetadataRecord, decode_record, encode_record
from ottla.errors import ErrorCode

FEATURES = tuple(
    Feature(name=f.name, min_supported_version=f.min_supported_version, max_supported_version=f.max_supported_version)
    for f in supported_feature_ranges()
)
CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"


class Cluster:
    """A controller and its log. Every decision is encoded, decoded, replayed and committed."""

    def __init__(self, *, seed: int = 0, config: dict[str, str] | None = None) -> None:
        self.config = BrokerConfig.load(config or {})
        self.random = Random(seed)
        self.log: list[MetadataRecord] = []
        self.now_ms = 0
        self.epochs: dict[int, int] = {}
        self._incarnations = 0
        image = self._commit_to(EMPTY_IMAGE, bootstrap_records(self.config))
        self.controller = self._new_controller(image)

    def _new_controller(self, image: MetadataImage) -> Controller:
        return Controller(
            image=image,
            config=self.config,
            node_id=1,
            cluster_id=CLUSTER_ID,
            random=self.random,
            now_ms=self.now_ms,
        )

    def _commit_to(self, image: MetadataImage, records: Iterable[MetadataRecord]) -> MetadataImage:
        self.log += [decode_record(encode_record(record)) for record in records]
        return MetadataDelta(image).replay_all(self.log[image.offset + 1 :]).image(offset=len(self.log) - 1, epoch=1)

    def image(self) -> MetadataImage:
        """Return the metadata image built from the log."""
        return self._commit_to(EMPTY_IMAGE, ())

    def take(self, records: Iterable[MetadataRecord]) -> None:
        records = list(records)
        self.controller.replay(records)
        self.log += [decode_record(encode_record(record)) for record in records]

    def call(self, request: Any) -> Any:
        result = self.controller.handle(request, now_ms=self.now_ms, next_offset=len(self.log))
        self.take(result.records)
        return result.response

    def change_leader(self, *, through_snapshot: bool = False) -> None:
        """Fail over to a new controller, which starts from the committed records."""
        image = self.image()
        if through_snapshot:
            rebuilt = MetadataDelta().replay_all(decode_record(encode_record(record)) for record in image.records())
            image = rebuilt.image(offset=image.offset, epoch=image.epoch)
        self.controller = self._new_controller(image)

    def register(self, broker_id: int, *, rack: str | None = None, **kwargs: Any) -> BrokerRegistrationResponse:
        self._incarnations += 1
        request = {
            "broker_id": broker_id,
            "cluster_id": CLUSTER_ID,
            "incarnation_id": uuid.UUID(int=1000 + self._incarnations),
            "listeners": (Listener(name="PLAINTEXT", host="127.0.0.1", port=9092),),
            "features": FEATURES,
            "rack": rack,
            "log_dirs": (uuid.UUID(int=100 + broker_id),),
            **kwargs,
        }
        response: BrokerRegistrationResponse
        try:
            response = self.call(BrokerRegistrationRequest(**request))
        except Rejected as rejected:
            response = BrokerRegistrationResponse(error_code=rejected.code)
        if response.broker_epoch >= 0:
            self.epochs[broker_id] = response.broker_epoch
        return response

    def heartbeat(self, broker_id: int, **kwargs: Any) -> BrokerHeartbeatResponse:
        request = BrokerHeartbeatRequest(
            **{
                "broker_id": broker_id,
                "broker_epoch": self.epochs[broker_id],
                "current_metadata_offset": len(self.log) - 1,
                **kwargs,
            }
        )
        response: BrokerHeartbeatResponse = self.call(request)
        return response

    def start(self, *broker_ids: int, rack: str | None = None) -> Cluster:
        """Bring brokers into service."""
        for broker_id in broker_ids:
            self.register(broker_id, rack=rack)
            self.heartbeat(broker_id)
        return self

    def tick(self, now_ms: int) -> None:
        """Advance the clock and fire all due timers."""
        self.now_ms = now_ms
        while (deadline_ms := self.controller.next_deadline_ms()) is not None and deadline_ms <= now_ms:
            self.take(self.controller.on_tick(now_ms))

    def partition(self, name: str, index: int = 0) -> PartitionRegistration:
        found = self.image().partition(name, index)
        assert found is not None
        return found


def create(cluster: Cluster, name: str, *assignment: tuple[int, ...]) -> None:
    topic = CreatableTopic(
        name=name,
        num_partitions=-1,
        replication_factor=-1,
        assignments=tuple(
            CreatableReplicaAssignment(partition_index=index, broker_ids=replicas)
            for index, replicas in enumerate(assignment)
        ),
    )
    response = cluster.call(CreateTopicsRequest(topics=(topic,)))
    assert response.topics[0].error_code is ErrorCode.NONE, response


def started(*replicas: int, min_isr: int = 1, elr: bool = False, unclean: bool = False, name: str = "t") -> Cluster:
    """Live brokers that hold one partition, by default t-0."""
    cluster = Cluster().start(*replicas)
    cluster.take([FeatureLevelRecord(name="eligible.leader.replicas.version", feature_level=int(elr))])
    configs = {"min.insync.replicas": str(min_isr), "unclean.leader.election.enable": str(unclean).lower()}
    topic = CreatableTopic(
        name=name,
        num_partitions=-1,
        replication_factor=-1,
        assignments=(CreatableReplicaAssignment(partition_index=0, broker_ids=replicas),),
        configs=tuple(CreatableTopicConfig(name=key, value=value) for key, value in configs.items()),
    )
    assert cluster.call(CreateTopicsRequest(topics=(topic,))).topics[0].error_code is ErrorCode.NONE
    return cluster


def propose(
    cluster: Cluster,
    isr: Sequence[int],
    *,
    leader: int | None = None,
    leader_epoch: int | None = None,
    partition_epoch: int | None = None,
    broker_epochs: dict[int, int] | None = None,
    recovering: int = 0,
    version: int = 3,
    index: int = 0,
    topic_id: uuid.UUID | None = None,
    name: str = "t",
) -> AlterPartitionResponsePartitionData:
    """Propose an ISR as the leader of t-0, over the wire. Other fields default to the leader's current view."""
    now = cluster.partition(name)
    leader = now.leader if leader is None else leader
    epochs = cluster.epochs | (broker_epochs or {})
    wanted = AlterPartitionRequestPartitionData(
        partition_index=index,
        leader_epoch=now.leader_epoch if leader_epoch is None else leader_epoch,
        partition_epoch=now.partition_epoch if partition_epoch is None else partition_epoch,
        leader_recovery_state=recovering,
        **(
            {"new_isr": tuple(isr)}
            if version == 2
            else {"new_isr_with_epochs": tuple(BrokerState(broker_id=b, broker_epoch=epochs.get(b, 0)) for b in isr)}
        ),
    )
    request = AlterPartitionRequest(
        broker_id=leader,
        broker_epoch=cluster.epochs[leader],
        topics=(
            AlterPartitionRequestTopicData(topic_id=topic_id or cluster.image().topic_ids[name], partitions=(wanted,)),
        ),
    )
    request = decode_request(ApiKey.ALTER_PARTITION, version, encode_request(ApiKey.ALTER_PARTITION, version, request))
    response = cluster.call(request)
    assert response.error_code is ErrorCode.NONE
    partition: AlterPartitionResponsePartitionData = response.topics[0].partitions[0]
    return partition


def summary(partition: PartitionRegistration) -> tuple[int, tuple[int, ...], tuple[int, ...], tuple[int, ...]]:
    """Leader, ISR, eligible leader replicas, last known leader."""
    return (
        partition.leader,
        partition.isr,
        tuple(sorted(partition.eligible_leader_replicas)),
        partition.last_known_elr,
    )


def crash(cluster: Cluster, broker_id: int) -> None:
    cluster.take(cluster.controller.on_broker_lost(broker_id))


def come_back(cluster: Cluster, broker_id: int, *, clean: bool) -> None:
    cluster.register(broker_id, previous_broker_epoch=cluster.epochs[broker_id] if clean else -1)
    cluster.heartbeat(broker_id)


def report_log(
    cluster: Cluster,
    broker_id: int,
    end_offset: int = 0,
    *,
    epochs: Sequence[tuple[int, int]] = ((0, 0),),
    state: LogState = LogState.SOUND,
    durable_offset: int = 0,
    name: str = "t",
) -> None:
    """Report a broker's log of a topic's partition 0. `epochs` has each epoch with its first offset."""
    report = LogReport(
        topic_id=cluster.image().topic_ids[name],
        partition=0,
        leader_epoch=cluster.partition(name).leader_epoch,
        state=state,
        end_offset=end_offset,
        epochs=tuple(EpochStart(*start) for start in epochs),
        durable_offset=durable_offset,
    )
    cluster.call(LogReportsRequest(broker_id=broker_id, broker_epoch=cluster.epochs[broker_id], reports=(report,)))


def request_assignment(
    cluster: Cluster, broker_id: int, assignments: dict[tuple[uuid.UUID, int], uuid.UUID], *, epoch: int | None = None
) -> AssignReplicasToDirsResponse:
    request = AssignReplicasToDirsRequest(
        broker_id=broker_id,
        broker_epoch=cluster.epochs[broker_id] if epoch is None else epoch,
        directories=tuple(
            AssignReplicasToDirsRequestDirectoryData(
                id_=directory,
                topics=(
                    AssignReplicasToDirsRequestTopicData(
                        topic_id=topic_id,
                        partitions=(AssignReplicasToDirsRequestPartitionData(partition_index=index),),
                    ),
                ),
            )
            for (topic_id, index), directory in assignments.items()
        ),
    )
    response: AssignReplicasToDirsResponse = cluster.call(request)
    return response


def assign(cluster: Cluster, broker_id: int, assignments: dict[tuple[uuid.UUID, int], uuid.UUID]) -> list[ErrorCode]:
    """Return one error per replica, in order."""
    return [
        partition.error_code
        for directory in request_assignment(cluster, broker_id, assignments).directories
        for topic in directory.topics
        for partition in topic.partitions
    ]
