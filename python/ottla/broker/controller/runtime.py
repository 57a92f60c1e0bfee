"""The controller over the quorum: requests in, answers out once what they rest on is committed and applied here.

The runtime keeps the metadata as committed. When this node claims leadership, a `Controller` is made from it and
decides from then on, ahead of the log; when leadership is lost it is dropped with everything uncommitted that it knew,
and the next one starts from what was committed. Committed records also go to the publisher, in the order of the log.

A request is served without waiting: the controller decides, its records are proposed as one batch and replayed into
the controller. Only the answer waits: until the batch, or, where there are no records, everything decided before, is
committed; and for a change, until it is applied on this node.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Protocol

import trio

from ottla._native import QuorumNotLeaderError
from ottla.broker.clock import now_ms, wall_ms
from ottla.broker.config import BrokerConfig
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
from ottla.broker.metadata.core.delta import InconsistentMetadata, MetadataDelta
from ottla.broker.metadata.core.difference import records_between
from ottla.broker.metadata.core.features import readable_levels, unimplemented_features
from ottla.broker.metadata.core.image import BrokerRegistration, MetadataImage
from ottla.broker.metadata.core.records import (
    METADATA_VERSION_FEATURE,
    MetadataRecord,
    NoOpRecord,
    RegisterControllerRecord,
    decode_record,
    encode_record,
)
from ottla.broker.observability.event_log import EventLog
from ottla.broker.storage.data_dirs import kafka_uuid
from ottla.errors import ErrorCode, KafkaError

log = EventLog("controller")


HELD_UP_MS: Final = 1_000
"""An expired session that is noticed later than this says more of this node than of the broker."""
RESIGNING_S: Final = 0.25
"""Between two tries of a controller that was deposed. A stalled disk may keep that news from it for long."""


class MetadataFollower(Protocol):
    """Where committed metadata goes: the publisher."""

    def on_committed(self, records: Iterable[MetadataRecord], *, last_offset: int, epoch: int) -> None:
        """Take in committed records that end at `last_offset`."""

    async def wait_published(self, offset: int) -> None:
        """Return when everything up to and including `offset` is applied."""


class Observer(Protocol):
    """Who else wants to know, in a cluster of several nodes."""

    def on_committed(self, batches: Sequence[CommittedBatch]) -> None:
        """Batches are committed; those that a snapshot stands for are not among them."""

    def on_snapshot(self, last_offset: int, epoch: int) -> None:
        """The metadata is that of a snapshot."""

    def on_leader(self, leader_id: int) -> None:
        """Somebody else leads the quorum, or nobody (-1)."""

    def on_voters(self) -> None:
        """The voters have changed."""

    def on_active(self) -> None:
        """This node is the active controller from now on."""


class ControllerRuntime:
    """One controller node: its voter, and while that leads, the active controller."""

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
        """Args:
        config: The static configuration of this node.
        cluster_id: None, in a cluster of several nodes: the metadata says it, or the first controller decides on it.
        random: Where topic ids and the placement of replicas take chance from.
        registration: Recorded when this node claims leadership, unless the metadata says the same already.
        observer: None where this node is all there is: then nobody asks the metadata which cluster it is of, either.
        send: Takes (voter, message), as in `QuorumRuntime`.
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
        """What the tool that formatted the directory wants to be in a new cluster; the log repeats it."""
        self._offset = -1
        self._epoch = -1
        self._controller: Controller | None = None
        self._proposed: deque[tuple[int, int, Sequence[MetadataRecord]]] = deque()
        """(base_offset, epoch, records) of own batches that are not committed yet: they need not be decoded again."""
        self._claimed = trio.Event()
        self._followed_id = -1
        self._predecessor: tuple[int, int] | None = None
        """The leader that this node last heard, and when."""

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Open the metadata log and run until cancelled. Started means: a lone voter leads, and the first records of a
        new cluster are committed.

        Raises: as `QuorumRuntime.run`; InconsistentMetadata, MalformedRecord (the log contradicts itself, or was
        written by a later version).
        """
        async with trio.open_nursery() as nursery:
            await nursery.start(self.quorum.run)
            if self.quorum.is_sole_voter:
                await self._wait_decided()
            nursery.start_soon(self._watch_sessions)
            if self._config.boolean("auto.leader.rebalance.enable"):
                nursery.start_soon(self._balance_leaders)
            task_status.started()

    @property
    def is_active(self) -> bool:
        """Whether this node decides."""
        return self._controller is not None

    @property
    def leader_id(self) -> int:
        """The active controller; -1 if none is known."""
        return self.quorum.status().leader_id

    def quorum_status(self) -> QuorumStatus:
        """The quorum as this node knows it (DescribeQuorum). Raises: QuorumNotLeaderError if it is not running."""
        return self.quorum.status()

    async def handle(self, request: Any) -> Any:
        """Return the response to a request, once everything that it rests on is committed and a change it made is
        applied here. What changes nothing (a heartbeat) does not wait for a slow disk to follow the metadata.

        Raises: as `decide`.
        """
        response, last_offset = await self.decide(request)
        if last_offset >= 0:
            await self._publisher.wait_published(last_offset)
        return response

    async def decide(self, request: Any) -> tuple[Any, int]:
        """Return the response to a request, once everything that it rests on is committed, and the offset of the last
        record of the change that it made; -1: none.

        Raises: KafkaError with NOT_CONTROLLER if this node does not lead, or stopped leading before the answer was
            certain (what was asked for may or may not happen); with MESSAGE_TOO_LARGE if it takes more records than a
            batch holds. TypeError for anything that is no request of the controller.
        """
        controller = self._controller
        if controller is None:
            raise self._not_controller()
        try:
            if isinstance(request, VOTER_REQUESTS):
                cluster_id = controller.metadata.cluster_id or self._cluster_id
                return await self.voters.handle(request, cluster_id=cluster_id), -1
            result = controller.handle(
                request,
                now_ms=self._monotonic_ms(),
                next_offset=self.quorum.status().log_end_offset,
            )
            self._decide(controller, result.records)
            last_offset = await self._wait_decided()
        except QuorumNotLeaderError as error:
            raise self._not_controller() from error
        return result.response, last_offset if result.records else -1

    def _not_controller(self) -> KafkaError:
        return KafkaError(ErrorCode.NOT_CONTROLLER, "This node is not the active controller.")

    def _decide(self, controller: Controller, records: Sequence[MetadataRecord]) -> None:
        """Replay records into the controller that decided on them and propose them as one batch."""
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
            # before it is proposed: a log with such a record could never be read again
            self.quorum.fail(fault)
            raise
        base_offset, epoch = self.quorum.propose_nowait(encoded)
        self._proposed.append((base_offset, epoch, records))

    async def committed_offset(self) -> int:
        """The offset of the last record that was decided before this call, once it is committed.

        Raises: KafkaError with NOT_CONTROLLER.
        """
        if self._controller is None:
            raise self._not_controller()
        try:
            return await self._wait_decided()
        except QuorumNotLeaderError as error:
            raise self._not_controller() from error

    async def _wait_decided(self) -> int:
        """Wait until everything decided so far is committed; return the offset of the last record of it."""
        status = self.quorum.status()
        last_offset = status.log_end_offset - 1
        await self.quorum.wait_committed(last_offset, status.epoch)
        return last_offset

    async def _watch_sessions(self) -> None:
        """Fence brokers that are not heard from, unless it was this node that could not listen or answer."""
        session_ms = self._config.integer("broker.session.timeout.ms")
        patient_until_ms = 0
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
            if (wait_ms := max(deadline_ms, patient_until_ms) - now) > 0:
                await trio.sleep(min(wait_ms, session_ms) / 1000)
                continue
            try:
                await self._wait_decided()
                if self._monotonic_ms() - max(deadline_ms, patient_until_ms) > HELD_UP_MS:
                    # the process was stopped, or its disk stalled and answers waited for that: silence proves nothing
                    patient_until_ms = self._monotonic_ms() + session_ms
                    log.info("fencing_postponed", late_ms=self._monotonic_ms() - deadline_ms)
                elif self._controller is controller:
                    self._decide(controller, controller.on_tick(self._monotonic_ms()))
            except QuorumNotLeaderError:
                log.info("fencing_left_to_the_next_leader")
                await trio.sleep(RESIGNING_S)

    async def _balance_leaders(self) -> None:
        """Give leadership back to preferred replicas, every now and then."""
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

    def live_brokers(self) -> list[BrokerRegistration]:
        """The brokers that this node, as the active controller, takes for alive; none if it is not active."""
        controller = self._controller
        return [] if controller is None else [b for b in controller.metadata.brokers.values() if not b.fenced]

    def on_heard(self, node_id: int) -> None:
        """Another controller sent a raft message."""
        if self._controller is not None:
            self.voters.on_heard(node_id)
        elif node_id == self._followed_id:
            self._predecessor = node_id, self._monotonic_ms()

    def on_connection_lost(self, broker_id: int) -> None:
        """A broker's connection ended: it may have been started anew, and come back as another incarnation."""
        if self._controller is not None:
            self._controller.release_broker_id(broker_id)

    def on_broker_lost(self, broker_id: int) -> None:
        """A broker's process is gone: others lead from now on what it led, without waiting for its session to end."""
        controller = self._controller
        if controller is None:
            return
        try:
            records = controller.on_broker_lost(broker_id)
            if records:
                log.info("broker_lost", broker=broker_id)
            self._decide(controller, records)
        except QuorumNotLeaderError:
            log.info("fencing_left_to_the_next_leader")

    def on_snapshot(self, snapshot: Snapshot) -> None:
        records = [decode_record(value) for value in snapshot.records]
        if self._offset >= 0:
            # the other voters deleted the log before this node had read it
            after = MetadataDelta().replay_all(records).image(offset=snapshot.end_offset - 1, epoch=snapshot.epoch)
            records = list(records_between(self.committed_image(), after))
        if not snapshot.end_offset:
            self._bootstrap = records
            return
        self._take_in(records, last_offset=snapshot.end_offset - 1, epoch=snapshot.epoch)
        if self._observer is not None:
            self._observer.on_snapshot(self._offset, self._epoch)

    def on_committed(self, batches: Sequence[CommittedBatch]) -> None:
        records = itertools.chain.from_iterable(map(self._records_of, batches))
        self._take_in(list(records), last_offset=batches[-1].last_offset, epoch=batches[-1].epoch)
        if self._observer is not None:
            self._observer.on_committed(batches)

    def _records_of(self, batch: CommittedBatch) -> Iterable[MetadataRecord]:
        while self._proposed and self._proposed[0][0] <= batch.base_offset:
            base_offset, epoch, records = self._proposed.popleft()
            if (base_offset, epoch) == (batch.base_offset, batch.epoch):
                return records
        return map(decode_record, batch.records)

    def _take_in(self, records: Sequence[MetadataRecord], *, last_offset: int, epoch: int) -> None:
        self._committed.replay_all(records)
        _check_feature_levels(self._committed)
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
        controller.features.connected = lambda: {i: h.features for i, h in self.voters.connected.items() if h.endpoints}
        if self._predecessor is not None:
            # The election took a part of its session: its partitions' clients would otherwise wait for both.
            (node_id, heard_ms), self._predecessor = self._predecessor, None
            left_ms_min = 2 * self._config.integer("broker.heartbeat.interval.ms")
            controller.cluster.sessions.backdate(node_id, heard_ms=heard_ms, left_ms_min=left_ms_min)
        self._controller = controller
        self._claimed.set()
        records: list[MetadataRecord] = []
        if METADATA_VERSION_FEATURE not in controller.metadata.features:
            records += self._bootstrap or bootstrap_records(self._config)
        if self._registration is not None:
            records += controller.register_controller(self._registration)
        if image.cluster_id is None and self._observer is not None:
            records.append(NoOpRecord(cluster_id=cluster_id))
        self._decide(controller, records)
        log.info("controller_active", epoch=epoch, offset=self._offset)
        _say_what_is_kept(controller.metadata)
        if self._observer is not None:
            self._observer.on_active()

    def on_resigned(self, epoch: int) -> None:
        self._controller = None
        self._proposed.clear()
        log.info("controller_inactive", epoch=epoch)

    def snapshot_records(self) -> Iterator[bytes]:
        image = self.committed_image()
        return (encode_record(record, image.metadata_version) for record in image.records())

    def committed_image(self) -> MetadataImage:
        """The committed metadata. The image is built only when the log has moved."""
        if self._image is None or self._image.offset != self._offset:
            self._image = self._committed.image(offset=self._offset, epoch=self._epoch)
            self._committed = MetadataDelta(self._image)
        return self._image


def _check_feature_levels(metadata: MetadataDelta) -> None:
    """A controller must not decide by rules that it does not know. Raises: InconsistentMetadata."""
    supported = readable_levels()
    for name, level in metadata.features.items():
        if level > (highest := supported.get(name, (0, 0))[1]):
            raise InconsistentMetadata(
                f"The cluster runs at level {level} of {name}, and this release knows levels up to {highest}: "
                "install a newer release of Ottla."
            )


def _say_what_is_kept(metadata: MetadataDelta) -> None:
    """Name features whose level promises what is not served here, so that nobody relies on it."""
    for name, level in unimplemented_features(metadata.features).items():
        log.info("feature_kept", feature=name, level=level, reason="not all that it promises is served here")
