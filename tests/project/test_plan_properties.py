"""Planning against a model of a cluster: it converges, repeats nothing, and loses no data unasked."""

from __future__ import annotations

import copy
import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ottla._auth.acl import Acl, Permission
from ottla._common import queues
from ottla.broker.config import TOPIC_KEYS
from ottla.project.core.access import acls_of
from ottla.project.core.plan import plan_changes
from ottla.project.core.state import (
    Caller,
    Change,
    Connector,
    Declared,
    Observed,
    Queue,
    Schema,
    Settings,
    TopicState,
    User,
)
from ottla.project.model import TopicEntry

VALUES = {
    "retention.ms": ["-1", "1000", "+1000", "604800000", "999999999999"],
    "retention.bytes": ["-1", "-5", "0", "5000"],
    "local.retention.ms": ["-2", "-1", "500"],
    "cleanup.policy": ["delete", "compact", "compact,delete", " delete, compact", ""],
    "remote.storage.enable": ["true", "FALSE"],
    "min.cleanable.dirty.ratio": ["0.5", ".50", "1e-1"],
}
GROUP_DEFAULTS = dict(zip(queues.GROUP_OPTIONS.values(), ("5", "0", "0", "30000"), strict=True))


def some(values: Mapping[str, list[Any]]) -> st.SearchStrategy[dict[str, Any]]:
    return st.fixed_dictionaries({}, optional={name: st.sampled_from(found) for name, found in values.items()})


def acl(user: str, operation: str, resource: str, permission: Permission = Permission.ALLOW) -> Acl:
    return next(acls_of(user, [operation], resource, permission))


def connector(config: dict[str, str]) -> Connector:
    return Connector(kind="connector", name="c", config=config, written=config)


COUNTS = st.none() | st.integers(1, 3)
OPTIONS = some({"max_attempts": [2, 5, 8], "backoff_ms": [0, 1000], "max_bytes": [-1, 100, 10**12]})
ACLS = st.builds(acl, *map(st.sampled_from, (["ann", "bob"], ["read", "all"], ["topic:*", "group:g"])))
PROJECTS = st.builds(
    Declared,
    topics=st.dictionaries(st.sampled_from("ab"), st.builds(TopicEntry, partitions=COUNTS, config=some(VALUES))),
    queues=st.dictionaries(st.sampled_from("bq"), st.builds(Queue, partitions=COUNTS, options=OPTIONS)),
    schemas=st.dictionaries(st.just("a-value"), st.just(Schema(key="topics.a", format="AVRO", text="{}"))),
    users=st.dictionaries(st.sampled_from(["ann", "bob"]), st.just(User(mechanism="SCRAM-SHA-512", password="x"))),
    acls=st.lists(ACLS, max_size=3),
    connectors=st.dictionaries(st.just("c"), some({"slot.name": ["x", "y"], "tasks.max": ["1", "2"]}).map(connector)),
).map(lambda one: replace(one, queues={name: q for name, q in one.queues.items() if name not in one.topics}))


def with_settings(before: Settings, changes: Mapping[str, str]) -> Settings:
    """Set values, and normalize them as a broker does."""
    keys = TOPIC_KEYS
    texts = {
        name: keys[name].format(keys[name].parse(text)) if name in keys else text for name, text in changes.items()
    }
    return Settings(values={**before.values, **texts}, own={*before.own, *changes})  # type: ignore[dict-item]


def make(change: Change, declared: Declared, cluster: Observed) -> None:
    name = change.name
    if change.acl is not None:
        cluster.acls = {*(cluster.acls or ()), change.acl}
    elif change.kind == "user":
        cluster.users[name] = "same"
    elif change.kind == "schema":
        cluster.subjects[name] = True
    elif change.kind == "connector":
        cluster.connectors[name] = declared.connectors[name].config
    else:
        defaults = Settings(values={key: TOPIC_KEYS[key].default or "" for key in VALUES})
        new = TopicState(partitions=1, replication_factor=1, settings=defaults, may_have_keys=name == "a")
        topic, changes = cluster.topics.get(name, new), dict(change.settings)
        if change.builds_queue and name not in cluster.groups:
            options = declared.queues[name].options
            changes |= queues.queue_configs(name, max_bytes=options.get("max_bytes", queues.MAX_BYTES))
            own = {key: str(options[option]) for option, key in queues.GROUP_OPTIONS.items() if option in options}
            cluster.groups[name] = with_settings(Settings(values=GROUP_DEFAULTS), own)
        if change.builds_queue:
            cluster.topics |= dict.fromkeys((queues.delay_topic(name), queues.dead_letter_topic(name)), new)
        if change.group_settings:
            cluster.groups[name] = with_settings(cluster.groups[name], change.group_settings)
        partitions = change.partitions or topic.partitions
        cluster.topics[name] = replace(topic, partitions=partitions, settings=with_settings(topic.settings, changes))


def kept(topic: TopicState) -> tuple[float, ...]:
    """Return measures of what a topic keeps. None may fall."""
    values = topic.settings.values
    total_ms, size, local_ms = (int(values[key]) for key in ("retention.ms", "retention.bytes", "local.retention.ms"))
    limits = total_ms, size, total_ms if local_ms == -2 else local_ms, int(values.get(queues.QUEUE_MAX_BYTES, -1))
    return (
        *(math.inf if limit < 0 else limit for limit in limits),
        *(policy not in values["cleanup.policy"] for policy in ("delete", "compact")),
        values["remote.storage.enable"] == "true",
        queues.QUEUE_GROUP not in values,
        -topic.partitions * topic.may_have_keys * (queues.QUEUE_GROUP not in values),
    )


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(st.lists(st.tuples(PROJECTS, st.booleans(), st.integers(0, 6)), min_size=2, max_size=3))
def test_successive_files_converge_and_lose_nothing_unasked(runs: list[tuple[Declared, bool, int]]) -> None:
    cluster = Observed(acls=set(), users={"bob": "different"})
    for declared, needs_identity, killed_after in runs:
        before, plan = copy.deepcopy(cluster), plan_changes(declared, cluster, allow_data_loss=needs_identity)
        assert cluster == before
        if plan.problems:
            continue
        for change in plan.changes[:killed_after]:
            make(change, declared, cluster)
        rest = plan_changes(declared, cluster, allow_data_loss=needs_identity)
        assert (rest.changes, rest.problems) == (plan.changes[killed_after:], [])
        for change in rest.changes:
            make(change, declared, cluster)
        again = plan_changes(declared, cluster)
        assert (again.changes, again.problems) == ([], [])

        assert set(declared.acls) | set(before.acls or ()) == cluster.acls
        for name, entry in declared.topics.items():
            actual = cluster.topics[name]
            assert entry.partitions in (None, actual.partitions)
            wanted = with_settings(Settings(), entry.config).values
            assert all(sorted(actual.settings.values[key]) == sorted(text) for key, text in wanted.items())
        for name, topic in before.topics.items():
            assert topic.settings.own <= cluster.topics[name].settings.own
            assert name in declared.topics or name in declared.queues or cluster.topics[name] == topic
            assert needs_identity or all(
                new >= old for old, new in zip(kept(topic), kept(cluster.topics[name]), strict=True)
            )
        for name, group in () if needs_identity else before.groups.items():
            key = queues.GROUP_OPTIONS["max_attempts"]
            assert int(cluster.groups[name].values[key]) >= int(group.values[key])
        for name, config in () if needs_identity else before.connectors.items():
            assert cluster.connectors[name].get("slot.name") == config.get("slot.name")


ADMINISTRATOR = {acl("ops", "all", "cluster"), acl("ops", "all", "topic:*")}


@pytest.mark.parametrize(
    ("caller", "existing", "new", "is_rejected"),
    [
        (Caller(principal="User:ops"), ADMINISTRATOR, acl("*", "alter", "cluster", Permission.DENY), True),
        (Caller(principal="User:ops"), ADMINISTRATOR, acl("ops", "all", "topic:a*", Permission.DENY), True),
        (Caller(principal="User:ops"), ADMINISTRATOR, acl("ann", "all", "cluster", Permission.DENY), False),
        (Caller(principal="User:ops"), ADMINISTRATOR, acl("*", "write", "topic:a", Permission.DENY), False),
        (Caller(), ADMINISTRATOR, acl("ops", "alter", "cluster", Permission.DENY), True),
        (Caller(principal="User:a", super_users={"User:a"}), set(), acl("*", "all", "cluster", Permission.DENY), False),
        (Caller(principal="User:ops", is_open_without_acl=True), set(), acl("ann", "read", "topic:a"), True),
    ],
)
def test_the_caller_is_not_locked_out(caller: Caller, existing: set[Acl], new: Acl, is_rejected: bool) -> None:
    plan = plan_changes(Declared(topics={"a": TopicEntry()}, acls=[new]), Observed(acls=existing, caller=caller))
    assert ["who applies this file" in problem for problem in plan.problems] == [True] * is_rejected
