"""A simulated broker: its replicas, its view of the metadata, and its requests to the controller."""

from __future__ import annotations

import uuid
from typing import TYPE_CHECKING, Any, Final

from ottla._protocol.messages.alter_partition import (
    AlterPartitionRequest,
    AlterPartitionRequestPartitionData,
    AlterPartitionRequestTopicData,
    AlterPartitionResponse,
    BrokerState,
)
from ottla._protocol.messages.broker_heartbeat import BrokerHeartbeatRequest, BrokerHeartbeatResponse
from ottla._protocol.messages.broker_registration import (
    BrokerRegistrationRequest,
    BrokerRegistrationResponse,
    Listener,
)
from ottla.broker.metadata.core.image import EMPTY_IMAGE, BrokerRegistration
from ottla.broker.metadata.core.image import Replica as At
from ottla.broker.metadata.core.log_reports import EpochStart, LogReport, LogReportsRequest, LogState
from ottla.broker.replication.core.roles import Follower, Leader, role_of
from ottla.errors import ErrorCode
from tests.kit.controller import CLUSTER_ID, FEATURES
from tests.simulation.controller.replica import Fetch, Fetched, Replica

if TYPE_CHECKING:
    from tests.simulation.controller.world import World

STEP_MS: Final = 90
HEARTBEAT_MS: Final = 300
RETRY_MS: Final = 400


class Broker:
    """A broker whose disk is `replicas`. A crash may lose their tails."""

    def __init__(self, world: World, node: int) -> None:
        self.world = world
        self.node = node
        self.replicas: dict[At, Replica] = {}
        self.is_up = False
        self.stopped_epoch = -1
        """Recorded by a clean shutdown."""
        self.incarnation = 0

    def start(self) -> None:
        self.is_up = True
        self.incarnation += 1
        self.incarnation_id = self.world.new_id()
        self.previous_epoch, self.stopped_epoch = self.stopped_epoch, -1
        self.epoch = -1
        self.image = EMPTY_IMAGE
        self.wants_to_go = False
        self.heartbeat_due_ms = 0
        self.proposal_due_ms: dict[At, int] = {}
        for replica in self.replicas.values():
            replica.start()
        self.world.after(1, self.step, self.incarnation)

    def crash(self) -> None:
        self.is_up = False

    def step(self, incarnation: int) -> None:
        """Run the periodic tasks."""
        if not self.is_up or incarnation != self.incarnation:
            return
        world = self.world
        world.after(world.random.randint(STEP_MS // 2, STEP_MS), self.step, incarnation)
        world.fetch_metadata(self)
        if world.now_ms >= self.heartbeat_due_ms:
            self.heartbeat_due_ms = world.now_ms + HEARTBEAT_MS
            self._register() if self.epoch < 0 else self._heartbeat()
            self._report_logs()
        for at, replica in self.replicas.items():
            if isinstance(replica.role, Follower) and replica.role.leader_id >= 0 and self.epoch >= 0:
                world.send_fetch(self, world.brokers[replica.role.leader_id], at, replica.fetch(self.epoch))
            elif isinstance(replica.role, Leader) and world.now_ms >= self.proposal_due_ms.get(at, 0):
                self._propose(at, replica)

    def _register(self) -> None:
        request = BrokerRegistrationRequest(
            broker_id=self.node,
            cluster_id=CLUSTER_ID,
            incarnation_id=self.incarnation_id,
            listeners=(Listener(name="PLAINTEXT", host="localhost", port=9092),),
            features=FEATURES,
            rack=f"rack-{self.node % 2}",
            log_dirs=(uuid.UUID(int=1000 + self.node),),
            previous_broker_epoch=self.previous_epoch,
        )
        self.world.call_controller(self, request, self._on_registered)

    def _on_registered(self, response: BrokerRegistrationResponse) -> None:
        if response.error_code is ErrorCode.NONE:
            self.epoch = response.broker_epoch
            self.heartbeat_due_ms = 0

    def _heartbeat(self) -> None:
        request = BrokerHeartbeatRequest(
            broker_id=self.node,
            broker_epoch=self.epoch,
            current_metadata_offset=self.image.offset,
            want_shut_down=self.wants_to_go,
        )
        self.world.call_controller(self, request, self._on_heard)

    def _report_logs(self) -> None:
        reports = []
        for (topic_id, index), replica in self.replicas.items():
            if not isinstance(replica.role, Follower) or replica.role.leader_id >= 0:
                continue
            starts: dict[int, int] = {}
            for offset, (epoch, _) in enumerate(replica.log):
                starts.setdefault(epoch, offset)
            report = LogReport(
                topic_id=topic_id,
                partition=index,
                leader_epoch=replica.role.leader_epoch,
                state=LogState.SOUND,
                end_offset=len(replica.log),
                epochs=tuple(EpochStart(epoch, offset) for epoch, offset in starts.items()),
            )
            reports.append(report)
        if reports:
            request = LogReportsRequest(broker_id=self.node, broker_epoch=self.epoch, reports=tuple(reports))
            self.world.call_controller(self, request, lambda _response: None)

    def _on_heard(self, response: BrokerHeartbeatResponse) -> None:
        if response.error_code in (ErrorCode.STALE_BROKER_EPOCH, ErrorCode.BROKER_ID_NOT_REGISTERED):
            self.epoch = -1
        elif response.should_shut_down and self.wants_to_go:
            self.is_up = False
            self.stopped_epoch = self.epoch
            if self.world.is_healed:
                self.start()

    def on_metadata(self, image: Any) -> None:
        """Apply committed metadata in log order.

        Metadata from before this startup triggers no action: it may name this broker as leader of data that it has
        since lost.
        """
        registered = image.brokers.get(self.node)
        if image.offset <= self.image.offset or registered is None:
            return
        if not self.knows_its_start(registered):
            return
        before, self.image = self.image, image
        for topic_id, topic in image.topics.items():
            for index, partition in topic.partitions.items():
                at, role = (topic_id, index), role_of(partition, self.node)
                was = before.partition(topic.name, index)
                if role is None:
                    self.replicas.pop(at, None)
                elif was is None or role != role_of(was, self.node):
                    self.replicas.setdefault(at, Replica(self.node, min_isr=self.world.min_isr))
                    self._take_role(at, role)

    def knows_its_start(self, registered: BrokerRegistration) -> bool:
        return registered.incarnation_id == self.incarnation_id

    def _take_role(self, at: At, role: Leader | Follower) -> None:
        replica = self.replicas[at]
        was = replica.role
        replica.take_role(role, self.world.now_ms)
        self.proposal_due_ms.pop(at, None)
        if isinstance(role, Leader):
            if not isinstance(was, Leader) or was.leader_epoch != role.leader_epoch:
                self.world.on_leader(at, replica)
            replica.advance()

    def _propose(self, at: At, replica: Replica) -> None:
        role = replica.role
        assert isinstance(role, Leader)
        isr = replica.propose(self.world.now_ms)
        if isr is None:
            return
        self.proposal_due_ms[at] = self.world.now_ms + RETRY_MS
        partition = AlterPartitionRequestPartitionData(
            partition_index=at[1],
            leader_epoch=role.leader_epoch,
            partition_epoch=role.partition_epoch,
            new_isr_with_epochs=tuple(
                BrokerState(broker_id=node, broker_epoch=self.epoch if node == self.node else epoch)
                for node, epoch in isr
            ),
        )
        request = AlterPartitionRequest(
            broker_id=self.node,
            broker_epoch=self.epoch,
            topics=(AlterPartitionRequestTopicData(topic_id=at[0], partitions=(partition,)),),
        )

        def on_response(response: AlterPartitionResponse) -> None:
            if replica.role is not role or response.error_code is not ErrorCode.NONE:
                return
            reply = response.topics[0].partitions[0]
            if reply.error_code is ErrorCode.NONE:
                led = Leader(
                    leader_epoch=reply.leader_epoch,
                    partition_epoch=reply.partition_epoch,
                    replicas=role.replicas,
                    isr=reply.isr,
                )
                if reply.leader_epoch == role.leader_epoch:
                    self._take_role(at, led)
            elif reply.error_code is ErrorCode.INELIGIBLE_REPLICA:
                replica.reject_proposal()
                self.proposal_due_ms[at] = self.world.now_ms + RETRY_MS

        self.world.call_controller(self, request, on_response)

    def on_fetch(self, at: At, fetch: Fetch) -> Fetched | None:
        replica = self.replicas.get(at)
        return None if replica is None or not self.is_up else replica.on_fetch(fetch, self.world.now_ms)
