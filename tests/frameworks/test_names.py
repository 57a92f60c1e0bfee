"""Queue names and routing keys."""

from __future__ import annotations

import pytest

from ottla._adapters import topic_name
from ottla._common.queues import dead_letter_topic, delay_topic
from ottla._common.topics import collision_key, is_valid_name
from ottla.celery._exchanges import Binding


@pytest.mark.parametrize("prefix", ["", "shop."])
def test_each_queue_name_gets_topics_that_no_other_has(prefix: str) -> None:
    names = [
        "a",
        "a.delayed",
        "dlq.a",
        "a b",
        "a:b",
        "a-b",
        "é",
        "è",
        "x" * 249,
        "x" * 250,
        "kombu.bindings",
        ".",
        "__a",
    ]
    topics = [topic_name(name, prefix) for name in names]
    assert all(topic.startswith(prefix) for topic in topics)
    topics += [*map(delay_topic, topics), *map(dead_letter_topic, topics), f"{prefix}kombu.bindings"]
    assert all(map(is_valid_name, topics))
    assert len(set(map(collision_key, topics))) == len(topics)


def test_names_never_change_because_waiting_jobs_would_be_lost() -> None:
    assert [topic_name(name) for name in ("celery", "mail:high")] == ["celery", "mail-high-299f1d1628b2"]


@pytest.mark.parametrize(
    ("pattern", "matching", "others"),
    [
        ("a.*", ["a.b"], ["a", "a.b.c", "b.b"]),
        ("a.#", ["a", "a.b", "a.b.c"], ["ab", "b.a"]),
        ("#", ["", "a", "a.b"], []),
        ("#.b.#", ["b", "a.b", "b.c", "a.a.b.c"], ["a.c", ""]),
        ("*.#.c", ["a.c", "a.b.c"], ["c", "a.c.d"]),
        ("", [""], ["a"]),
    ],
)
def test_topic_patterns_follow_amqp(pattern: str, matching: list[str], others: list[str]) -> None:
    assert list(filter(Binding("x", "topic", pattern, "q").matches, matching + others)) == matching
