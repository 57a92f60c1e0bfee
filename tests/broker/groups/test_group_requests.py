"""Group requests that consist of several slow steps."""

from __future__ import annotations

import trio
import trio.testing

from ottla._protocol.messages.delete_groups import DeleteGroupsRequest, DeleteGroupsResponse
from ottla._protocol.versions import ApiKey
from ottla.broker.groups.core import records
from ottla.broker.groups.core.records import OffsetCommitValue
from ottla.broker.metadata.core.image import EMPTY_IMAGE
from ottla.errors import ErrorCode
from tests.broker.groups.group_fakes import FakeBroker

WRITE_S = 2
"""One write stays within the write timeout; several in a row exceed it."""


def test_each_group_in_a_delete_request_gets_a_full_write_timeout() -> None:
    names = [f"group-{i}" for i in range(5)]

    async def main() -> DeleteGroupsResponse:
        broker = FakeBroker(EMPTY_IMAGE)
        coordinator = broker.coordinator
        for name in names:
            log = coordinator.logs[coordinator.partition_for(name)]
            log.records.append(records.offset_commit(name, "topic", 0, OffsetCommitValue(1)))
            log.high_watermark += 1
        for log in coordinator.logs:
            log.holding = True

        async def write() -> None:
            while True:
                await trio.sleep(WRITE_S)
                for log in coordinator.logs:
                    log.commit()

        async with trio.open_nursery() as nursery:
            await nursery.start(coordinator.runtime.run)
            coordinator.start_all()
            await coordinator.runtime.wait_loaded()
            nursery.start_soon(write)
            response: DeleteGroupsResponse = await broker.call(
                ApiKey.DELETE_GROUPS, 2, DeleteGroupsRequest(groups_names=tuple(names))
            )
            nursery.cancel_scope.cancel()
        return response

    response = trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert {result.group_id: result.error_code for result in response.results} == dict.fromkeys(names, ErrorCode.NONE)
