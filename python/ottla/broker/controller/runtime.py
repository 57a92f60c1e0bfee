"""Runs the controller on top of the quorum, and responds once the relevant records are committed and applied.

The runtime keeps the committed metadata. When this node claims leadership, it creates a `Controller` from that state,
which then runs ahead of the log. When leadership is lost, the `Controller` is dropped with its uncommitted state, and
the next one starts from the committed state. Committed records also go to the publisher, in log order.

Requests are processed without waiting: the controller generates records, which are replayed into it and proposed as one
batch. Only the response waits. It is sent after the batch is committed (or, without records, after all earlier batches
are), and for a change, after it is applied on this node.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from time import monotonic
from typing import Any, Final, Protocol

import trio

from ottla._native import QuorumNotLeaderError
from ottla._protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from ottla._protocol.messages.broker_registration import BrokerRegistrationRequest
from ottla.broker.clock import now_ms, wall_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.config.bucket import URL
from ottla.broker.controller.core.controller import Controller
from ottla.broker.controller.core.feature_control import bootstrap_records
from ottla.broker.controller.core.result import RandomSource, random_topic_id
from ottla.broker.controller.quorum import (
    CommittedBatch,
    QuorumRuntime,
    QuorumSettings,
    QuorumStatus,
    Snapshot,
    fits_batch,
)
from ottla.broker.controller.voters import VOTER_REQUESTS, VoterControl
from ottla.broker.metadata.core import history
from ottla.broker.metadata.core.delta import InconsistentMetadata, MetadataDelta
from ottla.broker.metadata.core.difference import records_between
from ottla.broker.metadata.core.features import readable_levels, unimplemented_features
from ottla.broker.metadata.core.image import BrokerRegistration, MetadataImage
from ottla.broker.metadata.core.records import (
    METADATA_VERSION_FEATURE,
    MetadataRecord,
    NoOpRecord,
    PartitionChangeRecord,
    RegisterControllerRecord,
    decode_record,
    encode_record,
)
from ottla.broker.observability.event_log import EventLog
from ottla.broker.storage.data_dirs import kafka_uuid
from ottla.errors import ErrorCode, KafkaError

log = EventLog("controller")


STALL_THRESHOLD_MS: Final = 1_000
"""If a session expiry is noticed later than this, the controller itself probably stalled, not the broker."""
LATE_WAKEUP_MS: Final = 100
"""A timer that fires later than this shows that the controller was not scheduled, and may have unread heartbeats."""
CHANGES_PER_BATCH: Final = 10_000
"""Partition changes in each batch of a broker's change of state that needs several."""
RESIGNING_S: Final = 0.25
"""Retry delay for a deposed controller. A stalled disk can delay its resignation for a long time."""


class MetadataFollower(Protocol):
    """The consumer of committed metadata, normally the `MetadataPublisher`."""

    def on_committed(self, records: Iterable[MetadataRecord], *, last_offset: int, epoch: int) -> None:
        """Process committed records that end at `last_offset`."""

    async def wait_published(self, offset: int) -> None:
        """Wait until everything up to and including `offset` is applied."""


class Observer(Protocol):
    """An additional listener for quorum events, in a multi-node cluster."""

    def on_committed(self, batches: Sequence[CommittedBatch]) -> None:
        """Handle committed batches. Batches covered by a snapshot are not included."""

    def on_snapshot(self, last_offset: int, epoch: int) -> None:
        """Handle the replacement of the metadata by a snapshot."""

    def on_leader(self, leader_id: int) -> None:
        """Handle a change of the quorum leader. `leader_id` is -1 if there is none."""

    def on_voters(self) -> None:
        """Handle a change of the voter set."""

    def on_active(self) -> None:
        """Handle this node becoming the active controller."""


class ControllerRuntime:
    """One controller node: its voter and, while it leads the quorum, the active controller."""

    def __init__(
        self,
        settings: QuorumSettings,
        publisher: MetadataFollower,
        *,
        config: BrokerConfig,
        cluster_id: str | None,
        random: RandomSource,
        registration: RegisterControllerRecord | None = None,
        observer: Observer | None = None,
        send: Callable[[int, bytes], None] | None = None,
        monotonic_ms: Callable[[], int] = now_ms,
        wall_clock: Callable[[], int] = wall_ms,
    ) -> None:
        """Create the runtime.

        Args:
            config: The static configuration of this node.
            cluster_id: May be None in a multi-node cluster. The id then comes from the metadata, or the first active
                controller generates it.
            random: The source of randomness for topic ids and replica placement.
            registration: Written when this node claims leadership, unless the metadata already has it.
            observer: None in a single-node cluster, which also does not write its cluster id to the metadata log.
            send: Sends (voter, message), as in `QuorumRuntime`.
        """
        on_voters = (lambda: None) if observer is None else observer.on_voters
        self.quorum: Final = QuorumRuntime(settings, self, send=send, on_voters=on_voters, wall_clock=wall_clock)
        self.voters: Final = VoterControl(self.quorum, wall_clock)
        self._publisher = publisher
        self._config = config
        self._cluster_id = cluster_id
        self._random = random
        self._registration = registration
        self._observer = observer
        self._monotonic_ms = monotonic_ms
        self._image: MetadataImage | None = None
        self._committed = MetadataDelta()
        self._bootstrap: Sequence[MetadataRecord] = ()
        """Bootstrap records from the tool that formatted the directory. A new cluster copies them into its log."""
        self._wall_clock = wall_clock
        self._offset = -1
        self._epoch = -1
        self._controller: Controller | None = None
        self._proposed: deque[tuple[int, int, Sequence[MetadataRecord]]] = deque()
        """(base_offset, epoch, records) of this node's uncommitted batches, kept to avoid decoding them on commit."""
        self._claimed = trio.Event()
        self._followed_id = -1
        self._predecessor: tuple[int, int] | None = None
        """The leader that this node last heard from, and when (monotonic ms)."""

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Open the metadata log and run until cancelled.

        For a sole voter, the task counts as started once it leads and a new cluster's bootstrap records are committed.
        Errors of `QuorumRuntime.run` propagate.

        Raises:
            InconsistentMetadata, MalformedRecord: The log contradicts itself, or a newer release wrote it.
        """
        async with trio.open_nursery() as nursery:
            await nursery.start(self.quorum.run)
            if self.quorum.is_sole_voter:
                await self._wait_decided()
            nursery.start_soon(self._watch_sessions)
            if self._config.boolean("auto.leader.rebalance.enable"):
                nursery.start_soon(self._balance_leaders)
            if self._config.boolean("ottla.balancer.enable"):
                nursery.start_soon(self._balance_replicas)
            task_status.started()

    @property
    def is_active(self) -> bool:
        """Whether this node is the active controller."""
        return self._controller is not None

    @property
    def leader_id(self) -> int:
        """The active controller; -1 if none is known."""
        return self.quorum.status().leader_id

    def quorum_status(self) -> QuorumStatus:
        """Return this node's view of the quorum, or raise `QuorumNotLeaderError` if it is not running."""
        return self.quorum.status()

    async def handle(self, request: Any) -> Any:
        """Call `decide`, and return the response after any resulting change is applied on this node.

        A request that changes nothing, such as a heartbeat, does not wait for a slow disk to apply the metadata.
        """
        response, last_offset = await self.decide(request)
        if last_offset >= 0:
            await self._publisher.wait_published(last_offset)
        return response

    async def decide(self, request: Any) -> tuple[Any, int]:
        """Process a request, and wait until the records that the response depends on are committed.

        Returns:
            The response, and the last offset of the resulting change (-1 if nothing changed).

        Raises:
            KafkaError: NOT_CONTROLLER if this node does not lead, or lost leadership before the commit (the change may
                still take effect). MESSAGE_TOO_LARGE if the records do not fit into one batch.
            TypeError: `request` is not a controller request.
        """
        controller = self._controller
        if controller is None:
            raise self._not_controller()
        try:
            if isinstance(request, VOTER_REQUESTS):
                cluster_id = controller.metadata.cluster_id or self._cluster_id
                return await self.voters.handle(request, cluster_id=cluster_id), -1
            if isinstance(request, (BrokerRegistrationRequest, BrokerHeartbeatRequest)):
                self._record_term(controller)
            result = controller.handle(
                request,
                now_ms=self._monotonic_ms(),
                next_offset=self.quorum.status().log_end_offset,
            )
            propose = self._change_broker if isinstance(request, BrokerHeartbeatRequest) else self._decide
            propose(controller, result.records)
            last_offset = await self._wait_decided()
        except QuorumNotLeaderError as error:
            raise self._not_controller() from error
        return result.response, last_offset if result.records else -1

    def _record_term(self, controller: Controller) -> None:
        """Give this term an id, if it has none and the cluster has or had a bucket."""
        configs = controller.metadata.configs
        if history.TERMS in configs or self._config.text(URL):
            epoch = self.quorum.status().epoch
            if not history.has_term(configs, epoch):
                self._decide(controller, history.begin_term(configs, epoch, self._random.getrandbits(64)))

    def _not_controller(self) -> KafkaError:
        return KafkaError(ErrorCode.NOT_CONTROLLER, "This node is not the active controller.")

    def _decide(self, controller: Controller, records: Sequence[MetadataRecord]) -> None:
        """Replay records into the controller that generated them, and propose them as one batch."""
        if not records:
            return
        level = controller.metadata.metadata_version
        encoded = [encode_record(record, level) for record in records]
        if not fits_batch(encoded):
            text = f"{len(records)} records of {sum(map(len, encoded))} bytes do not fit a batch of the metadata log."
            raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE, text)
        try:
            controller.replay(records)
        except Exception as fault:
            # Fail before proposing the records: a log with a record that cannot be replayed could never be loaded.
            self.quorum.fail(fault)
            raise
        base_offset, epoch = self.quorum.propose_nowait(encoded)
        self._proposed.append((base_offset, epoch, records))

    def _change_broker(self, controller: Controller, records: Sequence[MetadataRecord]) -> None:
        """Like `_decide`, for a record that changes a broker's state, and the partition changes after it.

        If they do not fit one batch, the broker changes last, so that a successor can finish an interrupted change.
        """
        try:
            self._decide(controller, records)
        except KafkaError as error:
            if error.code is not ErrorCode.MESSAGE_TOO_LARGE:
                raise
            for start in range(1, len(records), CHANGES_PER_BATCH):
                self._decide(controller, records[start : start + CHANGES_PER_BATCH])
            self._decide(controller, records[:1])

    async def committed_offset(self) -> int:
        """Wait until all records proposed before this call are committed, and return the last offset.

        Raises:
            KafkaError: NOT_CONTROLLER if this node does not lead.
        """
        if self._controller is None:
            raise self._not_controller()
        try:
            return await self._wait_decided()
        except QuorumNotLeaderError as error:
            raise self._not_controller() from error

    async def _wait_decided(self) -> int:
        """Wait until all records proposed so far are committed, and return the last offset."""
        status = self.quorum.status()
        last_offset = status.log_end_offset - 1
        await self.quorum.wait_committed(last_offset, status.epoch)
        return last_offset

    async def _watch_sessions(self) -> None:
        """Fence brokers whose sessions expire, unless this node was itself unable to serve their heartbeats."""
        session_ms = self._config.integer("broker.session.timeout.ms")
        interval_ms = self._config.integer("broker.heartbeat.interval.ms")
        grace_until_ms = 0
        while True:
            await self._claimed.wait()
            controller = self._controller
            if controller is None:
                self._claimed = trio.Event()
                continue
            deadline_ms = controller.next_deadline_ms()
            now = self._monotonic_ms()
            if deadline_ms is None:
                await trio.sleep(session_ms / 1000)
                continue
            if (wait_ms := max(deadline_ms, grace_until_ms) - now) > 0:
                # Sleep for half the remaining time, so that a late wakeup reveals a process stall even if the stall
                # ends at the deadline.
                step_ms = min(wait_ms // 2 if wait_ms > 2 * LATE_WAKEUP_MS else wait_ms, session_ms)
                began_s = monotonic()  # use the real clock, so that advancing a test's clock does not count as a stall
                await trio.sleep(step_ms / 1000)
                woken_ms = self._monotonic_ms()
                if (late_ms := round((monotonic() - began_s) * 1000) - step_ms) > LATE_WAKEUP_MS:
                    until_ms = woken_ms + min(late_ms + interval_ms, session_ms)
                    if late_ms <= STALL_THRESHOLD_MS:
                        # Cap the grace period, so that repeated late wakeups cannot postpone fencing indefinitely.
                        until_ms = min(until_ms, deadline_ms + 2 * session_ms)
                    grace_until_ms = max(grace_until_ms, until_ms)
                continue
            try:
                await self._wait_decided()
                if self._monotonic_ms() - max(deadline_ms, grace_until_ms) > STALL_THRESHOLD_MS:
                    # The process was suspended, or a stalled disk delayed responses, so missed heartbeats do not prove
                    # that a broker is dead.
                    grace_until_ms = self._monotonic_ms() + session_ms
                    log.info("fencing_postponed", late_ms=self._monotonic_ms() - deadline_ms)
                elif self._controller is controller:
                    self._change_broker(controller, controller.on_tick(self._monotonic_ms()))
            except QuorumNotLeaderError:
                log.info("fencing_left_to_the_next_leader")
                await trio.sleep(RESIGNING_S)

    async def _balance_leaders(self) -> None:
        """Periodically move leadership back to the preferred replicas."""
        interval_s = self._config.integer("leader.imbalance.check.interval.seconds")
        while True:
            await trio.sleep(interval_s)
            try:
                while (controller := self._controller) is not None and (records := controller.balance_leaders()):
                    self._decide(controller, records)
                    log.info("leaders_balanced", partitions=len(records))
                    await self._wait_decided()
            except QuorumNotLeaderError:
                log.info("balancing_left_to_the_next_leader")

    async def _balance_replicas(self) -> None:
        """Periodically start the balancer's next moves."""
        from ottla.broker.controller.core.balancer import Balancer

        balancer = None
        while True:
            await trio.sleep(self._config.integer("ottla.balancer.interval.ms") / 1000)
            if (controller := self._controller) is None:
                continue
            if balancer is None or balancer.controller is not controller:
                balancer = Balancer(controller, self._config)
            try:
                records = balancer.on_tick(self._monotonic_ms())
                self._decide(controller, records)
            except (QuorumNotLeaderError, KafkaError) as error:
                log.warning("replicas_not_balanced", reason=str(error))
                continue
            if moved := sum(isinstance(record, PartitionChangeRecord) for record in records):
                log.info("replicas_balanced", partitions=moved)

    def live_brokers(self) -> list[BrokerRegistration]:
        """Return the unfenced brokers, or an empty list if this node is not the active controller."""
        controller = self._controller
        return [] if controller is None else [b for b in controller.metadata.brokers.values() if not b.fenced]

    def on_heard(self, node_id: int) -> None:
        """Record that another controller sent a Raft message."""
        if self._controller is not None:
            self.voters.on_heard(node_id)
        elif node_id == self._followed_id:
            self._predecessor = node_id, self._monotonic_ms()

    def on_connection_lost(self, broker_id: int) -> None:
        """Release a disconnected broker's id, because the broker may restart and register as a new incarnation."""
        if self._controller is not None:
            self._controller.release_broker_id(broker_id)

    def on_broker_lost(self, broker_id: int) -> None:
        """Fence a broker whose process has exited and move its leadership, without waiting for its session timeout."""
        controller = self._controller
        if controller is None:
            return
        try:
            records = controller.on_broker_lost(broker_id)
            if records:
                log.info("broker_lost", broker=broker_id)
            self._change_broker(controller, records)
        except QuorumNotLeaderError:
            log.info("fencing_left_to_the_next_leader")

    def on_snapshot(self, snapshot: Snapshot) -> None:
        records = [decode_record(value) for value in snapshot.records]
        if self._offset >= 0:
            # The other voters deleted this part of the log before this node had fetched it.
            after = MetadataDelta().replay_all(records).image(offset=snapshot.end_offset - 1, epoch=snapshot.epoch)
            history.check_same_history(self.committed_image(), after)
            records = list(records_between(self.committed_image(), after))
        if not snapshot.end_offset:
            self._bootstrap = records
            return
        self._apply(records, last_offset=snapshot.end_offset - 1, epoch=snapshot.epoch)
        if self._observer is not None:
            self._observer.on_snapshot(self._offset, self._epoch)

    def on_committed(self, batches: Sequence[CommittedBatch]) -> None:
        records = itertools.chain.from_iterable(map(self._records_of, batches))
        self._apply(list(records), last_offset=batches[-1].last_offset, epoch=batches[-1].epoch)
        if self._observer is not None:
            self._observer.on_committed(batches)

    def _records_of(self, batch: CommittedBatch) -> Iterable[MetadataRecord]:
        while self._proposed and self._proposed[0][0] <= batch.base_offset:
            base_offset, epoch, records = self._proposed.popleft()
            if (base_offset, epoch) == (batch.base_offset, batch.epoch):
                return records
        return map(decode_record, batch.records)

    def _apply(self, records: Sequence[MetadataRecord], *, last_offset: int, epoch: int) -> None:
        self._committed.replay_all(records)
        check_feature_levels(self._committed)
        self._offset, self._epoch = last_offset, epoch
        self._publisher.on_committed(records, last_offset=last_offset, epoch=epoch)

    def on_leader(self, leader_id: int, epoch: int) -> None:
        self._followed_id = leader_id
        log.debug("quorum_leader", leader=leader_id, epoch=epoch)
        if self._observer is not None:
            self._observer.on_leader(leader_id)

    def on_claimed(self, epoch: int) -> None:
        image = self.committed_image()
        cluster_id = image.cluster_id or self._cluster_id or kafka_uuid(random_topic_id(self._random))
        controller = Controller(
            image=image,
            config=self._config,
            node_id=self.quorum.settings.node_id,
            cluster_id=cluster_id,
            random=self._random,
            now_ms=self._monotonic_ms(),
        )
        # The original of a copied metadata log has issued the next ids, and a migration's source the lowest ones.
        controller.producer_ids.id_min = history.unused_producer_id(image.configs, self._wall_clock())
        controller.features.connected = lambda: {i: h.features for i, h in self.voters.connected.items() if h.endpoints}
        if self._predecessor is not None:
            # Count the session timeout of the previous leader's broker from that node's last message. Otherwise, its
            # clients would wait for the election and then for a full session timeout.
            (node_id, heard_ms), self._predecessor = self._predecessor, None
            left_ms_min = 2 * self._config.integer("broker.heartbeat.interval.ms")
            controller.cluster.sessions.backdate(node_id, heard_ms=heard_ms, left_ms_min=left_ms_min)
        self._controller = controller
        self._claimed.set()
        # The image ends with the control record that begins this epoch.
        records: list[MetadataRecord] = [*history.end_term(image.configs, image.offset - 1)]
        if METADATA_VERSION_FEATURE not in controller.metadata.features:
            records += self._bootstrap or bootstrap_records(self._config)
        if self._registration is not None:
            records += controller.register_controller(self._registration)
        if image.cluster_id is None and self._observer is not None:
            records.append(NoOpRecord(cluster_id=cluster_id))
        self._decide(controller, records)
        log.info("controller_active", epoch=epoch, offset=self._offset)
        _log_unimplemented_features(controller.metadata)
        if self._observer is not None:
            self._observer.on_active()

    def on_resigned(self, epoch: int) -> None:
        self._controller = None
        self._proposed.clear()
        log.info("controller_inactive", epoch=epoch)

    def snapshot_records(self) -> Iterator[bytes]:
        image = self.committed_image()
        return (encode_record(record, image.metadata_version) for record in image.records())

    def continues(self, position: history.Position) -> bool:
        """Return whether the committed metadata has passed through a position."""
        return history.continues(self._committed.configs, self._offset, position)

    def committed_image(self) -> MetadataImage:
        """Return the committed metadata. The image is rebuilt only if the log has advanced."""
        if self._image is None or self._image.offset != self._offset:
            self._image = self._committed.image(offset=self._offset, epoch=self._epoch)
            self._committed = MetadataDelta(self._image)
        return self._image


def check_feature_levels(metadata: MetadataDelta) -> None:
    """Raise `InconsistentMetadata` if a finalized feature level is newer than this release supports."""
    supported = readable_levels()
    for name, level in metadata.features.items():
        if level > (highest := supported.get(name, (0, 0))[1]):
            raise InconsistentMetadata(
                f"The cluster runs at level {level} of {name}, and this release knows levels up to {highest}: "
                "install a newer release of Ottla."
            )


def _log_unimplemented_features(metadata: MetadataDelta) -> None:
    """Log the finalized features that Ottla does not fully implement, so that operators do not rely on them."""
    for name, level in unimplemented_features(metadata.features).items():
        log.info(
            "feature_not_implemented", feature=name, level=level, reason="this feature level is not fully implemented"
        )
