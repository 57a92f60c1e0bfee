"""The transaction coordinator runtime: writing markers and completing transactions."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
import trio.testing

from ottla.broker.batching import RequestBatch
from ottla.broker.config import BrokerConfig
from ottla.broker.coordinator.core.shard import TransactionEnd
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.network.pending_reply import PendingReply
from ottla.broker.transactions.core import records
from ottla.broker.transactions.core.transaction import Transaction, TransactionState
from ottla.broker.transactions.runtime import COMPLETIONS_WITHOUT_TASK_MAX, TransactionCoordinator
from ottla.errors import ErrorCode
from tests.broker.groups.group_fakes import NODE_ID
from tests.kit.fakes import FakeLog

UNUSED = cast(Any, None)
A = ("a", 0)
DECIDED = Transaction(7, 60_000, producer_epoch=3, state=TransactionState.PREPARE_COMMIT, partitions=frozenset([A]))


def coordinator_with(markers: Any, request_batch: RequestBatch | None = None) -> TransactionCoordinator:
    coordinator = TransactionCoordinator(
        UNUSED,
        markers,
        UNUSED,
        node_id=NODE_ID,
        image=MetadataImage,
        create_topics=UNUSED,
        config=BrokerConfig(),
        is_alone=lambda: True,
        request_batch=request_batch,
    )
    topic: Any = coordinator.topic
    topic.leader_epoch, topic.partition_for = lambda _: 4, lambda _: 0
    return coordinator


async def load_decided(coordinator: TransactionCoordinator, nursery: trio.Nursery, count: int = 1) -> FakeLog:
    """Load a log with transactions "0", "1" and so on that need their markers, and let the coordinator find them."""
    log = FakeLog([records.record(str(n), DECIDED, transaction_version=2) for n in range(count)], high_watermark=count)
    log.on_moved = lambda: coordinator.runtime.on_partition_moved(0, log.high_watermark)
    await nursery.start(coordinator.run)
    coordinator.runtime.start(0, log)
    with trio.fail_after(10):
        await coordinator.runtime.wait_loaded()
    await trio.sleep(0.05)
    return log


@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize(("epochs", "expected"), [([None], []), ([4, 6], [4])])
def test_markers_are_written_only_in_the_epoch_that_found_the_decision(
    epochs: list[int | None], expected: list[int], is_local: bool
) -> None:
    """The log was loaded here, but another broker leads it, or led it while a marker was in flight."""
    written: list[int] = []

    def write_here(end: TransactionEnd, _: object) -> dict[tuple[str, int], ErrorCode]:
        written.append(end.coordinator_epoch)
        return {A: ErrorCode.REQUEST_TIMED_OUT}

    async def write(end: TransactionEnd, partitions: object) -> dict[tuple[str, int], ErrorCode]:
        return write_here(end, partitions)

    async def main() -> None:
        coordinator = coordinator_with(
            SimpleNamespace(write=write, write_here=write_here if is_local else lambda *_: None)
        )
        cast(Any, coordinator.topic).leader_epoch = lambda _: epochs[bool(written)]
        async with trio.open_nursery() as nursery:
            log = await load_decided(coordinator, nursery)
            assert written == expected
            assert len(log.records) == 1
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_a_waiting_request_is_appended_with_the_completion_as_soon_as_the_markers_are_committed() -> None:
    markers, request_batch = PendingReply(lambda: None), RequestBatch()

    async def main() -> None:
        coordinator = coordinator_with(SimpleNamespace(write_here=lambda *_: markers), request_batch)
        async with trio.open_nursery() as nursery:
            log = await load_decided(coordinator, nursery)
            added = coordinator.add("0", 7, 3, [A], client_version=0)
            assert isinstance(added, PendingReply)
            assert not log.batch_sizes
            with request_batch:
                markers.complete(lambda: {A: ErrorCode.NONE})
            assert log.batch_sizes == [2]
            with trio.fail_after(1):
                assert await added.wait() is ErrorCode.NONE
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_only_a_bounded_number_of_transactions_is_completed_without_a_task() -> None:
    count = 3 * COMPLETIONS_WITHOUT_TASK_MAX
    replies: list[PendingReply] = []

    def write_here(*_: object) -> PendingReply:
        replies.append(PendingReply(lambda: None))
        return replies[-1]

    async def write(*_: object) -> dict[tuple[str, int], ErrorCode]:
        return {A: ErrorCode.NONE}

    async def main() -> None:
        coordinator = coordinator_with(SimpleNamespace(write=write, write_here=write_here))
        async with trio.open_nursery() as nursery:
            log = await load_decided(coordinator, nursery, count)
            assert len(replies) == COMPLETIONS_WITHOUT_TASK_MAX
            for reply in replies:
                reply.complete(lambda: {A: ErrorCode.NONE})
            assert len(log.records) == 2 * count
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
