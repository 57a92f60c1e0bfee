"""Compares two versions of a topology, for `ottla streams diff`."""

from __future__ import annotations

from collections.abc import Iterable

from ottla.streams.config import StreamsConfig
from ottla.streams.placement import placed
from ottla.streams.topology import Topology


def differences(old: Topology, new: Topology, config: StreamsConfig) -> list[str]:
    """One line for each change that affects state or topics. Empty if the new version is a drop-in replacement."""
    old, new = placed(old, config), placed(new, config)
    found = []
    stores = old.stores.keys(), new.stores.keys()
    for name in sorted(stores[1] - stores[0]):
        found.append(f"+ store {name}: starts empty")
    for name in sorted(stores[0] - stores[1]):
        found.append(f"- store {name}: its contents are lost")
    for name in sorted(stores[0] & stores[1]):
        one, other = old.stores[name], new.stores[name]
        if one.kind != other.kind:
            found.append(f"! store {name}: was {one.kind}, is {other.kind}; the application must be reset")
        elif one.window_size_ms != other.window_size_ms:
            sizes = f"{one.window_size_ms} to {other.window_size_ms} ms"
            found.append(f"! store {name}: the window size changes from {sizes}; the application must be reset")
        elif one.retention_ms != other.retention_ms:
            found.append(f"~ store {name}: keeps {other.retention_ms} ms instead of {one.retention_ms}")
    topics = [{topic.name: topic for topic in each.internal_topics(config)} for each in (old, new)]
    for name in sorted(topics[1].keys() - topics[0].keys()):
        found.append(f"+ topic {name}: is created")
    for name in sorted(topics[0].keys() - topics[1].keys()):
        rest = "; its remaining records will not be processed" if name.endswith("-repartition") else ""
        found.append(f"- topic {name}: is no longer used{rest}")
    for name in sorted(topics[0].keys() & topics[1].keys()):
        one_topic, other_topic = topics[0][name], topics[1][name]
        if one_topic.partitions != other_topic.partitions:
            counts = f"{one_topic.partitions or 'the default'} to {other_topic.partitions or 'the default'}"
            found.append(f"! topic {name}: the partition count changes from {counts}; the application must be reset")
        if one_topic.config != other_topic.config:
            changed = sorted(dict(one_topic.config.items() ^ other_topic.config.items()))
            found.append(f"~ topic {name}: {', '.join(changed)} changes; only a longer retention is applied")
    inputs = [_inputs(each) for each in (old, new)]
    for topic in sorted(inputs[1] - inputs[0]):
        found.append(f"+ input {topic}")
    for topic in sorted(inputs[0] - inputs[1]):
        found.append(f"- input {topic}")
    owners = [_subtopologies_of_stores(each) for each in (old, new)]
    for store in sorted(owners[0].keys() & owners[1].keys()):
        if owners[0][store] != owners[1][store]:
            numbers = f"{owners[0][store]} to {owners[1][store]}"
            found.append(f"~ store {store}: moves from sub-topology {numbers}; it is restored from its changelog")
    return found


def _inputs(topology: Topology) -> set[str]:
    own = topology.repartition_topics()
    return {topic for topic in topology.source_topics() if topic not in own}


def _subtopologies_of_stores(topology: Topology) -> dict[str, int]:
    """Store -> the id of its sub-topology."""
    groups = topology.subtopologies()
    return {store: _group_of(topology.users_of(store), groups) for store in topology.stores}


def _group_of(users: Iterable[str], groups: list[list[str]]) -> int:
    return next((number for number, names in enumerate(groups) if any(user in names for user in users)), -1)
