"""The assignors give every partition of a subscribed topic to exactly one subscriber."""

from __future__ import annotations

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ottla._common.topic_partition import TopicPartition
from ottla.client._consumer.core.assignors import ASSIGNORS, COOPERATIVE_STICKY, RANGE, STICKY, Assignor
from ottla.client._consumer.core.consumer_protocol import (
    MalformedSubscription,
    MemberSubscription,
    decode_assignment,
    decode_subscription,
    encode_assignment,
    encode_subscription,
)

topics = st.sampled_from(["a", "b", "c", "d"])
subscriptions = st.dictionaries(st.text(min_size=1, max_size=4), st.lists(topics, unique=True), min_size=1, max_size=6)
counts = st.fixed_dictionaries({t: st.integers(0, 9) for t in "abcd"})


def wanting(subscriptions: dict[str, list[str]]) -> dict[str, MemberSubscription]:
    return {member: MemberSubscription(tuple(wants)) for member, wants in subscriptions.items()}


@pytest.mark.parametrize("assignor", ASSIGNORS.values(), ids=lambda a: a.name)
@given(subscriptions=subscriptions, counts=counts)
def test_each_partition_has_one_subscribed_owner(
    assignor: Assignor, subscriptions: dict[str, list[str]], counts: dict[str, int]
) -> None:
    assignment = assignor.assign(wanting(subscriptions), counts)
    dealt = [p for partitions in assignment.values() for p in partitions]
    wanted = {t for wants in subscriptions.values() for t in wants}
    assert sorted(dealt) == sorted(TopicPartition(t, p) for t in wanted for p in range(counts[t]))
    assert all(p.topic in subscriptions[member] for member, partitions in assignment.items() for p in partitions)


def test_range_gives_consecutive_partitions_as_kafka_documents_it() -> None:
    assignment = RANGE.assign(wanting({"m0": ["t0", "t1"], "m1": ["t0", "t1"]}), {"t0": 3, "t1": 3})
    assert assignment["m0"] == [*(TopicPartition("t0", p) for p in (0, 1)), *(TopicPartition("t1", p) for p in (0, 1))]
    assert assignment["m1"] == [TopicPartition("t0", 2), TopicPartition("t1", 2)]


def owning(
    assignor: Assignor, shares: dict[str, list[TopicPartition]], topics: list[str]
) -> dict[str, MemberSubscription]:
    """Return the subscriptions of members that rejoin with their previous partitions."""
    return {
        member: MemberSubscription(
            tuple(topics), tuple(share) if assignor.is_cooperative else (), 1, assignor.user_data(share, 1)
        )
        for member, share in shares.items()
    }


@pytest.mark.parametrize("assignor", [STICKY, COOPERATIVE_STICKY], ids=lambda a: a.name)
@given(members=st.integers(1, 6), count=st.integers(0, 20), leaves=st.booleans())
def test_sticky_assignors_move_only_what_balance_requires(
    assignor: Assignor, members: int, count: int, leaves: bool
) -> None:
    names = [f"m{i}" for i in range(members)]
    before = assignor.assign(wanting({name: ["a"] for name in names}), {"a": count})
    if leaves and members > 1:
        before.pop("m0")
    else:
        before["new"] = []
    after = assignor.assign(owning(assignor, before, ["a"]), {"a": count})
    if assignor.is_cooperative:
        moved = count - sum(len(share) for share in after.values())
        assert moved <= -(-count // len(before)), "given up now, dealt in the next rebalance"
        after = assignor.assign(owning(assignor, after, ["a"]), {"a": count})
    sizes = sorted(len(share) for share in after.values())
    assert sum(sizes) == count
    assert sizes[-1] - sizes[0] <= 1
    kept = sum(len(set(before[member]) & set(after[member])) for member in before)
    assert kept == sum(min(len(before[member]), len(after[member])) for member in before)


@given(st.lists(topics, unique=True), st.lists(st.builds(TopicPartition, topics, st.integers(0, 99)), unique=True))
def test_formats_round_trip(names: list[str], partitions: list[TopicPartition]) -> None:
    subscription = MemberSubscription(tuple(sorted(names)), tuple(sorted(partitions)), 7, b"data")
    assert decode_subscription(encode_subscription(subscription)) == subscription
    assert decode_assignment(encode_assignment(partitions)) == sorted(partitions)


@pytest.mark.parametrize(
    "data",
    [b"\x00", b"\x00\x01\x00\x00\x00\x01", b"\x00\x01\x00\x00\x00\x01\xff\xff", b"\x00\x01\x00\x00\x00\x01\x00\x09ab"],
)
def test_foreign_bytes_give_a_clear_error(data: bytes) -> None:
    with pytest.raises(MalformedSubscription):
        decode_assignment(data)
    with pytest.raises(MalformedSubscription):
        decode_subscription(data)


@given(st.binary(max_size=40))
def test_foreign_bytes_never_raise_anything_else(data: bytes) -> None:
    for decode in (decode_subscription, decode_assignment):
        with contextlib.suppress(MalformedSubscription):
            decode(data)
