"""The placement planner, on generated clusters."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ottla._common.balancing import Move, PartitionLoad, plan_moves, throttle_entries
from ottla._common.topic_partition import TopicPartition

MIB = 1 << 20
Cluster = tuple[list[PartitionLoad], dict[int, str | None]]


@st.composite
def clusters(draw: st.DrawFn, *, is_uniform: bool = False) -> Cluster:
    brokers = list(range(1, draw(st.integers(1, 7)) + 1))
    names = st.none() if is_uniform else st.sampled_from([None, "a", "b", "c"])
    load = st.builds(
        PartitionLoad,
        partition=st.builds(TopicPartition, st.sampled_from("xyz"), st.integers(0, 99)),
        replicas=st.lists(st.sampled_from(brokers), min_size=1, max_size=3, unique=True).map(tuple),
        size_bytes=st.just(0) if is_uniform else st.integers(0, 50).map(lambda n: n**2 * MIB),
        bytes_per_second=st.just(0) if is_uniform else st.sampled_from([0, 0, MIB, 7 * MIB]),
        is_pinned=st.just(False) if is_uniform else st.sampled_from([False, False, False, True]),
    )
    return draw(st.lists(load, max_size=30, unique_by=lambda one: one.partition)), {b: draw(names) for b in brokers}


def applied(loads: Sequence[PartitionLoad], moves: Iterable[Move]) -> list[PartitionLoad]:
    after = {move.partition: move.after for move in moves}
    return [replace(load, replicas=after.get(load.partition, load.replicas)) for load in loads]


def rack_count(replicas: Iterable[int], racks: Mapping[int, str | None]) -> int:
    return len({racks[broker] or broker for broker in replicas})


def striped(count: int, brokers: int, factor: int) -> list[PartitionLoad]:
    return [
        PartitionLoad(partition=TopicPartition("t", n), replicas=tuple((n + i) % brokers + 1 for i in range(factor)))
        for n in range(count)
    ]


@given(clusters())
def test_a_plan_keeps_factors_uses_all_racks_and_is_final(cluster: Cluster) -> None:
    loads, racks = cluster
    after = applied(loads, plan_moves(loads, targets=racks, racks=racks))
    for old, new in zip(loads, after, strict=True):
        assert len(set(new.replicas)) == len(new.replicas) == len(old.replicas)
        if old.is_pinned:
            assert new == old
        else:
            assert rack_count(new.replicas, racks) == min(len(new.replicas), rack_count(racks, racks))
    assert plan_moves(after, targets=racks, racks=racks) == []


@pytest.mark.slow
@given(clusters(is_uniform=True))
def test_equal_partitions_end_even_with_the_fewest_copies(cluster: Cluster) -> None:
    loads, racks = cluster
    moves = plan_moves(loads, targets=racks, racks=racks, tolerance=0)
    before = Counter(broker for load in loads for broker in load.replicas)
    after = Counter(broker for load in applied(loads, moves) for broker in load.replicas)
    assert max(after[b] for b in racks) - min(after[b] for b in racks) <= 1
    assert sum(len(move.adding) for move in moves) == (after - before).total()


@given(clusters(), st.sets(st.integers(1, 7), max_size=2))
def test_leaving_brokers_are_emptied_and_nothing_else_moves(cluster: Cluster, leaving: set[int]) -> None:
    loads, racks = cluster
    left = racks.keys() - leaving
    after = applied(loads, plan_moves(loads, targets=racks, racks=racks, leaving=leaving, balance=False))
    for old, new in zip(loads, after, strict=True):
        assert set(old.replicas) - leaving <= set(new.replicas)
        assert len(set(new.replicas)) == len(old.replicas)
        if old.is_pinned or leaving.isdisjoint(old.replicas):
            assert new == old
        elif len(left) >= len(old.replicas):
            assert leaving.isdisjoint(new.replicas)
            assert rack_count(new.replicas, racks) >= min(rack_count(old.replicas, racks), rack_count(left, racks))


@given(clusters(), st.integers(1, 7))
def test_a_new_replication_factor_only_adds_or_only_removes(cluster: Cluster, factor: int) -> None:
    racks, factor = cluster[1], min(factor, len(cluster[1]))
    loads = [
        replace(one, replication_factor=factor, is_pinned=False, out_of_sync=one.replicas[1:]) for one in cluster[0]
    ]
    for old, new in zip(
        loads, applied(loads, plan_moves(loads, targets=racks, racks=racks, balance=False)), strict=True
    ):
        assert len(set(new.replicas)) == factor
        assert set(old.replicas) <= set(new.replicas) or set(new.replicas) <= set(old.replicas)
        assert old.replicas[0] in new.replicas  # the only replica in sync


def test_new_brokers_get_their_share_of_bytes_traffic_and_leaders() -> None:
    random = Random(1)
    loads = [
        replace(load, size_bytes=int(random.expovariate(1) * 99 * MIB), bytes_per_second=random.choice([0, 0, MIB]))
        for load in striped(300, 3, 3)
    ]
    moves = plan_moves(loads, targets=range(1, 6), racks={})
    after = applied(loads, moves)
    for shares in (
        [sum(load.size_bytes for load in after if b in load.replicas) for b in range(1, 6)],
        [sum(load.bytes_per_second for load in after if b in load.replicas) for b in range(1, 6)],
        [sum(b in load.replicas for load in after) for b in range(1, 6)],
        [sum(b == load.replicas[0] for load in after) for b in range(1, 6)],
    ):
        assert all(abs(share / (sum(shares) / 5) - 1) <= 0.051 for share in shares), shares
    assert sum(len(move.adding) for move in moves) <= 900 * 2 / 5 * 1.05


def test_each_topic_is_spread_when_sizes_are_unknown() -> None:
    loads = striped(48, 3, 1) + [
        replace(one, partition=TopicPartition("u", n)) for n, one in enumerate(striped(12, 3, 1))
    ]
    moves = plan_moves(loads, targets=range(1, 5), racks={}, tolerance=0)
    assert Counter(move.partition.topic for move in moves) == {"t": 12, "u": 3}


def test_a_limited_plan_is_continued_by_the_next() -> None:
    loads = striped(30, 3, 2)
    while moves := plan_moves(loads, targets=range(1, 5), racks={}, copies_max=4):
        assert sum(len(move.adding) for move in moves) <= 4
        loads = applied(loads, moves)
    assert sum(4 in load.replicas for load in loads) == 15


def test_only_moves_that_copy_are_throttled() -> None:
    copy = Move(partition=TopicPartition("t", 0), before=(1, 2), after=(3, 2))
    reorder = Move(partition=TopicPartition("u", 0), before=(1, 2), after=(2, 1))
    assert throttle_entries([copy, reorder]) == {
        ("t", "leader.replication.throttled.replicas"): {"0:1", "0:2"},
        ("t", "follower.replication.throttled.replicas"): {"0:3"},
    }
