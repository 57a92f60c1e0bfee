"""A broker keeps nothing of the topics, transactional ids and groups that were deleted or have expired."""

from __future__ import annotations

import gc
import os
import statistics
import types
from collections import Counter
from pathlib import Path

import pytest

from ottla._protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from ottla._protocol.messages.delete_groups import DeleteGroupsRequest
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from ottla._protocol.messages.leave_group import LeaveGroupRequest, MemberIdentity
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess, EmbeddedBroker
from tests.kit.groups.wire_members import Classic, Consumer, commit
from tests.kit.innocent import memory_bytes
from tests.kit.sharer import ACCEPT, GROUP_CONFIGS, Sharer, configure
from tests.kit.transactional import TransactionalProducer
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

SHORT_EXPIRY = {
    "group.min.session.timeout.ms": "1",
    "transactional.id.expiration.ms": "10000",
    "transaction.remove.expired.transaction.cleanup.interval.ms": "200",
    "producer.id.expiration.ms": "10000",
    "producer.id.expiration.check.interval.ms": "200",
    "log.segment.delete.delay.ms": "0",
    "log.retention.check.interval.ms": "500",
    "group.share.assignment.interval.ms": "0",
    "group.consumer.assignment.interval.ms": "0",
}


def use_once(broker: BrokerProcess | EmbeddedBroker, wire: Wire, number: int) -> None:
    """Create a topic, a transactional id and a group of each kind under new names, use them, and delete them."""
    topic, writer, classic, modern, shared = (f"{kind}-{number}" for kind in ("t", "w", "classic", "modern", "shared"))
    wire.create_with(topic, retention_ms="3600000")
    configure(wire, shared, share_auto_offset_reset="earliest")
    producer = TransactionalProducer(wire, writer).init()
    assert producer.produce(topic, b"value") is ErrorCode.NONE
    assert producer.send_offset(classic, topic, 0) is ErrorCode.NONE
    assert producer.end(commit=True) is ErrorCode.NONE
    assert wire.values(topic)[0] == b"value"

    member = Classic(wire, classic, session_ms=30_000)
    assert member.beat() is ErrorCode.NONE
    leave = LeaveGroupRequest(group_id=classic, members=(MemberIdentity(member_id=member.member_id),))
    assert wire.request(ApiKey.LEAVE_GROUP, 5, leave).error_code is ErrorCode.NONE

    consumer = Consumer(wire, modern, topic)
    consumer.beat()
    for offset in 0, 1:
        code = commit(wire, modern, offset, topic=topic, member_id=consumer.member_id, generation_id=consumer.epoch)
        assert code is ErrorCode.NONE
    consumer.send(ConsumerGroupHeartbeatRequest(group_id=modern, member_id=consumer.member_id, member_epoch=-1))

    with Sharer(broker, shared, topic) as sharer:
        first, last, _ = wait_until(sharer.fetch, pause_s=0)[0]
        assert sharer.acknowledge(first, last, ACCEPT) is ErrorCode.NONE
        sharer.leave()

    if number % 2:  # either order must clean up
        wire.delete(topic)
    deleted = wire.request(ApiKey.DELETE_GROUPS, 2, DeleteGroupsRequest(groups_names=(classic, modern, shared)))
    codes = {result.error_code for result in deleted.results}
    assert codes <= {ErrorCode.NONE, ErrorCode.GROUP_ID_NOT_FOUND}, deleted  # the periodic sweep may come first
    if not number % 2:
        wire.delete(topic)
    # As in Kafka, a group's configuration outlives the group.
    unset = AlterableConfig(name="share.auto.offset.reset", config_operation=1, value=None)
    resource = AlterConfigsResource(resource_type=GROUP_CONFIGS, resource_name=shared, configs=(unset,))
    wire.request(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, IncrementalAlterConfigsRequest(resources=(resource,)))


def connect(broker: BrokerProcess | EmbeddedBroker) -> Wire:
    wire = Wire(broker.port)
    wire.request(ApiKey.FIND_COORDINATOR, 4, FindCoordinatorRequest(coordinator_keys=("any",)))
    return wire


def census(root: object) -> Counter[str]:
    """Count the references that can be reached from `root`, by the attribute that leads to them."""
    found: Counter[str] = Counter()
    seen, pending = {id(root)}, [(root, "")]
    while pending:
        holder, path = pending.pop()
        kind = type(holder)
        children = [(child, path) for child in gc.get_referents(holder)]
        if kind.__module__.startswith("ottla.broker"):
            names = [*getattr(holder, "__dict__", ()), *getattr(kind, "__slots__", ())]
            children = [(getattr(holder, name, None), f"{kind.__name__}.{name}") for name in names] or children
        elif isinstance(holder, types.FunctionType):
            children = [(cell, path) for cell in holder.__closure__ or ()]
        elif isinstance(holder, type | types.ModuleType | types.FrameType) or kind.__name__ == "Deadlines":
            # Trio drops cancelled deadlines only when there are a thousand.
            continue
        for child, child_path in children:
            found[child_path] += 1
            if id(child) not in seen:
                seen.add(id(child))
                pending.append((child, child_path))
    return found


@pytest.mark.slow
def test_no_python_object_grows_with_the_names_that_were_used() -> None:
    rounds = 30
    topics = "offsets.topic", "transaction.state.log", "share.coordinator.state.topic"
    settings = SHORT_EXPIRY | {f"{topic}.num.partitions": "1" for topic in topics}
    with EmbeddedBroker(settings=settings) as broker, connect(broker) as wire:

        def count_after(numbers: range) -> Counter[str]:
            for number in numbers:
                use_once(broker, wire, number)
            broker.clock.advance(minutes=2)  # past the expiry of ids, but not the periodic sweep of groups
            broker.freeze()
            try:
                return census(broker.server)
            finally:
                broker.thaw()

        before = count_after(range(10))
        grown = (after := count_after(range(10, 10 + rounds))) - before
        if max(grown.values(), default=0) >= rounds // 2:  # a task may have been in flight; a leak grows again
            grown &= count_after(range(10 + rounds, 10 + 2 * rounds)) - after
    assert before["GroupTable.groups"], "the census reaches the coordinators"
    assert {path: count for path, count in grown.items() if count >= rounds // 2} == {}


@pytest.mark.soak
def test_memory_levels_off(data_dir: Path) -> None:
    """This also sees Rust's memory. Bounded caches fill up in the first half.

    The metadata log stays in memory until a snapshot. The default of one in 4400 rounds looks like growth.
    """
    settings = SHORT_EXPIRY | {"metadata.log.max.record.bytes.between.snapshots": "200000"}
    rounds = int(os.environ.get("SOAK_ROUNDS", "20000"))
    resident_bytes = []
    with BrokerProcess(data_dir, settings=settings) as broker, connect(broker) as wire:
        for number in range(rounds):
            use_once(broker, wire, number)
            resident_bytes.append(memory_bytes(broker, "RssAnon"))
            if (number + 1) % (rounds // 20) == 0:
                print(f"round {number + 1}: {resident_bytes[-1] >> 10} KiB", flush=True)
    bytes_per_round, _ = statistics.linear_regression(range(rounds // 2, rounds), resident_bytes[rounds // 2 :])
    print(f"{bytes_per_round:.0f} bytes per round in the second half")
    assert bytes_per_round < 200
