"""`ottla migrate`. Records and their offset runs are written in one transaction, so a restart can resume."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from typing import Final

import anyio

from ottla.client import EARLIEST, LATEST, Producer, TopicPartition
from ottla.client.lowlevel import PRODUCER
from ottla.connect.api import ConnectError
from ottla.connect.connectors.mirror.clusters import Clusters, offsets_of
from ottla.errors import ErrorCode, KafkaError

TRANSACTION_RECORDS: Final = 20_000
ROUND_S: Final = 5.0
"""In follow mode, how often a migration checks for new topics and translates offsets."""


class Migration:
    """A migration between two clusters. All methods can raise KafkaError and ConnectError."""

    def __init__(self, clusters: Clusters, on_progress: Callable[[int, int, KafkaError | None], None]) -> None:
        """Create a migration. `on_progress` receives the records copied, the lag, and the source's current error."""
        self._clusters, self._on_progress = clusters, on_progress
        self.copied = 0
        self.partitions: list[TopicPartition] = []
        self.groups: dict[str, bool] = {}
        """Whether each group's offsets were set. False for a group with active members in the target."""
        self.is_stopping = False

    async def open(self, stack: AsyncExitStack, target: Mapping[str, str]) -> None:
        settings = {name: text for name, text in target.items() if name in PRODUCER or name == "bootstrap.servers"}
        producer = Producer(settings, transactional_id=f"ottla-{self._clusters.config.source_cluster_alias}")
        self._producer = await stack.enter_async_context(producer)
        await producer.init_transactions()  # fences any earlier migration
        await self._clusters.read_runs()

    async def round(self, *, follow: bool) -> None:
        """Copy up to the current end offsets of the source, then translate its group offsets."""
        clusters, consumer = self._clusters, self._clusters.consumer
        self.partitions = await clusters.partitions()
        await self._claim()
        await clusters.sync_topics(self.partitions)
        await clusters.assign({p: clusters.runs.next_offset(p) or None for p in self.partitions})
        ends = await offsets_of(clusters.source, self.partitions, LATEST)
        deadline = anyio.current_time() + (ROUND_S if follow else 0)
        while not self.is_stopping:
            left = sum(max(0, ends[p] - at.offset) for p, at in consumer.positions().items())
            self._on_progress(self.copied, left, consumer.trouble)
            if not left and anyio.current_time() >= deadline:
                break
            try:
                await self._copy()
            except KafkaError as error:
                if error.code is not ErrorCode.MESSAGE_TOO_LARGE:
                    raise
                remedy = "If the source has it compressed, put compression.type=gzip into the file of --to-config."
                raise ConnectError(f"{error} {remedy}") from error
        for group, checkpoints in (await clusters.checkpoints()).items():
            self.groups[group] = await clusters.sync_group(group, checkpoints)

    async def _claim(self) -> None:
        """Check that new partitions are empty in the target, and record that this migration owns them."""
        target, consumer, known = self._clusters.target, self._clusters.consumer, self._clusters.runs
        existing = {(view.name, n) for view in await target.topics.list_topics() for n in view.partitions}
        there = [partition for partition in self.partitions if partition in existing]
        starts, ends = await offsets_of(target, there, EARLIEST), await offsets_of(target, there, LATEST)
        # A partition that was deleted in the target is copied again.
        new = {
            p
            for p in self.partitions
            if (at := known.next_offset(p)) is None or ends.get(p, 0) < known.translate(p, at)
        }
        await consumer.assign(set(consumer.assignment()) & set(self.partitions) - new)
        if used := sorted({p.topic for p in there if p in new and ends[p] > starts[p]}):
            raise ConnectError(f"the target already has records in {', '.join(used)}: delete or --exclude those topics")
        if runs := [known.begin(partition, ends.get(partition, 0)) for partition in new]:
            async with self._producer.transaction():
                await self._producer.send_many(runs, topic=self._clusters.config.runs_topic)

    async def _copy(self) -> None:
        clusters, producer = self._clusters, self._producer
        if not (records := await clusters.consumer.poll(200, max_records=TRANSACTION_RECORDS)):
            return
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
            runs = clusters.runs.on_copied((TopicPartition(r.topic, r.partition), r.offset, at) for r, at in pairs)
            await producer.send_many(runs, topic=clusters.config.runs_topic)
        self.copied += len(records)
