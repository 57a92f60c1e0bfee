"""The transaction coordinator runtime: transactions whose markers it may not write."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
import trio.testing

from ottla.broker.config import BrokerConfig
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.transactions.core import records
from ottla.broker.transactions.core.transaction import Transaction, TransactionState
from ottla.broker.transactions.runtime import TransactionCoordinator
from ottla.errors import ErrorCode
from tests.broker.groups.group_fakes import NODE_ID
from tests.kit.fakes import FakeLog

UNUSED = cast(Any, None)


@pytest.mark.parametrize(("epochs", "expected"), [([None], []), ([4, 6], [4])])
def test_markers_are_written_only_in_the_epoch_that_found_the_decision(
    epochs: list[int | None], expected: list[int]
) -> None:
    """The log was loaded here, but another broker leads it, or led it while a marker was in flight."""
    written: list[int] = []

    async def write(*, coordinator_epoch: int, **_: object) -> dict[tuple[str, int], ErrorCode]:
        written.append(coordinator_epoch)
        return {("a", 0): ErrorCode.REQUEST_TIMED_OUT}

    partitions = frozenset([("a", 0)])
    decided = Transaction(7, 60_000, producer_epoch=3, state=TransactionState.PREPARE_COMMIT, partitions=partitions)

    async def main() -> None:
        coordinator = TransactionCoordinator(
            UNUSED,
            SimpleNamespace(write=write),
            UNUSED,
            node_id=NODE_ID,
            image=MetadataImage,
            create_topics=UNUSED,
            config=BrokerConfig(),
            is_alone=lambda: True,
        )
        coordinator.topic.leader_epoch = lambda _: epochs[bool(written)]
        log = FakeLog([records.record("tx", decided, transaction_version=2)], high_watermark=1)
        log.on_moved = lambda: coordinator.runtime.on_partition_moved(0, log.high_watermark)
        async with trio.open_nursery() as nursery:
            await nursery.start(coordinator.run)
            coordinator.runtime.start(0, log)
            await coordinator.runtime.wait_loaded()
            await trio.sleep(0.05)
            assert written == expected
            assert len(log.records) == 1
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
