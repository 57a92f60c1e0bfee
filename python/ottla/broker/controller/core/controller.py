"""The active controller: turns requests into records and responses. Its metadata changes only by replaying records.

A `Controller` exists for one term of leadership. It starts from the image of all committed records and runs ahead of
the log: a request sees the effect of every record replayed before it, committed or not. When leadership is lost, the
instance is discarded, and the next one starts from the committed records. For each request, the caller

1. calls a `handle_*` method,
2. replays the records into the controller and proposes them to the quorum as one atomic batch,
3. sends the response once that batch and all earlier ones are committed.

The structure follows Kafka's QuorumController: each `*_control` module owns one kind of metadata.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from ottla._protocol.messages.allocate_producer_ids import AllocateProducerIdsRequest, AllocateProducerIdsResponse
from ottla._protocol.messages.alter_client_quotas import AlterClientQuotasRequest
from ottla._protocol.messages.alter_configs import AlterConfigsRequest, AlterConfigsResponse
from ottla._protocol.messages.alter_mirror_state import AlterMirrorStateRequest
from ottla._protocol.messages.alter_partition import AlterPartitionRequest, AlterPartitionResponse
from ottla._protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
)
from ottla._protocol.messages.alter_user_scram_credentials import AlterUserScramCredentialsRequest
from ottla._protocol.messages.assign_replicas_to_dirs import AssignReplicasToDirsRequest, AssignReplicasToDirsResponse
from ottla._protocol.messages.broker_heartbeat import BrokerHeartbeatRequest, BrokerHeartbeatResponse
from ottla._protocol.messages.broker_registration import BrokerRegistrationRequest, BrokerRegistrationResponse
from ottla._protocol.messages.controller_registration import (
    ControllerRegistrationRequest,
    ControllerRegistrationResponse,
)
from ottla._protocol.messages.create_acls import CreateAclsRequest
from ottla._protocol.messages.create_mirror_topics import CreateMirrorTopicsRequest
from ottla._protocol.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsResponse
from ottla._protocol.messages.create_topics import CreateTopicsRequest, CreateTopicsResponse
from ottla._protocol.messages.delete_acls import DeleteAclsRequest
from ottla._protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from ottla._protocol.messages.elect_leaders import ElectLeadersRequest, ElectLeadersResponse
from ottla._protocol.messages.incremental_alter_configs import (
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from ottla._protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)
from ottla._protocol.messages.promote_mirror_topics import PromoteMirrorTopicsRequest
from ottla._protocol.messages.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from ottla._protocol.messages.update_features import UpdateFeaturesRequest, UpdateFeaturesResponse
from ottla.broker.config import BrokerConfig
from ottla.broker.controller.core.acl_control import AclControl
from ottla.broker.controller.core.cluster_control import BrokerState, ClusterControl, state_of
from ottla.broker.controller.core.configuration_control import ConfigurationControl
from ottla.broker.controller.core.credential_control import CredentialControl
from ottla.broker.controller.core.directory_control import DirectoryControl
from ottla.broker.controller.core.feature_control import FeatureControl
from ottla.broker.controller.core.isr_control import IsrControl
from ottla.broker.controller.core.loss_control import record_losses
from ottla.broker.controller.core.mirror_control import MirrorControl
from ottla.broker.controller.core.partition_control import PartitionControl
from ottla.broker.controller.core.producer_ids import ProducerIdControl
from ottla.broker.controller.core.quota_control import QuotaControl
from ottla.broker.controller.core.reassignment_control import ReassignmentControl
from ottla.broker.controller.core.replication_control import ReplicationControl
from ottla.broker.controller.core.result import ControllerResult, RandomSource
from ottla.broker.controller.core.tiering_control import TieringControl
from ottla.broker.controller.core.token_control import ExpireTokensRequest, TokenControl, TokenRequest
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.holdings import HoldingsRequest
from ottla.broker.metadata.core.image import BrokerRegistration, MetadataImage
from ottla.broker.metadata.core.log_reports import LogReportsRequest
from ottla.broker.metadata.core.loss_points import LossPointsRequest
from ottla.broker.metadata.core.records import (
    BrokerRegistrationChangeRecord,
    Endpoint,
    FeatureRange,
    MetadataRecord,
    PartitionChangeRecord,
    RegisterControllerRecord,
    UnregisterBrokerRecord,
)
from ottla.errors import ErrorCode, KafkaError


class Controller:
    """The state machine of the active controller, for one term of leadership.

    Args:
        image: The metadata committed before this term.
        config: The static configuration of this node.
        node_id: The id of this node.
        cluster_id: The cluster id that registering brokers must have.
        random: The source of randomness for topic ids and replica placement.
        now_ms: Monotonic time. Every unfenced broker gets a new session that starts now.
    """

    def __init__(
        self,
        *,
        image: MetadataImage,
        config: BrokerConfig,
        node_id: int,
        cluster_id: str,
        random: RandomSource,
        now_ms: int,
    ) -> None:
        self.metadata: Final = MetadataDelta(image)
        self.cluster: Final = ClusterControl(self.metadata, config, cluster_id=cluster_id, now_ms=now_ms)
        self.configuration: Final = ConfigurationControl(self.metadata, config, node_id=node_id)
        self.replication: Final = ReplicationControl(self.metadata, self.cluster, self.configuration, config, random)
        self.partitions: Final = PartitionControl(self.metadata, self.cluster, self.configuration)
        self.isrs: Final = IsrControl(self.metadata, self.cluster, self.partitions)
        self.reassignments: Final = ReassignmentControl(self.metadata, self.partitions)
        self.producer_ids: Final = ProducerIdControl(self.metadata, self.cluster)
        self.directories: Final = DirectoryControl(self.metadata, self.cluster)
        self.features: Final = FeatureControl(self.metadata, config)
        self.acls: Final = AclControl(self.metadata, random)
        self.credentials: Final = CredentialControl(self.metadata, config)
        self.tokens: Final = TokenControl(self.metadata, config, random)
        self.quotas: Final = QuotaControl(self.metadata)
        self.mirrors: Final = MirrorControl(self.metadata, self.replication, config, random)
        self.tiering: Final = TieringControl(self.metadata, self.configuration)

    def replay(self, records: Iterable[MetadataRecord]) -> None:
        """Apply records. If this raises `InconsistentMetadata`, the controller must be discarded."""
        for record in records:
            self.replication.before_replay(record)
            self.partitions.log_reports.before_replay(record)
            self.metadata.replay(record)

    def handle(self, request: Any, *, now_ms: int, next_offset: int) -> ControllerResult[Any]:
        """Dispatch a request to its handler.

        Args:
            next_offset: Offset in the metadata log that the first returned record will get.

        Raises:
            TypeError: The request is not a controller request.
        """
        serve = _HANDLERS.get(type(request))
        if serve is None:
            raise TypeError(f"{type(request).__name__} is not for the controller")
        return serve(self, request, now_ms, next_offset)

    def handle_create_topics(self, request: CreateTopicsRequest) -> ControllerResult[CreateTopicsResponse]:
        return self.replication.create_topics(request)

    def handle_delete_topics(self, request: DeleteTopicsRequest) -> ControllerResult[DeleteTopicsResponse]:
        return self.replication.delete_topics(request)

    def handle_create_partitions(self, request: CreatePartitionsRequest) -> ControllerResult[CreatePartitionsResponse]:
        return self.replication.create_partitions(request)

    def handle_incremental_alter_configs(
        self, request: IncrementalAlterConfigsRequest
    ) -> ControllerResult[IncrementalAlterConfigsResponse]:
        return self.configuration.incremental_alter_configs(request)

    def handle_alter_configs(self, request: AlterConfigsRequest) -> ControllerResult[AlterConfigsResponse]:
        return self.configuration.legacy_alter_configs(request)

    def handle_elect_leaders(self, request: ElectLeadersRequest) -> ControllerResult[ElectLeadersResponse]:
        return self.partitions.elect_leaders(request)

    def handle_alter_partition_reassignments(
        self, request: AlterPartitionReassignmentsRequest
    ) -> ControllerResult[AlterPartitionReassignmentsResponse]:
        return self.reassignments.alter(request)

    def handle_list_partition_reassignments(
        self, request: ListPartitionReassignmentsRequest
    ) -> ControllerResult[ListPartitionReassignmentsResponse]:
        return ControllerResult(response=self.reassignments.list_ongoing(request))

    def handle_update_features(self, request: UpdateFeaturesRequest) -> ControllerResult[UpdateFeaturesResponse]:
        return self.features.update_features(request)

    def handle_allocate_producer_ids(
        self, request: AllocateProducerIdsRequest
    ) -> ControllerResult[AllocateProducerIdsResponse]:
        return self.producer_ids.allocate(request)

    def handle_assign_replicas_to_dirs(
        self, request: AssignReplicasToDirsRequest
    ) -> ControllerResult[AssignReplicasToDirsResponse]:
        result = self.directories.assign(request)
        last = {(r.topic_id, r.partition_id): r for r in result.records if isinstance(r, PartitionChangeRecord)}
        changes = (self.partitions.on_replica_assigned(request.broker_id, record) for record in last.values())
        return ControllerResult(response=result.response, records=[*result.records, *filter(None, changes)])

    def handle_alter_partition(self, request: AlterPartitionRequest) -> ControllerResult[AlterPartitionResponse]:
        return self.isrs.alter_partition(request)

    def handle_broker_registration(
        self, request: BrokerRegistrationRequest, *, now_ms: int, next_offset: int
    ) -> ControllerResult[BrokerRegistrationResponse]:
        """Register a broker. It is fenced until it has caught up, and its leaderships move to other brokers.

        A broker that sends the epoch of its previous registration had a clean shutdown, so all the records that it
        acknowledged are on its disk.

        Raises:
            Rejected: The registration is rejected. The response has no field for an error message.
        """
        known = self.metadata.brokers.get(request.broker_id)
        record = self.cluster.register(request, next_offset=next_offset, now_ms=now_ms)
        records: list[MetadataRecord] = [record]
        records += self.directories.on_broker_registered(request.broker_id, request.log_dirs)
        if known is None or known.incarnation_id != request.incarnation_id:
            was_clean = (
                known is not None
                and known.broker_epoch == request.previous_broker_epoch
                and set(known.log_dirs) <= set(request.log_dirs)
            )
            records += self.partitions.on_broker_restarted(request.broker_id, was_clean=was_clean)
        return ControllerResult(response=BrokerRegistrationResponse(broker_epoch=record.broker_epoch), records=records)

    def handle_broker_heartbeat(
        self, request: BrokerHeartbeatRequest, *, now_ms: int, next_offset: int
    ) -> ControllerResult[BrokerHeartbeatResponse]:
        broker_id, offset = request.broker_id, request.current_metadata_offset
        try:
            broker = self.cluster.check_broker_epoch(broker_id, request.broker_epoch)
        except KafkaError as rejected:
            return ControllerResult(response=BrokerHeartbeatResponse(error_code=rejected.code))
        self.cluster.sessions.touch(broker_id, broker.incarnation_id, metadata_offset=offset, now_ms=now_ms)
        state = self.cluster.next_state(broker, request, leads_any=lambda: self.partitions.leads_any(broker_id))
        records: list[MetadataRecord] = []
        directories = self.directories.change_of_directories(
            broker_id, request.offline_log_dirs, request.cordoned_log_dirs
        )
        if directories is not None:
            records.append(directories)
            records += self.partitions.on_directories_offline(broker_id, request.offline_log_dirs)
            # Apply only the directory change now. The next heartbeat changes the broker's state.
            state = state_of(broker)
        elif state is not state_of(broker):
            records += self._enter(broker, state)
        if state is BrokerState.CONTROLLED_SHUTDOWN:
            self.cluster.sessions.begin_shutdown(broker_id, offset=next_offset + len(records) - 1)
        elif state is BrokerState.SHUTDOWN_NOW:
            self.cluster.sessions.end(broker_id)
        return ControllerResult(
            response=BrokerHeartbeatResponse(
                is_caught_up=offset >= broker.broker_epoch,
                is_fenced=state in (BrokerState.FENCED, BrokerState.SHUTDOWN_NOW),
                should_shut_down=state is BrokerState.SHUTDOWN_NOW,
            ),
            records=records,
        )

    def _enter(self, broker: BrokerRegistration, state: BrokerState) -> list[MetadataRecord]:
        """Return the records that move a broker to a different state."""
        is_down = state in (BrokerState.FENCED, BrokerState.SHUTDOWN_NOW)
        if is_down and broker.fenced:
            return []
        change = BrokerRegistrationChangeRecord(
            broker_id=broker.broker_id,
            broker_epoch=broker.broker_epoch,
            fenced=1 if is_down else -1 if state is BrokerState.UNFENCED else 0,
            in_controlled_shutdown=int(state is BrokerState.CONTROLLED_SHUTDOWN),
        )
        if state is BrokerState.UNFENCED:
            return [change, *self.partitions.on_broker_returned(broker.broker_id)]
        return [change, *self.partitions.on_broker_left(broker.broker_id)]

    def handle_controller_registration(
        self, request: ControllerRegistrationRequest
    ) -> ControllerResult[ControllerRegistrationResponse]:
        if request.incarnation_id is None or not request.listeners:
            text = "A controller must have an incarnation id and a listener."
            response = ControllerRegistrationResponse(error_code=ErrorCode.INVALID_REGISTRATION, error_message=text)
            return ControllerResult(response=response)
        record = RegisterControllerRecord(
            controller_id=request.controller_id,
            incarnation_id=request.incarnation_id,
            end_points=tuple(
                Endpoint(name=at.name, host=at.host, port=at.port, security_protocol=at.security_protocol)
                for at in request.listeners
            ),
            features=tuple(
                FeatureRange(
                    name=feature.name,
                    min_supported_version=feature.min_supported_version,
                    max_supported_version=feature.max_supported_version,
                )
                for feature in request.features
            ),
        )
        return ControllerResult(response=ControllerRegistrationResponse(), records=self.register_controller(record))

    def handle_unregister_broker(self, request: UnregisterBrokerRequest) -> ControllerResult[UnregisterBrokerResponse]:
        """Unregister a broker. A broker that is still running registers again automatically."""
        broker = self.metadata.brokers.get(request.broker_id)
        if broker is None:
            return ControllerResult(
                response=UnregisterBrokerResponse(
                    error_code=ErrorCode.BROKER_ID_NOT_REGISTERED,
                    error_message=f"Broker {request.broker_id} is not registered.",
                )
            )
        records: list[MetadataRecord] = [
            *self.partitions.on_broker_left(request.broker_id),
            UnregisterBrokerRecord(broker_id=broker.broker_id, broker_epoch=broker.broker_epoch),
        ]
        return ControllerResult(response=UnregisterBrokerResponse(), records=records)

    def register_controller(self, record: RegisterControllerRecord) -> Sequence[MetadataRecord]:
        """Return a controller's registration record, unless it is identical to the current registration."""
        return () if self.metadata.controllers.get(record.controller_id) == record else (record,)

    def on_broker_lost(self, broker_id: int) -> Sequence[MetadataRecord]:
        """Fence a broker that is known to be down, without waiting for its session to expire.

        The first record fences the broker, and the others change its partitions. A new broker with this id may
        register at once.
        """
        self.release_broker_id(broker_id)
        broker = self.metadata.brokers.get(broker_id)
        return () if broker is None else self._enter(broker, BrokerState.FENCED)

    def release_broker_id(self, broker_id: int) -> None:
        """Allow a new broker to register with this id at once. A heartbeat from the old broker reserves it again."""
        self.cluster.sessions.release_id(broker_id)

    def on_tick(self, now_ms: int) -> Sequence[MetadataRecord]:
        """Fence one broker whose session has expired.

        The records are as in `on_broker_lost`. While `next_deadline_ms` is in the past, there are more such brokers.
        """
        stale = next(self.cluster.sessions.stale(self.metadata.brokers.values(), now_ms=now_ms), None)
        return () if stale is None else self._enter(stale, BrokerState.FENCED)

    def next_deadline_ms(self) -> int | None:
        """Return the earliest time at which `on_tick` may have work."""
        return self.cluster.sessions.next_deadline_ms(self.metadata.brokers.values())

    def balance_leaders(self) -> Sequence[MetadataRecord]:
        """Return one batch of preferred leader elections.

        If auto.leader.rebalance.enable is set, call this every leader.imbalance.check.interval.seconds, and again at
        once as long as it returns records.
        """
        return self.partitions.balance_leaders()


_Serve = Callable[[Controller, Any, int, int], ControllerResult[Any]]

_HANDLERS: Final[Mapping[type, _Serve]] = {
    CreateTopicsRequest: lambda c, r, _now, _next: c.handle_create_topics(r),
    DeleteTopicsRequest: lambda c, r, _now, _next: c.handle_delete_topics(r),
    CreatePartitionsRequest: lambda c, r, _now, _next: c.handle_create_partitions(r),
    IncrementalAlterConfigsRequest: lambda c, r, _now, _next: c.handle_incremental_alter_configs(r),
    AlterConfigsRequest: lambda c, r, _now, _next: c.handle_alter_configs(r),
    ElectLeadersRequest: lambda c, r, _now, _next: c.handle_elect_leaders(r),
    AlterPartitionReassignmentsRequest: lambda c, r, _now, _next: c.handle_alter_partition_reassignments(r),
    ListPartitionReassignmentsRequest: lambda c, r, _now, _next: c.handle_list_partition_reassignments(r),
    UpdateFeaturesRequest: lambda c, r, _now, _next: c.handle_update_features(r),
    AllocateProducerIdsRequest: lambda c, r, _now, _next: c.handle_allocate_producer_ids(r),
    AssignReplicasToDirsRequest: lambda c, r, _now, _next: c.handle_assign_replicas_to_dirs(r),
    BrokerRegistrationRequest: lambda c, r, now, following: c.handle_broker_registration(
        r, now_ms=now, next_offset=following
    ),
    BrokerHeartbeatRequest: lambda c, r, now, following: c.handle_broker_heartbeat(
        r, now_ms=now, next_offset=following
    ),
    AlterPartitionRequest: lambda c, r, _now, _next: c.handle_alter_partition(r),
    ControllerRegistrationRequest: lambda c, r, _now, _next: c.handle_controller_registration(r),
    UnregisterBrokerRequest: lambda c, r, _now, _next: c.handle_unregister_broker(r),
    CreateAclsRequest: lambda c, r, _now, _next: c.acls.create(r),
    DeleteAclsRequest: lambda c, r, _now, _next: c.acls.delete(r),
    AlterUserScramCredentialsRequest: lambda c, r, _now, _next: c.credentials.alter(r),
    AlterClientQuotasRequest: lambda c, r, _now, _next: c.quotas.alter(r),
    CreateMirrorTopicsRequest: lambda c, r, _now, _next: c.mirrors.create(r),
    AlterMirrorStateRequest: lambda c, r, _now, _next: c.mirrors.alter(r),
    PromoteMirrorTopicsRequest: lambda c, r, _now, _next: c.mirrors.promote(r),
    LossPointsRequest: lambda c, r, _now, _next: record_losses(c.metadata, r),
    LogReportsRequest: lambda c, r, _now, _next: c.partitions.on_log_reports(r),
    HoldingsRequest: lambda c, r, _now, _next: c.tiering.report(r),
    TokenRequest: lambda c, r, _now, _next: c.tokens.handle(r),
    ExpireTokensRequest: lambda c, r, _now, _next: c.tokens.expire(r),
}

REQUESTS: Final[Mapping[str, type]] = {cls.__name__: cls for cls in _HANDLERS}
"""The request types of `Controller.handle`, by name."""
