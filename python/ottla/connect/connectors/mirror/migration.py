"""`ottla migrate`. Records and their offset runs are written in one transaction, so a restart can resume."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Any, Final

import anyio

from ottla.client import EARLIEST, LATEST, Producer, TopicPartition, TopicView
from ottla.client.lowlevel import PRODUCER, list_offsets
from ottla.connect.api import ConnectError
from ottla.connect.connectors.mirror.clusters import Clusters, TopicReplaced, deleted_text, id_of, offsets_of
from ottla.connect.connectors.mirror.limits import TargetLimits
from ottla.connect.connectors.mirror.retention import Retention
from ottla.connect.connectors.mirror.settings import PRODUCER_DEFAULTS
from ottla.errors import ErrorCode, KafkaError

TRANSACTION_RECORDS: Final = 20_000
ROUND_S: Final = 5.0
"""In follow mode, how often a migration checks for new topics and translates offsets."""
STALL_S: Final = 2.0
"""The time without progress after which a migration looks for the cause."""
RELAXED_ATTEMPTS: Final = 5
REJECTED_BY_SETTINGS: Final = (ErrorCode.INVALID_TIMESTAMP, ErrorCode.INVALID_RECORD, ErrorCode.MESSAGE_TOO_LARGE)


class Migration:
    """A migration between two clusters. All methods can raise KafkaError and ConnectError."""

    def __init__(
        self,
        clusters: Clusters,
        on_progress: Callable[[int, int, KafkaError | None], None],
        on_notice: Callable[[str], None],
    ) -> None:
        """Create a migration.

        Args:
            clusters: The source and the target.
            on_progress: Receives the records copied, the lag, and the source's current error.
            on_notice: Receives messages for the operator.
        """
        self._clusters, self._on_progress, self._on_notice = clusters, on_progress, on_notice
        self._reported: set[tuple[TopicPartition, int]] = set()
        self.copied = 0
        self.partitions: list[TopicPartition] = []
        self.groups: dict[str, bool] = {}
        """Whether each group's offsets were set. False for a group with active members in the target."""
        self.incomplete: set[TopicPartition] = set()
        """The partitions in which the source deleted offsets before they were copied."""
        self.losses: list[str] = []
        """After `finish`: a message for each way in which the target deletes records that the source retains."""
        self.is_stopping = False
        self._retention = Retention(clusters, on_notice)

    async def open(self, stack: AsyncExitStack, target: Mapping[str, str]) -> None:
        settings = {name: text for name, text in target.items() if name in PRODUCER or name == "bootstrap.servers"}
        producer = Producer(
            PRODUCER_DEFAULTS | settings, transactional_id=f"ottla-{self._clusters.config.source_cluster_alias}"
        )
        self._producer = await stack.enter_async_context(producer)
        await producer.init_transactions()  # fences any earlier migration
        await self._clusters.read_runs()
        self._limits = TargetLimits(self._clusters, producer, self._on_notice)
        await self._limits.restore()  # an earlier run may have crashed

    async def round(self, *, follow: bool) -> None:
        """Copy up to the current end offsets of the source, then translate its group offsets."""
        clusters = self._clusters
        self.partitions = await clusters.partitions()
        await self._claim()
        await self._assign()
        try:
            await self._copy_until(await offsets_of(clusters.source, self.partitions, LATEST), follow=follow)
            await clusters.check_ids()
            await self._save_positions()
        except TopicReplaced as error:
            if not follow:
                raise ConnectError(f"{error}: run the command again") from error
            return  # the next round skips a deleted topic, and rejects a re-created one
        finally:
            await self._limits.restore()
        for group, checkpoints in (await clusters.checkpoints(complete=not follow)).items():
            self.groups[group] = await clusters.sync_group(group, checkpoints)
        await self._retention.trim(self.partitions)

    async def finish(self) -> None:
        """Apply the size limits after the last round, and check that the target retains the copy."""
        existing = set(await self._clusters.partitions())
        partitions = [partition for partition in self.partitions if partition in existing]
        await self._retention.apply_size_limits(partitions)
        self.losses = await self._retention.losses(partitions)

    async def _assign(self) -> bool:
        """Resume each partition after its last copied record. Return whether the source has deleted later ones."""
        skipped = await self._clusters.assign({p: self._clusters.runs.position(p) for p in self.partitions})
        for partition, deleted in skipped.items():
            self.incomplete.add(partition)
            self._on_notice(deleted_text(partition, deleted))
        return bool(skipped)

    async def _save_positions(self) -> None:
        """Record the progress past markers and aborted records, whose later deletion is not a loss."""
        runs, positions = self._clusters.runs, self._clusters.consumer.positions()
        await self._save(
            [
                runs.advance(p, at.offset, at.leader_epoch)
                for p, at in positions.items()
                if at.offset > (runs.next_offset(p) or 0)
            ]
        )

    async def _save(self, runs: Sequence[tuple[bytes, bytes]]) -> None:
        if runs:
            async with self._producer.transaction():
                await self._producer.send_many(runs, topic=self._clusters.config.runs_topic)

    async def _copy_until(self, ends: Mapping[TopicPartition, int], *, follow: bool) -> None:
        clusters, consumer = self._clusters, self._clusters.consumer
        deadline = anyio.current_time() + (ROUND_S if follow else 0)
        last_left, advanced_s = -1, 0.0
        while not self.is_stopping:
            behind = {p: at.offset for p, at in consumer.positions().items() if at.offset < ends[p]}
            left = sum(ends[p] - offset for p, offset in behind.items())
            self._on_progress(self.copied, left, consumer.trouble)
            if not left and anyio.current_time() >= deadline:
                break
            if left != last_left:
                last_left, advanced_s = left, anyio.current_time()
            elif left and anyio.current_time() > advanced_s + STALL_S:
                await clusters.check_ids()
                await self._report_transactions(behind)
                advanced_s = anyio.current_time()
            try:
                records = await clusters.poll(TRANSACTION_RECORDS)
            except KafkaError as error:
                if error.code is not ErrorCode.OFFSET_OUT_OF_RANGE:
                    raise
                await consumer.assign([])
                if not await self._assign():  # not retention: a new leader's log has diverged from the copy
                    raise
                continue
            if records:
                await self._copy(records)

    async def _report_transactions(self, positions: Mapping[TopicPartition, int]) -> None:
        """Name each open transaction that holds the copy back, once."""
        transactions = self._clusters.source.transactions
        servers = self._clusters.config.source_cluster_bootstrap_servers
        stable = await list_offsets(self._clusters.source.network, positions, LATEST, read_committed=True)
        for partition, offset in positions.items():
            if partition not in stable or stable[partition].offset > offset or (partition, offset) in self._reported:
                continue
            self._reported.add((partition, offset))
            name, remedy = "", f"`ottla transactions find-hanging -b {servers}` shows whether it hangs"
            with suppress(KafkaError):  # describing producers and transactions needs further permissions
                for producer in await transactions.producers(partition):
                    if producer.transaction_start_offset is not None and producer.transaction_start_offset <= offset:
                        name = f" of producer {producer.producer_id}"
                        for known in await transactions.list_transactions(producer_ids=[producer.producer_id]):
                            name = f" {known.transactional_id!r} of producer {producer.producer_id}"
                            fence = shlex.join(
                                ["ottla", "transactions", "fence", "-b", servers, known.transactional_id]
                            )
                            remedy = f"The copy continues when it ends or times out. `{fence}` aborts it"
            self._on_notice(f"waiting for the open transaction{name} at offset {offset} of {partition}. {remedy}.")

    async def check_partition_counts(self) -> dict[str, TopicView]:
        """Return the target's topics. Reject one with more partitions than its source, which would remap keys."""
        views = {view.name: view for view in await self._clusters.target.topics.list_topics()}
        for topic, count in Counter(partition.topic for partition in self.partitions).items():
            there = len(views[topic].partitions) if topic in views else count
            text = f"{topic} has {count} partitions in the source and {there} in the target"
            if there > count:
                raise ConnectError(
                    f"{text}, so keys would map to other partitions: delete it in the target, or --exclude it"
                )
            if there < count:
                self._on_notice(f"{text}: the copy adds the missing ones")
        return views

    async def _claim(self) -> None:
        """Check that new partitions are empty in the target, create them, and record that this migration owns them."""
        clusters, consumer, known = self._clusters, self._clusters.consumer, self._clusters.runs
        views = await self.check_partition_counts()
        there = [p for p in self.partitions if p.topic in views and p.partition in views[p.topic].partitions]
        starts = await offsets_of(clusters.target, there, EARLIEST)
        ends = await offsets_of(clusters.target, there, LATEST)
        recreated = {p for p in self.partitions if known.ids(p).source not in (None, clusters.ids[p.topic].source)}
        # A partition that was deleted in the target is copied again.
        new = recreated | {
            p
            for p in self.partitions
            if (at := known.next_offset(p)) is None
            or ends.get(p, 0) < known.translate(p, at)
            or known.ids(p).target not in (None, id_of(views.get(p.topic)))
        }
        await consumer.assign(set(consumer.assignment()) & set(self.partitions) - new)
        used = {p for p in there if p in new and ends[p] > starts[p]}
        if names := ", ".join(sorted({p.topic for p in used & recreated})):
            raise ConnectError(
                f"{names} was re-created in the source, and the target has the records of the earlier topic: "
                "delete it in the target to copy the new one, or --exclude it"
            )
        if names := ", ".join(sorted({p.topic for p in used})):
            raise ConnectError(f"the target already has records in {names}: delete or --exclude those topics")
        await clusters.sync_topics(self.partitions)
        firsts = await offsets_of(clusters.source, new, EARLIEST)
        runs = [known.begin(p, ends.get(p, 0), clusters.ids[p.topic]) for p in new]
        await self._save([*runs, *(known.advance(p, offset) for p, offset in firsts.items() if offset)])

    async def _copy(self, records: Sequence[Any]) -> None:
        attempts = RELAXED_ATTEMPTS if await self._limits.relax_for(records) else 1
        for attempt in range(1, attempts + 1):
            try:
                await self._write(records)
                break
            except KafkaError as error:
                if attempt == attempts or error.code not in REJECTED_BY_SETTINGS:
                    raise
            await anyio.sleep(attempt)  # the leader has not applied the new settings yet
        self.copied += len(records)

    async def _write(self, records: Sequence[Any]) -> None:
        clusters, producer = self._clusters, self._producer
        async with producer.transaction():
            sent = [
                await producer.send(
                    r.topic,
                    r.value,
                    key=r.key,
                    partition=r.partition,
                    headers=r.headers,
                    timestamp_ms=r.timestamp_ms if r.timestamp_ms >= 0 else None,
                )
                for r in records
            ]
            await producer.flush()
            places = [place[0] for delivery in sent if (place := delivery.place())]
            pairs = zip(records, places, strict=True)
            copied = ((TopicPartition(r.topic, r.partition), r.offset, r.leader_epoch, at) for r, at in pairs)
            await producer.send_many(clusters.runs.on_copied(copied, clusters.ids), topic=clusters.config.runs_topic)
