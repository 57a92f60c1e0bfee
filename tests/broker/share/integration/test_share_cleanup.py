"""Share groups whose state log is pruned."""

from __future__ import annotations

import ottla
from ottla.client import EARLIEST, TopicPartition
from ottla.errors import ErrorCode
from tests.kit.sharer import ACCEPT, Sharer, configure
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

STATE = TopicPartition("__share_group_state", 0)
SETTINGS = {
    "group.share.assignment.interval.ms": "0",
    "share.coordinator.state.topic.num.partitions": "1",
    "share.coordinator.state.topic.prune.interval.ms": "20",
    "share.coordinator.snapshot.update.records.per.snapshot": "2",
}


def test_acknowledgements_survive_the_pruning_of_the_state_log() -> None:
    with ottla.embedded(settings=SETTINGS) as broker:
        with Wire(broker.port) as wire:
            wire.create("t")
            configure(wire, "g", share_auto_offset_reset="earliest")
            assert wire.produce("t", *[b"x"] * 12).error_code is ErrorCode.NONE
        with Sharer(broker, "g", "t") as one:
            assert one.fetch() == [(0, 11, 1)]
            for offset in (0, 1, 2, 4, 5, 6, 7, 8, 9, 10):
                assert one.acknowledge(offset, offset, ACCEPT) is ErrorCode.NONE
        wait_until(lambda: broker.admin.offsets.list_offsets({STATE: EARLIEST})[STATE].offset > 5)
        broker.kill()
        broker.start()
        with Sharer(broker, "g", "t") as one:
            assert [acquired[:2] for acquired in one.fetch()] == [(3, 3), (11, 11)]
