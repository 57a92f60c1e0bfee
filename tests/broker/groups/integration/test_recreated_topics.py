"""A topic is deleted and created again while its groups' coordinator cannot notice."""

from __future__ import annotations

import pytest

import ottla
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup
from ottla._protocol.versions import ApiKey
from ottla.broker.coordinator.core.shard import Outcome
from ottla.broker.groups.core.machine import GroupMachine
from ottla.errors import ErrorCode
from tests.kit.groups.wire_members import commit, fetch
from tests.kit.transactional import TransactionalProducer
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire


def listed(wire: Wire, group: str, *, version: int, is_stable: bool) -> list[int]:
    request = OffsetFetchRequest(
        groups=(OffsetFetchRequestGroup(group_id=group, topics=None),), require_stable=is_stable
    )
    (found,) = wire.request(ApiKey.OFFSET_FETCH, version, request).groups
    assert found.error_code is ErrorCode.NONE
    return [partition.committed_offset for topic in found.topics for partition in topic.partitions]


@pytest.mark.parametrize("is_transactional", [False, True], ids=["plain", "transactional"])
def test_the_new_topic_does_not_get_the_offsets_of_the_old(
    monkeypatch: pytest.MonkeyPatch, is_transactional: bool
) -> None:
    # A frozen coordinator writes no tombstones, and its successor starts after the deletion.
    monkeypatch.setattr(GroupMachine, "on_topics_deleted", lambda *_: Outcome())
    with ottla.embedded() as broker:
        with Wire(broker.port) as wire:
            wire.request(ApiKey.FIND_COORDINATOR, 4, FindCoordinatorRequest(coordinator_keys=("group",)))
            wire.create("topic")
            wire.create("kept")
            wait_until(lambda: commit(wire, "group", 7, topic="kept") is ErrorCode.NONE)
            if is_transactional:
                producer = TransactionalProducer(wire, "writer").init()
                assert producer.send_offset("group", "topic", 100) is ErrorCode.NONE
                assert producer.end(commit=True) is ErrorCode.NONE
            else:
                assert commit(wire, "group", 100) is ErrorCode.NONE
            wait_until(lambda: fetch(wire, "group") == 100)
            wire.delete("topic")
            assert listed(wire, "group", version=9, is_stable=False) == [7]
            wire.create("topic")
        broker.stop()
        broker.start()
        with Wire(broker.port) as wire:
            assert fetch(wire, "group") == -1
            for version, is_stable in (9, False), (9, True), (10, False):
                assert listed(wire, "group", version=version, is_stable=is_stable) == [7]
            assert commit(wire, "group", 3) is ErrorCode.NONE
            assert sorted(listed(wire, "group", version=9, is_stable=False)) == [3, 7]
