"""Computes the changes that give a cluster what a project declares.

Invariants: no change removes a topic, a topic's setting, a user, an ACL, a schema or a connector. A change that can
lose data says so in `losses`. After any prefix of the changes, planning again yields the rest.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from dataclasses import replace
from difflib import get_close_matches
from fnmatch import fnmatchcase
from typing import Final

from ottla._auth.acl import WILDCARD, Acl, Permission
from ottla._auth.acl_words import principal_of, removal_command
from ottla._common import queues
from ottla._config.definition import HIDDEN
from ottla.broker.config import TOPIC_KEYS
from ottla.project.core.access import acl_words, connector_needs, lockouts
from ottla.project.core.losses import connector_losses, queue_losses, topic_losses
from ottla.project.core.state import (
    Change,
    Comparison,
    Connector,
    Declared,
    Login,
    Observed,
    Plan,
    Queue,
    Settings,
    TopicState,
)
from ottla.project.model import TopicEntry

ALLOW_OPTION: Final = "--allow-data-loss"
_MISSPELLED: Final = 0.8
"""The similarity to a known topic from which an unknown one is an error."""
_MANAGED: Final = (
    ".throttled.replicas",
    "ottla.accept.lost.offsets",
    "ottla.backup.enable",
    "ottla.sync.required.by",
    "diskless.enable",
    "remote.storage.enable",
)
"""The endings of topic settings that the brokers or other commands set."""


def plan_changes(declared: Declared, observed: Observed, *, allow_data_loss: bool = False) -> Plan:
    """Return the plan. It must not be carried out if it has problems.

    Topics come before the logins and ACLs with which a client could auto-create them, and connectors come last.
    """
    plan = Plan()
    for name, topic in declared.topics.items():
        plan.changes += _topic(plan, name, topic, observed)
    for name, queue in declared.queues.items():
        plan.changes += _queue(plan, name, queue, observed)
    plan.changes += [*_users(plan, declared, observed), *_acls(plan, declared, observed)]
    for subject, schema in declared.schemas.items():
        if not observed.subjects.get(subject):
            change = Change(action="create", kind="schema", name=subject, details=[schema.format])
            plan.changes.append(replace(change, action="update") if subject in observed.subjects else change)
    for name, connector in declared.connectors.items():
        plan.changes += _connector(connector, observed.connectors.get(name))
        if name in observed.connectors:
            plan.notes += _missing_outputs(connector, declared, observed)
    if others := sorted(observed.connectors.keys() - declared.connectors.keys()):
        plan.notes.append(f"connectors that are not in the file keep running: {', '.join(others)}")
    _check_mentions(plan, declared, observed)
    for change in () if allow_data_loss else plan.changes:
        plan.problems += [f"{change.key}: {loss}. To do it anyway, pass {ALLOW_OPTION}" for loss in change.losses]
    return plan


def _replicas(plan: Plan, key: str, wanted: int | None, observed: Observed) -> int | None:
    """Return the replication factor of a new topic. A single broker stands in for the cluster during development."""
    if wanted is not None and wanted > 1 and observed.brokers == 1:
        plan.notes.append(f"{key}: it gets 1 replica instead of {wanted}, because the cluster has one broker")
        return 1
    return wanted


def _layout(partitions: int | None, replicas: int | None) -> list[str]:
    return [f"{name}={n}" for name, n in (("partitions", partitions), ("replication_factor", replicas)) if n]


def _growth(plan: Plan, key: str, wanted: TopicEntry | Queue, state: TopicState, observed: Observed) -> int | None:
    """Return the partition count to grow to, if any, and report the differences in layout that are not applied."""
    name = key.partition(".")[2]
    if wanted.replication_factor not in (None, state.replication_factor) and observed.brokers > 1:
        command = f"ottla topics set-replicas {name} --replication-factor {wanted.replication_factor}"
        text = f"it is {state.replication_factor} on the cluster, and a change moves data: run `{command}`"
        plan.problems.append(f"{key}.replication_factor: {text}")
    if wanted.partitions is None or wanted.partitions == state.partitions:
        return None
    if wanted.partitions < state.partitions:
        plan.problems.append(
            f"{key}.partitions: it has {state.partitions} partitions, and none can be removed: write "
            f"{state.partitions}, or delete it with all its records by `ottla {key.partition('.')[0]} delete {name}`"
        )
        return None
    return wanted.partitions


def _is_set(settings: Settings, name: str, text: str) -> bool:
    """Return whether a topic has its own setting of this value. A default of the brokers could change later."""
    key = TOPIC_KEYS[name]
    if name not in settings.own:
        return False
    one, other = key.parse(settings.values[name]), key.parse(text)
    return bool(set(one) == set(other) if isinstance(one, tuple) else one == other)


def _topic(plan: Plan, name: str, topic: TopicEntry, observed: Observed) -> Iterator[Change]:
    key = f"topics.{name}"
    if (state := observed.topics.get(name)) is None:
        replicas = _replicas(plan, key, topic.replication_factor, observed)
        yield Change(
            action="create",
            kind="topic",
            name=name,
            details=_layout(topic.partitions, replicas) + [f"{k}={v}" for k, v in topic.config.items()],
            partitions=topic.partitions,
            replication_factor=replicas,
            settings=topic.config,
        )
        return
    values = state.settings.values
    if values.get(queues.QUEUE_GROUP) or values.get(queues.DELAY_TARGET):
        plan.problems.append(f"{key}: on the cluster it belongs to a queue: declare the queue, or choose another name")
        return
    settings = {k: v for k, v in topic.config.items() if not _is_set(state.settings, k, v)}
    details = [
        f"{k}={values.get(k, TOPIC_KEYS[k].default)}{'' if k in state.settings.own else ' (default)'} -> {v}"
        for k, v in settings.items()
    ]
    losses = list(topic_losses(values, settings))
    if partitions := _growth(plan, key, topic, state, observed):
        details.append(f"partitions={state.partitions} -> {partitions}")
        if state.may_have_keys:
            losses.append("adding partitions moves keys to other partitions, away from their earlier records and state")
    for setting in sorted(state.settings.own - topic.config.keys()):
        if not setting.endswith(_MANAGED):
            text = f"{setting}={values[setting]} is not in the file, and stays"
            plan.notes.append(f"{key}: {text}. `ottla configs unset topic {name} {setting}` restores the default")
    if details:
        yield Change(
            action="update",
            kind="topic",
            name=name,
            details=details,
            losses=losses,
            partitions=partitions,
            settings=settings,
        )


def _queue(plan: Plan, name: str, queue: Queue, observed: Observed) -> Iterator[Change]:
    key, given = f"queues.{name}", [f"{option}={value}" for option, value in queue.options.items()]
    if (state := observed.topics.get(name)) is None:
        replicas = _replicas(plan, key, queue.replication_factor, observed)
        yield Change(
            action="create",
            kind="queue",
            name=name,
            details=_layout(queue.partitions, replicas) + given,
            partitions=queue.partitions,
            replication_factor=replicas,
            builds_queue=True,
        )
        return
    details, losses, changed = list[str](), list[str](), dict[str, str]()
    if not state.settings.values.get(queues.QUEUE_GROUP):
        details, builds = ["topic -> queue", *given], True
        losses.append("turning the existing topic into a queue makes its records jobs, which expire once they are done")
    else:
        missing = [
            one for one in (queues.delay_topic(name), queues.dead_letter_topic(name)) if one not in observed.topics
        ]
        details, builds = [f"add the topic {topic}" for topic in missing], bool(missing)
        for option, before in _queue_options(plan, name, queue, state, observed.groups[name]):
            if (after := queue.options[option]) != before:
                details.append(f"{option}={before} -> {after}")
                losses += queue_losses(option, before, after)
                changed[option] = str(after)
    if partitions := _growth(plan, key, queue, state, observed):
        details.append(f"partitions={state.partitions} -> {partitions}")
    if details:
        yield Change(
            action="update",
            kind="queue",
            name=name,
            details=details,
            losses=losses,
            partitions=partitions,
            settings={queues.QUEUE_MAX_BYTES: changed["max_bytes"]} if "max_bytes" in changed else {},
            group_settings={key: changed[option] for option, key in queues.GROUP_OPTIONS.items() if option in changed},
            builds_queue=builds,
        )


def _queue_options(
    plan: Plan, name: str, queue: Queue, topic: TopicState, group: Settings
) -> Iterator[tuple[str, int]]:
    """Yield the current values of the declared options, and report the others unless they have their defaults."""
    defaults = {"backoff_ms": queues.BACKOFF_MS, "max_backoff_ms": queues.MAX_BACKOFF_MS, "max_bytes": queues.MAX_BYTES}
    places = [(option, group, key) for option, key in queues.GROUP_OPTIONS.items()]
    for option, settings, key in (*places, ("max_bytes", topic.settings, queues.QUEUE_MAX_BYTES)):
        value = int(settings.values.get(key) or -1)
        if option in queue.options:
            yield option, value
        elif key in settings.own and value != defaults.get(option):
            plan.notes.append(f"queues.{name}: {option}={value} is not in the file, and stays. Set it to change it")


def login_of(mechanism: str, credentials: Mapping[str, Comparison]) -> Login:
    """Return the state of a user that is declared with `mechanism`, given each of its credentials by mechanism."""
    if "different" in credentials.values():
        return "different"
    has_unknown = "unknown" in credentials.values()
    if mechanism not in credentials:
        # Adding the mechanism also replaces the password that could not be compared.
        return "different" if has_unknown else "missing"
    if credentials[mechanism] == "unknown":
        return "unknown"
    return "partly unknown" if has_unknown else "same"


def _users(plan: Plan, declared: Declared, observed: Observed) -> Iterator[Change]:
    for name, user in declared.users.items():
        login = observed.users.get(name, "missing")
        is_caller = principal_of(name) == observed.caller.principal
        command = f"ottla users set {shlex.quote(name)}"
        if login == "missing":
            yield Change(action="create", kind="user", name=name, details=[user.mechanism])
        elif login == "unknown":
            text = f"its password stays, because this connection has no {user.mechanism} login to compare it"
            plan.notes.append(f"users.{name}: {text}. `{command}` changes it")
        elif login == "partly unknown":
            text = f"it also has a password for another mechanism than {user.mechanism}, which cannot be compared here"
            plan.notes.append(f"users.{name}: {text}. `{command}` replaces both")
        elif login == "different" and is_caller and not observed.caller.has_declared_password:
            text = "it differs from the one with which this command logs in, and a change would lock the command out"
            plan.problems.append(f"users.{name}.password: {text}: use `{command}`")
        elif login == "different":
            yield Change(action="update", kind="user", name=name, details=["new password"])


def _acls(plan: Plan, declared: Declared, observed: Observed) -> Iterator[Change]:
    if observed.acls is None:
        plan.notes += ["acls: they are skipped, because the cluster has no authorizer"] * bool(declared.acls)
        return
    new = [acl for acl in dict.fromkeys(declared.acls) if acl not in observed.acls]
    plan.problems += lockouts(declared, observed.acls, new, observed.caller) if new else ()
    for acl in sorted(observed.acls - set(declared.acls), key=removal_command):
        if acl.principal in declared.principals:
            text = f"an ACL that {'allows' if acl.permission is Permission.ALLOW else 'denies'} {_acl_text(acl)}"
            plan.notes.append(f"acls: {text} is not in the file, and stays. `{removal_command(acl)}` removes it")
    for acl in sorted(new, key=lambda acl: acl.permission is Permission.ALLOW):  # a denial before what it restricts
        name = f"{acl.permission.name.lower()} {_acl_text(acl)}"
        yield Change(action="create", kind="acl", name=name, acl=acl)


def _acl_text(acl: Acl) -> str:
    host = "" if acl.host == WILDCARD else f" from {acl.host}"
    return f"{acl_words(acl)}{host}"


def _connector(connector: Connector, stored: Mapping[str, str] | None) -> Iterator[Change]:
    written, config = connector.written, connector.config
    if stored is None:
        details = [f"{key}={text}" for key, text in written.items() if key != "name"]
        yield Change(action="create", kind=connector.kind, name=connector.name, details=details)
        return
    details = [f"remove {key}" for key in sorted(stored.keys() - config.keys())]
    for key, text in written.items():
        if key not in stored:
            details.append(f"add {key}={text}")
        elif stored[key] != config[key]:
            # The earlier value of a reference may be a secret, whatever the setting's name.
            details.append(f"{key}={stored[key] if text == config[key] else HIDDEN} -> {text}")
    if details:
        losses = list(connector_losses(stored, config, is_table=connector.kind == "table"))
        yield Change(action="update", kind=connector.kind, name=connector.name, details=details, losses=losses)


def _missing_outputs(connector: Connector, declared: Declared, observed: Observed) -> Iterator[str]:
    """Yield a note for each missing topic of an existing source connector, whose offsets outlive its topics."""
    needs = connector_needs(connector.name, connector.config, is_sink=False)
    patterns = [resource.removeprefix("topic:") for operations, resource in needs if operations == "write create"]
    for topic in sorted(declared.topics.keys() - observed.topics.keys()):
        if any(fnmatchcase(topic, pattern) for pattern in patterns):
            yield (
                f"topics.{topic}: it is missing, although the connector {connector.name} writes to it. If it was "
                "deleted, its records do not come back until you reset the connector's offsets or request a snapshot"
            )


def _check_mentions(plan: Plan, declared: Declared, observed: Observed) -> None:
    """Report the topics that the file names, and that nothing creates. Another application may create one later."""
    known = {*declared.topics, *observed.topics, *declared.produced}
    known |= {one for q in declared.queues for one in (q, queues.delay_topic(q), queues.dead_letter_topic(q))}
    prefixes = tuple(name.removesuffix(WILDCARD) for name in declared.produced if name.endswith(WILDCARD))
    for key, topic in dict.fromkeys(declared.mentions):
        if topic in known or topic.startswith(prefixes):
            continue
        text = f"{key}: the topic {topic!r} is neither in the file nor on the cluster"
        if near := get_close_matches(topic, sorted(known), 1, _MISSPELLED):
            plan.problems.append(f"{text}: did you mean {near[0]!r}? If not, declare it")
        elif key.startswith("tables."):
            plan.problems.append(f"{text}: declare it")
        else:
            plan.notes.append(text)
