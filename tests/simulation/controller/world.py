"""A seeded, single-process simulation of a controller and its brokers, with a virtual clock and a lossy network.

The controller is the real one. Its log commits shortly after each decision, and after a failover the new controller
starts from the committed records. The metadata is checked after every committed batch. Every new leader must have all
acknowledged records.
"""

from __future__ import annotations

import hashlib
import heapq
import itertools
import uuid
from collections import defaultdict
from collections.abc import Callable
from random import Random
from typing import Any, Final

from ottla._protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from ottla._protocol.messages.broker_registration import BrokerRegistrationRequest, BrokerRegistrationResponse
from ottla._protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from ottla._protocol.messages.elect_leaders import ElectLeadersRequest
from ottla.broker.config import BrokerConfig
from ottla.broker.controller.core.controller import Controller
from ottla.broker.controller.core.feature_control import bootstrap_records
from ottla.broker.controller.core.result import Rejected
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.features import ELR_VERSION_FEATURE
from ottla.broker.metadata.core.image import EMPTY_IMAGE, MetadataImage, PartitionRegistration
from ottla.broker.metadata.core.image import Replica as At
from ottla.broker.metadata.core.records import NO_LEADER, FeatureLevelRecord, MetadataRecord
from ottla.broker.replication.core.roles import Follower, Leader
from tests.kit.controller import CLUSTER_ID
from tests.simulation.controller.broker import Broker
from tests.simulation.controller.replica import Fetch, Replica

SESSION_MS: Final = 1_500
DELAY_MAX_MS: Final = 80
LATE_MS: Final = 2_500
"""Some messages arrive after all timeouts have expired."""
TOPICS: Final = ("a", "b")


class World:
    """One simulation run. `trace` is a hash of all events, and is the same for the same seed."""

    def __init__(self, seed: int, *, brokers: int = 4, elr: bool = True, min_isr: int = 2) -> None:
        self.random = Random(seed)
        self.now_ms = 0
        self.min_isr = min_isr
        self.elr = elr
        self.is_healed = False
        self.trace = hashlib.sha256()
        self._queue: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._numbers = itertools.count(1)
        self.config = BrokerConfig.load({"broker.session.timeout.ms": str(SESSION_MS)})
        self.log: list[MetadataRecord] = []
        self.image: MetadataImage = EMPTY_IMAGE
        self.term = 0
        self.waiting: list[tuple[int, Callable[[], None]]] = []
        """Pending responses, with the offset that must be committed first."""
        self.leaders: dict[tuple[At, int], int] = {}
        self.acknowledged: dict[At, dict[int, int]] = defaultdict(dict)
        """Numbers by offset."""
        self.corrupted: set[int] = set()
        """Brokers that crashed and have not rejoined all ISRs since."""
        self.lossy: set[int] = set()
        """The brokers in `corrupted` that lost the tails of their logs."""
        self.cut: set[tuple[int, int]] = set()
        """Blocked (sender, receiver) pairs; 0 is the controller."""
        self.take_over()
        self.decide(
            [*bootstrap_records(self.config), FeatureLevelRecord(name=ELR_VERSION_FEATURE, feature_level=int(elr))]
        )
        self.brokers = {node: Broker(self, node) for node in range(1, brokers + 1)}
        for broker in self.brokers.values():
            broker.start()

    def new_id(self) -> uuid.UUID:
        return uuid.UUID(int=self.random.getrandbits(128), version=4)

    # Time and network.

    def after(self, delay_ms: int, call: Callable[..., None], *args: Any) -> None:
        heapq.heappush(self._queue, (self.now_ms + delay_ms, next(self._numbers), call, args))

    def carry(self, way: tuple[int, int], call: Callable[..., None], *args: Any) -> None:
        """Deliver a message, which may be lost, duplicated or very late."""
        if way in self.cut:
            return
        copies = 1 if self.is_healed else self.random.choices((0, 1, 2), (8, 84, 8))[0]
        for _ in range(copies):
            is_late = not self.is_healed and self.random.random() < 0.03
            self.after(self.random.randint(1, LATE_MS if is_late else DELAY_MAX_MS), call, *args)

    def run(self, duration_ms: int) -> None:
        end_ms = self.now_ms + duration_ms
        while self._queue and self._queue[0][0] <= end_ms:
            self.now_ms, _, call, args = heapq.heappop(self._queue)
            self.trace.update(f"{self.now_ms} {call.__qualname__}\n".encode())
            call(*args)
            self.tick()
        self.now_ms = end_ms

    # The controller.

    def take_over(self) -> None:
        """Fail over to a new controller. Uncommitted decisions are lost."""
        self.term += 1
        del self.log[self.image.offset + 1 :]
        self.waiting.clear()
        self.controller = Controller(
            image=self.image,
            config=self.config,
            node_id=1,
            cluster_id=CLUSTER_ID,
            random=self.random,
            now_ms=self.now_ms,
        )

    def tick(self) -> None:
        deadline_ms = self.controller.next_deadline_ms()
        if deadline_ms is not None and deadline_ms <= self.now_ms:
            self.decide(self.controller.on_tick(self.now_ms))

    def decide(self, records: Any, respond: Callable[[], None] | None = None) -> None:
        """Replay and propose a batch. Respond once it and all earlier batches are committed."""
        self.controller.replay(records)
        self.log += records
        if records:
            self.after(self.random.randint(1, 15), self._commit, self.term, len(self.log))
        if respond is not None:
            self.waiting.append((len(self.log), respond))
            self._respond()

    def _commit(self, term: int, end: int) -> None:
        if term != self.term or end <= self.image.offset + 1:
            return
        before, delta = self.image, MetadataDelta(self.image)
        self.image = delta.replay_all(self.log[before.offset + 1 : end]).image(offset=end - 1, epoch=term)
        for topic_id, indexes in delta.changed_partitions.items():
            old = before.topics.get(topic_id)
            for index in indexes:
                was = None if old is None else old.partitions.get(index)
                self._check((topic_id, index), was, self.image.topics[topic_id].partitions[index])
        self._respond()

    def _respond(self) -> None:
        ready = [respond for end, respond in self.waiting if end <= self.image.offset + 1]
        self.waiting = [(end, respond) for end, respond in self.waiting if end > self.image.offset + 1]
        for respond in ready:
            respond()

    def call_controller(self, broker: Broker, request: Any, on_response: Callable[[Any], None]) -> None:
        incarnation = broker.incarnation

        def arrive() -> None:
            try:
                result = self.controller.handle(request, now_ms=self.now_ms, next_offset=len(self.log))
            except Rejected as rejected:
                assert isinstance(request, BrokerRegistrationRequest)
                self.carry((0, broker.node), come_back, BrokerRegistrationResponse(error_code=rejected.code))
                return
            self.decide(result.records, lambda: self.carry((0, broker.node), come_back, result.response))

        def come_back(response: Any) -> None:
            if broker.is_up and broker.incarnation == incarnation:
                on_response(response)

        self.carry((broker.node, 0), arrive)

    def fetch_metadata(self, broker: Broker) -> None:
        image, incarnation = self.image, broker.incarnation
        if image.offset > broker.image.offset:
            way = (0, broker.node)
            self.carry(
                way, lambda: broker.on_metadata(image) if broker.is_up and broker.incarnation == incarnation else None
            )

    def administer(self, request: Any) -> None:
        self.decide(self.controller.handle(request, now_ms=self.now_ms, next_offset=len(self.log)).records)

    # Messages between brokers and clients.

    def send_fetch(self, broker: Broker, leader: Broker, at: At, fetch: Fetch) -> None:
        incarnation = broker.incarnation

        def arrive() -> None:
            fetched = leader.on_fetch(at, fetch)
            if fetched is not None:
                self.carry((leader.node, broker.node), come_back, fetched)

        def come_back(fetched: Any) -> None:
            if broker.is_up and broker.incarnation == incarnation and at in broker.replicas:
                broker.replicas[at].on_fetched(fetched)

        self.carry((broker.node, leader.node), arrive)

    def produce(self) -> None:
        """Produce to a broker that believes it is the leader, and watch for the acknowledgement."""
        led = [
            (broker, at)
            for broker in self.brokers.values()
            if broker.is_up
            for at, replica in broker.replicas.items()
            if isinstance(replica.role, Leader)
        ]
        if not led:
            return
        self.write(*self.random.choice(led))

    def write(self, broker: Broker, at: At) -> None:
        """Append a record on a leader with acks=all."""
        replica, number = broker.replicas[at], next(self._numbers)
        offset = replica.append(number)
        if offset is not None:
            self.after(20, self._await, broker, broker.incarnation, at, replica.role, offset, number, 40)

    def _await(
        self, broker: Broker, incarnation: int, at: At, role: Leader, offset: int, number: int, tries: int
    ) -> None:
        replica = broker.replicas.get(at)
        if (
            not broker.is_up
            or broker.incarnation != incarnation
            or replica is None
            or not isinstance(replica.role, Leader)
        ):
            return
        if replica.role.leader_epoch != role.leader_epoch or not tries:
            return
        if replica.is_acknowledged(offset):
            self.acknowledged[at][offset] = number
        else:
            self.after(40, self._await, broker, incarnation, at, role, offset, number, tries - 1)

    # Invariants.

    def _check(self, at: At, was: PartitionRegistration | None, now: PartitionRegistration) -> None:
        """Check the metadata after a committed change."""
        assert self.leaders.setdefault((at, now.leader_epoch), now.leader) == now.leader, "two leaders in one epoch"
        if was is not None:
            assert now.partition_epoch > was.partition_epoch, "a change without an epoch"
            assert now.leader_epoch >= was.leader_epoch + (now.leader != was.leader), "a leader without an epoch"
        assert now.leader == NO_LEADER or now.leader in now.isr, f"{now} is led by one who is not in sync"
        remembered = (*now.eligible_leader_replicas, *now.last_known_elr)
        assert now.isr or (self.elr and remembered and now.leader == NO_LEADER), (
            f"{now}: no replica is known to have all records"
        )
        assert not set(now.isr) & set(now.eligible_leader_replicas)
        assert {*now.isr, *now.eligible_leader_replicas} <= set(now.replicas)
        assert len(now.directories) == len(now.replicas) == len(set(now.replicas))
        if now.leader != NO_LEADER:
            leader = self.image.brokers[now.leader]
            assert leader.is_live or len(now.replicas) == 1, f"{now} is led by a broker that is away"

    def on_leader(self, at: At, replica: Replica) -> None:
        """A broker has taken a new leadership."""
        for offset, number in self.acknowledged[at].items():
            kept = replica.log[offset][1] if offset < len(replica.log) else None
            assert kept == number, f"record {number} at offset {offset} was acknowledged, and {replica.node} lacks it"

    # Faults.

    def create_topics(self) -> None:
        config = (CreatableTopicConfig(name="min.insync.replicas", value=str(self.min_isr)),)
        for name in TOPICS:
            topic = CreatableTopic(name=name, num_partitions=2, replication_factor=3, configs=config)
            self.administer(CreateTopicsRequest(topics=(topic,)))

    def is_whole(self, broker: Broker) -> bool:
        """Return whether a broker has rejoined all its ISRs since its last startup."""
        registered = self.image.brokers.get(broker.node)
        if not broker.is_up or registered is None or registered.incarnation_id != broker.incarnation_id:
            return False
        partitions = [p for topic in self.image.topics.values() for p in topic.partitions.values()]
        return all(broker.node in p.isr for p in partitions if broker.node in p.replicas)

    def crash(self) -> None:
        """Kill a broker, possibly with its host, which loses the tails of its logs.

        With a minimum ISR of two, Kafka guarantees nothing if a second host crashes before the first has recovered. Any
        number of processes may die, because their writes survive.
        """
        broker = self.random.choice([*self.brokers.values()])
        self.corrupted = {node for node in self.corrupted if not self.is_whole(self.brokers[node])}
        self.lossy &= self.corrupted
        if not broker.is_up or self.lossy - {broker.node}:
            return
        broker.crash()
        if self.elr and not self.corrupted - {broker.node}:
            for replica in broker.replicas.values():
                del replica.log[self.random.randint(max(0, len(replica.log) - 5), len(replica.log)) :]
            self.lossy.add(broker.node)
        self.corrupted.add(broker.node)

    def inject_fault(self) -> None:
        """Inject a random fault."""
        random = self.random
        kind = random.randrange(18)
        if kind < 4:
            self.crash()
        elif kind < 8:
            for broker in self.brokers.values():
                if not broker.is_up:
                    broker.start()
                    break
        elif kind == 8:
            random.choice([*self.brokers.values()]).wants_to_go = True
        elif kind == 9:
            self.take_over()
        elif kind == 10:
            self.administer(ElectLeadersRequest(topic_partitions=None, election_type=0))
        elif kind >= 12:
            way = (random.choice((0, *self.brokers)), random.choice((0, *self.brokers)))
            self.cut.add(way)
            self.after(random.randint(200, 3_000), self.cut.discard, way)
        else:
            replicas = random.choice((None, tuple(random.sample(sorted(self.brokers), random.choice((2, 3))))))
            wanted = (ReassignablePartition(partition_index=random.randrange(2), replicas=replicas),)
            topic = ReassignableTopic(name=random.choice(TOPICS), partitions=wanted)
            self.administer(AlterPartitionReassignmentsRequest(topics=(topic,)))

    def heal(self) -> None:
        """End all faults. Brokers that are shutting down restart."""
        self.is_healed = True
        self.cut.clear()
        for broker in self.brokers.values():
            if not broker.is_up:
                broker.start()

    def check_rest(self) -> None:
        """Check that all replicas are in sync and have every acknowledged record."""
        for topic in self.image.topics.values():
            for index, partition in topic.partitions.items():
                at = (topic.topic_id, index)
                assert set(partition.isr) == set(partition.replicas), f"{partition} has not come to rest"
                assert partition.adding_replicas == partition.removing_replicas == (), partition
                logs = [self.brokers[node].replicas[at].log for node in partition.replicas]
                assert all(log == logs[0] for log in logs), "replicas differ"
                for offset, number in self.acknowledged[at].items():
                    assert logs[0][offset][1] == number, f"record {number} was acknowledged and is gone"
                for node in self.brokers:
                    role = None if at not in self.brokers[node].replicas else self.brokers[node].replicas[at].role
                    expected = (
                        None if node not in partition.replicas else Leader if node == partition.leader else Follower
                    )
                    assert role is None if expected is None else isinstance(role, expected)
