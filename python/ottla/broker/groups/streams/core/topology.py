"""Resolves the topology of a streams group against the existing topics: its tasks, missing topics, or a problem.

Source: Kafka's `InternalTopicManager` and `CopartitionedTopicsEnforcer`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from enum import IntEnum

from msgspec import Struct
from msgspec.structs import replace

from ottla.broker.groups.core.topic_metadata import Topics
from ottla.broker.groups.streams.core.records import Subtopology, Topic

STEPS_MAX = 200_000
"""Bounds the time that deriving partition counts takes, which is quadratic in the size of a topology."""


class Status(IntEnum):
    """The status codes of a heartbeat response."""

    STALE_TOPOLOGY = 0
    MISSING_SOURCE_TOPICS = 1
    INCORRECTLY_PARTITIONED_TOPICS = 2
    MISSING_INTERNAL_TOPICS = 3
    SHUTDOWN_APPLICATION = 4


class _TopologyProblem(Exception):
    def __init__(self, status: Status, detail: str) -> None:
        super().__init__(detail)
        self.status = status


class Configured(Struct, frozen=True, kw_only=True):
    """A resolved topology. `tasks` is empty if there is a `problem`."""

    tasks: Mapping[str, int] = {}
    """The number of tasks by subtopology id."""
    missing: tuple[Topic, ...] = ()
    """The internal topics to create, with their partition counts."""
    problem: tuple[Status, str] | None = None


def input_topics(sub: Subtopology) -> tuple[str, ...]:
    """Return the source and repartition topics that a subtopology consumes."""
    return *sub.source_topics, *[topic.name for topic in sub.repartition_source_topics]


def topics_of(subtopologies: Iterable[Subtopology]) -> set[str]:
    """Return the input and changelog topics, whose changes bump the group epoch."""
    return {
        name for sub in subtopologies for name in (*input_topics(sub), *[t.name for t in sub.state_changelog_topics])
    }


def configure(subtopologies: tuple[Subtopology, ...], topics: Topics) -> Configured:
    """Derive the tasks and the missing internal topics from a topology and the existing topics."""
    count_of = topics.partition_count_of
    try:
        counts = _counts(subtopologies, count_of)
        tasks = {sub.subtopology_id: max([counts[n] for n in input_topics(sub)], default=0) for sub in subtopologies}
        wanted = [(topic, counts[topic.name]) for sub in subtopologies for topic in sub.repartition_source_topics]
        wanted += [(topic, tasks[sub.subtopology_id]) for sub in subtopologies for topic in sub.state_changelog_topics]
        missing = {}
        for topic, count in wanted:
            there = count_of(topic.name)
            if not there:
                missing[topic.name] = replace(topic, partitions=count)
            elif there != count:
                text = f"Existing topic {topic.name} has {there} partitions, and the application needs {count}."
                raise _TopologyProblem(Status.INCORRECTLY_PARTITIONED_TOPICS, text)
    except _TopologyProblem as problem:
        return Configured(problem=(problem.status, str(problem)))
    if missing:
        text = f"Internal topics are missing: [{', '.join(sorted(missing))}]"
        return Configured(missing=tuple(missing.values()), problem=(Status.MISSING_INTERNAL_TOPICS, text))
    return Configured(tasks=tasks)


def _counts(subtopologies: tuple[Subtopology, ...], count_of: Callable[[str], int]) -> dict[str, int]:
    """Return the partition count of every input topic, deriving those of the repartition topics."""
    internal = {topic.name: topic.partitions for sub in subtopologies for topic in sub.repartition_source_topics}
    sources = {name for sub in subtopologies for name in sub.source_topics if name not in internal}
    counts = {name: count_of(name) for name in sources}
    absent = sorted(name for name, count in counts.items() if not count)
    if absent:
        raise _TopologyProblem(Status.MISSING_SOURCE_TOPICS, f"Source topics {', '.join(absent)} are missing.")
    counts |= {name: count for name, count in internal.items() if count}
    free = {name for name, count in internal.items() if not count}
    written_from: dict[str, list[tuple[str, ...]]] = {name: [] for name in free}
    steps = len(counts)
    for sub in subtopologies:
        inputs = input_topics(sub)
        steps += 1 + sum(1 + len(g.source_topics) + len(g.repartition_source_topics) for g in sub.copartition_groups)
        for name in free.intersection(sub.repartition_sink_topics):
            written_from[name].append(inputs)
            steps += len(inputs)
    for passes in range(1, len(free) + 2):
        if passes * (steps + len(free)) > STEPS_MAX:
            text = "The topology is too complex to derive its partition counts: set those of its repartition topics."
            raise _TopologyProblem(Status.INCORRECTLY_PARTITIONED_TOPICS, text)
        before = dict(counts)
        for name in free:
            counts[name] = max((counts.get(each, 0) for inputs in written_from[name] for each in inputs), default=0)
        for sub in subtopologies:
            _copartition(sub, counts, free)
        if counts == before:
            break
    unknown = sorted(name for name in free if not counts.get(name))
    if unknown:
        text = f"Nothing says how many partitions these topics need: {', '.join(unknown)}."
        raise _TopologyProblem(Status.MISSING_SOURCE_TOPICS, text)
    return counts


def _copartition(sub: Subtopology, counts: dict[str, int], free: set[str]) -> None:
    for group in sub.copartition_groups:
        names = [sub.source_topics[place] for place in group.source_topics]
        names += [sub.repartition_source_topics[place].name for place in group.repartition_source_topics]
        fixed = {name: counts[name] for name in names if name not in free}
        if len(set(fixed.values())) > 1:
            text = f"Following topics do not have the same number of partitions: {dict(sorted(fixed.items()))}"
            raise _TopologyProblem(Status.INCORRECTLY_PARTITIONED_TOPICS, text)
        wanted = max(fixed.values(), default=max((counts.get(name, 0) for name in names), default=0))
        counts |= {name: wanted for name in names if name in free}
