"""Recall: a replica downloads records that only the bucket has, and puts them before its local log.

A replica does that while the bucket is only its backup: for an internal topic, for a compacted topic that uploads no
more, and while tiering is being turned off. `controller/core/tiering_control.py` decides when the last is complete.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import trio

from ottla._common.backoff import backoff
from ottla._objects.store import ObjectMissing
from ottla.broker.metadata.core.holdings import Holding, HoldingsRequest, HoldingsResponse
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.bucket import concurrently
from ottla.broker.remote.context import Context
from ottla.broker.remote.core import policy
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.view import ReplicaView
from ottla.broker.threads import in_thread
from ottla.errors import KafkaError

log = EventLog("bucket")

RETRY_S: Final = 0.1
RETRY_MAX_S: Final = 10.0
REPORT_S: Final = 0.05
REPORT_MAX_S: Final = 1.0


class Recall:
    """The recall of one replica, whatever its role."""

    def __init__(self, context: Context, replica: ReplicaView) -> None:
        self.agreed: tuple[int, int] | None = None
        """For a topic that leaves the bucket: its `tiering_changes`, and the offset from which to keep its records."""
        self._context, self.replica = context, replica
        self._is_running = False

    def held_from(self) -> int | None:
        """Return the offset from which the local log has all records that still exist, if that is known."""
        status = self.replica.remote.status()
        if status.is_held or status.must_restart:
            return None
        return 0 if status.local_start_offset <= status.log_start_offset else status.local_start_offset

    def _wanted_from(self) -> int | None:
        """Return the offset from which to recall records now, if any."""
        replica, held_from = self.replica, self.held_from()
        wanted_from: float = 0 if replica.keeps_local else math.inf
        if replica.is_leaving:
            is_agreed = self.agreed is not None and self.agreed[0] == replica.tiering_changes
            wanted_from = self.agreed[1] if self.agreed is not None and is_agreed else math.inf
        return int(wanted_from) if held_from is not None and wanted_from < held_from else None

    def start_if_needed(self, nursery: trio.Nursery) -> None:
        with suppress(KafkaError):
            if not self._is_running and self.replica.keeps_local and self._wanted_from() is not None:
                self._is_running = True
                nursery.start_soon(self._run)

    async def _run(self) -> None:
        replica, delays_s, is_suspect = self.replica, backoff(RETRY_S, RETRY_MAX_S), False
        while True:
            try:
                if self._wanted_from() is None:
                    break
                if not await self._step(await replica.manifest_for_reads(is_suspect)):
                    await trio.sleep(next(delays_s))
                is_suspect = False
            except (KafkaError, OSError) as error:
                if is_suspect or not isinstance(error, ObjectMissing):
                    replica.report(error)
                is_suspect = True
                await trio.sleep(next(delays_s))
        self._is_running = False

    async def _step(self, manifest: Manifest) -> bool:
        """Add one segment. Each step uses the same manifest as the one before, or a later one."""
        context, replica, folder = self._context, self.replica, self.replica.folder
        if (wanted_from := self._wanted_from()) is None:
            return True
        end_offset, from_offset = replica.remote.status().local_start_offset, max(wanted_from, manifest.start_offset)
        if not from_offset < end_offset <= manifest.end_offset:
            await replica.manifest_for_reads(True)
            return False
        base_offset, rows = policy.rows_to_recall(manifest, from_offset, end_offset)
        if not replica.is_backed_up:
            await context.cache.limit.take(sum(row.size_bytes for row in rows))
        async with context.recall_slots:
            bucket = context.cache.bucket
            chunks = [chunk for each in await concurrently(partial(folder.chunks, bucket), rows, 4) for chunk in each]
            aborted = [txn for row in rows for txn in (await folder.footer(bucket, row)).aborted]
            offsets = max(from_offset, base_offset), end_offset
            if is_added := await in_thread(partial(replica.remote.recall, offsets, base_offset, chunks, aborted)):
                log.info("records_recalled", topic=replica.topic, partition=replica.index, local_start=offsets[0])
            return is_added


async def report_holdings(
    context: Context, recalls: Callable[[], Iterable[Recall]], send: Callable[[HoldingsRequest], Awaitable[Any]]
) -> None:
    """Report this broker's holdings of the topics that are leaving the bucket to the controller, until none is left.

    This does not need the store.
    """
    delays_s = backoff(REPORT_S, REPORT_MAX_S)
    while leaving := [recall for recall in recalls() if recall.replica.is_leaving]:
        holdings: dict[Recall, Holding] = {}
        for recall in leaving:
            replica = recall.replica
            partition = context.metadata.image.partition(replica.topic, replica.index)
            with suppress(KafkaError):
                if partition is not None and (offset := recall.held_from()) is not None:
                    holdings[recall] = Holding(
                        topic_id=replica.folder.topic_id,
                        partition=replica.index,
                        partition_epoch=partition.partition_epoch,
                        tiering_changes=replica.tiering_changes,
                        offset=offset,
                    )
        with suppress(KafkaError):
            request = HoldingsRequest(broker_id=context.metadata.node_id, holdings=tuple(holdings.values()))
            response: HoldingsResponse = await send(request)
            for (recall, holding), offset in zip(holdings.items(), response.offsets, strict=True):
                recall.agreed = None if offset is None else (holding.tiering_changes, offset)
                recall.replica.start_recall()
        await trio.sleep(next(delays_s))
