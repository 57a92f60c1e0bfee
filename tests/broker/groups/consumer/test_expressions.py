"""Subscriptions by regular expression."""

from __future__ import annotations

from ottla.errors import ErrorCode
from tests.kit.groups.consumers import Consumer, ConsumerContext
from tests.kit.groups.context import GROUP


def test_expressions_must_match_the_whole_topic_name() -> None:
    group = ConsumerContext(topics={"topic": 1, "topic-b": 1, "a-topic": 1})
    group.enter("a", None, subscribed_topic_regex="topic.*")
    response = group.beat("a", 1)
    assert (response.member_epoch, group.assigned(response)) == (2, {"topic": (0,), "topic-b": (0,)})
    (member,) = group.describe_consumers().members
    assert (member.subscribed_topic_regex, member.subscribed_topic_names) == ("topic.*", ())
    assert group.restarted().durable() == group.durable()
    assert group.restarted().beat("a", 2).member_epoch == 2


def test_named_topics_are_assigned_first_and_matching_topics_soon_after() -> None:
    """As in Kafka 4.3.1, except that a member without partitions gets a short heartbeat interval."""
    group = ConsumerContext(topics={"topic": 1, "other": 1})
    response = group.enter("a", None, subscribed_topic_regex="top..")
    assert (response.member_epoch, group.assigned(response), response.heartbeat_interval_ms) == (1, {}, 100)
    response = group.beat("a", 1)
    assert (response.member_epoch, group.assigned(response)) == (2, {"topic": (0,)})
    assert response.heartbeat_interval_ms == 5_000

    response = group.enter("b", ["other"], subscribed_topic_regex="o.*")
    assert (group.assigned(response), response.heartbeat_interval_ms) == ({"other": (0,)}, 5_000)
    # A regex that is already resolved to topics is not resolved again.
    response = group.enter("c", None, subscribed_topic_regex="top..")
    assert response.heartbeat_interval_ms == 5_000


def test_an_expression_is_resolved_without_another_heartbeat() -> None:
    group = ConsumerContext(topics={"topic": 2, "other": 1})
    group.enter("a", ["other"])
    group.enter("b", None, subscribed_topic_regex="top..")
    group.beat("a", 2)
    described = group.describe_consumers()
    assert (described.group_epoch, described.assignment_epoch) == (3, 3)


def test_expressions_find_new_topics_after_a_while() -> None:
    group = ConsumerContext(topics={"topic": 1})
    group.enter("a", None, subscribed_topic_regex="topic.*")
    assert group.beat("a", 1).member_epoch == 2
    group.set_topics({"topic": 1, "topic-b": 1})
    assert group.beat("a", 2).member_epoch == 2
    group.advance(10_001)
    response = group.beat("a", 2)
    assert (response.member_epoch, group.assigned(response)) == (3, {"topic": (0,), "topic-b": (0,)})
    group.set_topics({"topic": 1, "topic-b": 1, "unrelated": 1})
    group.advance(10_001)
    assert group.beat("a", 3).member_epoch == 3


def test_an_expression_is_removed_with_the_last_member_that_uses_it() -> None:
    group = ConsumerContext(topics={"topic": 2, "other": 2})
    a, b = Consumer(group, "a"), Consumer(group, "b")
    a.take(group.enter("a", None, subscribed_topic_regex="t.*"))
    b.take(group.enter("b", None, subscribed_topic_regex="t.*"))
    for _ in range(3):
        a.take(group.beat("a", a.epoch, owned=a.owned))
        b.take(group.beat("b", b.epoch, owned=b.owned))
    assert (a.owned, b.owned) == ({"topic": (0,)}, {"topic": (1,)})
    consumers = group.machine.table.consumers.get(GROUP)
    assert consumers is not None
    a.take(group.beat("a", a.epoch, owned=a.owned, subscribed_topic_regex="oth.."))
    assert {regex for regex, _ in consumers.regexes.items()} == {"t.*"}
    for _ in range(2):
        a.take(group.beat("a", a.epoch, owned=a.owned))
    assert {regex for regex, _ in consumers.regexes.items()} == {"t.*", "oth.."}
    assert a.owned == {"other": (0, 1)}
    b.leave()
    assert {regex for regex, _ in consumers.regexes.items()} == {"oth.."}
    a.leave()
    assert not len(consumers.regexes)


def test_expressions_and_names_are_combined() -> None:
    group = ConsumerContext(topics={"topic": 1, "other": 1, "third": 1})
    group.enter("a", ["other"], subscribed_topic_regex="top..")
    response = group.beat("a", 2)
    assert group.assigned(response) == {"topic": (0,), "other": (0,)}
    assert group.delete_offsets(("topic", 0)).topics[0].partitions[0].error_code is (
        ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
    )


def test_invalid_expressions_are_rejected() -> None:
    group = ConsumerContext()
    for regex in ("(", "(?=look)", r"(a)\1"):
        response = group.enter("a", None, subscribed_topic_regex=regex)
        assert response.error_code is ErrorCode.INVALID_REGULAR_EXPRESSION
    # A backtracking engine would take exponential time.
    assert group.enter("b", None, subscribed_topic_regex="(a*)*b").error_code is ErrorCode.NONE
