"""The transaction coordinator's shell: what it does about transactions whose markers it may not write."""

from __future__ import annotations

from typing import Any, cast

import trio
import trio.testing

from ottla.broker.coordinators.transaction_coordinator import TransactionCoordinator
from ottla.common.config import BrokerConfig
from ottla.coordinator.transaction import records
from ottla.coordinator.transaction.transaction import Transaction, TransactionState
from ottla.metadata.image import MetadataImage
from tests.unit.broker.group_fakes import NODE_ID, FakeLog

UNUSED = cast(Any, None)


def test_a_transaction_has_not_ended_while_nobody_may_write_its_markers() -> None:
    """The metadata says that another broker leads its partition, but the log was loaded here."""
    partitions = frozenset([("a", 0)])
    decided = Transaction(7, 60_000, producer_epoch=3, state=TransactionState.PREPARE_COMMIT, partitions=partitions)

    async def main() -> None:
        coordinator = TransactionCoordinator(
            UNUSED,
            UNUSED,
            UNUSED,
            node_id=NODE_ID,
            image=MetadataImage,
            create_topics=UNUSED,
            config=BrokerConfig(),
            is_alone=lambda: True,
        )
        log = FakeLog([records.record("tx", decided, transaction_version=2)], high_watermark=1)
        log.on_moved = lambda: coordinator.runtime.on_partition_moved(0, log.high_watermark)
        async with trio.open_nursery() as nursery:
            await nursery.start(coordinator.run)
            coordinator.runtime.start(0, log)
            await coordinator.wait_loaded()
            await trio.testing.wait_all_tasks_blocked(cushion=0.05)
            assert len(log.records) == 1
            nursery.cancel_scope.cancel()

    trio.run(main)
