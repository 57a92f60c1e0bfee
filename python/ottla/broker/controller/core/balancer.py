"""Continuous balancing: a new broker receives its share, and the replicas of an absent broker are rebuilt elsewhere.

The controller knows neither sizes nor traffic, so it balances the number of replicas and leaders. It uses the planner
of `ottla cluster rebalance`, and ordinary reassignments. Absences are soft state: a new controller starts counting
again, which can only delay a rebuild.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from ottla._common.balancing import Move, PartitionLoad, plan_moves, throttle_entries
from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from ottla.broker.config import BrokerConfig, ResourceType
from ottla.broker.controller.core.controller import Controller
from ottla.broker.controller.core.partition_change import without
from ottla.broker.metadata.core.records import ConfigRecord, MetadataRecord

TOLERANCE: Final = 0.1
"""Wider than that of `ottla cluster rebalance`, which trades some balance of counts for a balance of bytes."""
REORDERS_MAX: Final = 1_000


class Balancer:
    """The balancer of one `Controller`. Call `on_tick` periodically, and replay and propose its records."""

    def __init__(self, controller: Controller, config: BrokerConfig) -> None:
        self.controller: Final = controller
        self._metadata = controller.metadata
        self._absence_ms = config.integer("ottla.balancer.broker.absence.ms")
        self._moves_max = config.integer("ottla.balancer.max.moves")
        self._down_since: dict[int, tuple[int, int]] = {}
        """The epoch of each broker that is down (-1 if unregistered), and when that was first seen."""
        self._moves: dict[TopicPartition, Move] = {}
        """The moves that this balancer has started and throttled."""
        self._idle_state: object = None
        """The state for which the last plan was empty. Planning is skipped until it changes."""

    def on_tick(self, now_ms: int) -> Sequence[MetadataRecord]:
        """Return the records that start the next moves, and that remove the throttles of completed ones."""
        partitions = {
            TopicPartition(topic.name, index): partition
            for topic in self._metadata.topics.values()
            for index, partition in topic.partitions.items()
        }
        in_flight = {at for at, p in partitions.items() if p.adding_replicas or p.removing_replicas}
        hosting = {broker for partition in partitions.values() for broker in partition.replicas}
        down = {broker for broker in hosting if not self.controller.cluster.is_live(broker)}
        absent = self._absent(down, now_ms)
        targets = [broker.broker_id for broker in self.controller.cluster.usable_brokers() if not broker.fenced]
        epochs = {
            t.topic_id: [p.partition_epoch for p in t.partitions.values()] for t in self._metadata.topics.values()
        }
        racks = {broker.broker_id: broker.rack for broker in self._metadata.brokers.values()}
        if (state := (epochs, targets, racks, down, absent)) == self._idle_state:
            return []
        loads = []
        for at, partition in partitions.items():
            replicas = without(partition.replicas, partition.removing_replicas)
            # A move needs a leader, and completes only when all of its replicas are in sync.
            is_blocked = partition.leader < 0 or not (down - absent).isdisjoint(replicas)
            is_busy = absent.isdisjoint(replicas) and (at in in_flight or not set(replicas) <= set(partition.isr))
            loads.append(PartitionLoad(partition=at, replicas=replicas, is_pinned=is_blocked or is_busy))
        # A move that waits for an offline broker copies nothing, and must not block other moves.
        copying = sum(load.partition in in_flight and down.isdisjoint(load.replicas) for load in loads)
        moves = plan_moves(
            loads,
            targets=targets,
            racks=racks,
            leaving=absent,
            balance=down == absent and not in_flight,
            tolerance=TOLERANCE,
            copies_max=self._moves_max - copying,
        )
        moves = [m for m in moves if m.adding] + [m for m in moves if not m.adding][:REORDERS_MAX]
        self._idle_state = None if moves else state
        topics = tuple(
            ReassignableTopic(
                name=move.partition.topic,
                partitions=(ReassignablePartition(partition_index=move.partition.partition, replicas=move.after),),
            )
            for move in moves
        )
        result = self.controller.reassignments.alter(AlterPartitionReassignmentsRequest(topics=topics))
        return [*self._throttle(in_flight, moves), *result.records]

    def _absent(self, down: Collection[int], now_ms: int) -> set[int]:
        """Return the brokers that have been down for too long. A broker that registers again starts over."""
        brokers, before, self._down_since = self._metadata.brokers, self._down_since, {}
        for broker in down:
            epoch = brokers[broker].broker_epoch if broker in brokers else -1
            self._down_since[broker] = before[broker] if before.get(broker, (None,))[0] == epoch else (epoch, now_ms)
        return {
            broker for broker, (_, since_ms) in self._down_since.items() if 0 <= self._absence_ms <= now_ms - since_ms
        }

    def _throttle(self, in_flight: Collection[TopicPartition], started: Sequence[Move]) -> Iterator[ConfigRecord]:
        """List the moves in flight as throttled replicas, and leave the entries of other tools."""
        before = throttle_entries(self._moves.values())
        self._moves = {at: m for at, m in self._moves.items() if at in in_flight} | {m.partition: m for m in started}
        after = throttle_entries(self._moves.values())
        for topic, key in sorted(before.keys() | after.keys()):
            current = set(filter(None, self._metadata.config(ResourceType.TOPIC, topic).get(key, "").split(",")))
            wanted = current - before.get((topic, key), set()) | after.get((topic, key), set())
            if wanted != current and "*" not in current and self._metadata.topic(topic) is not None:
                value = ",".join(sorted(wanted)) or None
                yield ConfigRecord(resource_type=ResourceType.TOPIC, resource_name=topic, name=key, value=value)
