"""The subject of a topic's keys or values. Source: Confluent's TopicNameStrategy.

The names of Streams' internal topics begin with `application.id`, so each application has separate subjects.
"""

from __future__ import annotations


def subject_for(topic: str, *, is_key: bool = False) -> str:
    """Return `TOPIC-key` or `TOPIC-value`."""
    return f"{topic}-key" if is_key else f"{topic}-value"


def topic_of(subject: str) -> str | None:
    """Return the topic that a subject belongs to, or None if its name follows another rule."""
    topic, _, part = subject.rpartition("-")
    return topic if topic and part in ("key", "value") else None
