"""Calls to services just after shutdown."""

from __future__ import annotations

import trio

from ottla.broker.groups.core import records
from tests.broker.groups.group_fakes import FakeCoordinator


def test_leadership_gained_during_shutdown_is_not_loaded() -> None:
    async def main() -> None:
        coordinator = FakeCoordinator()
        async with trio.open_nursery() as nursery:
            await nursery.start(coordinator.runtime.run)
            nursery.cancel_scope.cancel()
        coordinator.logs[0].records = [records.offset_commit("group", "topic", 0, records.OffsetCommitValue(1))]
        coordinator.start_all()
        assert not coordinator.runtime.is_ready(0)

    trio.run(main)
