"""Copies the batches of partitions, with one task for each broker of the source. Each task holds one response."""

from __future__ import annotations

import math
import uuid
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import anyio

from ottla._protocol.messages.alter_mirror_state import MirrorPartitionUpdate, MirrorTopicUpdate, SourceEpoch
from ottla._protocol.messages.append_mirror_batches import MirrorAppend
from ottla._protocol.messages.describe_mirrors import DescribedMirrorPartition
from ottla._protocol.messages.fetch import FetchPartition
from ottla.client import EARLIEST, LATEST, TopicPartition
from ottla.errors import ErrorCode, KafkaError
from ottla.migrate import requests
from ottla.migrate.core.partition import Append, PartitionCopy, TopicCopy
from ottla.migrate.plan import SCHEMAS_TOPIC
from ottla.migrate.requests import Cluster, Mirrors, Rows

SCHEMAS: Final = TopicPartition(SCHEMAS_TOPIC, 0)
FETCH_BYTES_MAX: Final = 8 << 20
FETCH_BYTES_TOTAL: Final = 32 << 20
"""The limit for the responses of all brokers together. A larger batch is still fetched whole."""
SAMPLE_BYTES: Final = 64 << 10
WAIT_MS: Final = 500
TICK_S: Final = 0.1
REPORT_S: Final = 5.0
REPORT_AGE_MAX_S: Final = 40.0
"""The target dates a report by its arrival, so an older end offset of the source is not reported."""
CONCURRENT_CHECKS: Final = 8
PATIENCE_S: Final = 60.0
"""How long a pass retries a partition's error before it stops that partition."""
MISSING_S: Final = 3.0
"""How long a topic must be absent from the source's metadata, which a restarted broker may serve incompletely."""
DOUBT_NOTES: Final = "tombstones/"
_SCHEMAS_TASK: Final = -1


def doubt_note(copy: PartitionCopy) -> str:
    """Return the key of the note that says that a copy may lack tombstones."""
    return f"{DOUBT_NOTES}{copy.topic.topic_id}/{copy.at.partition}"


def _ids(copies: Iterable[PartitionCopy]) -> dict[str, uuid.UUID]:
    return {copy.at.topic: copy.topic.topic_id for copy in copies}


def _by_topic(updates: Mapping[PartitionCopy, MirrorPartitionUpdate]) -> list[MirrorTopicUpdate]:
    rows: dict[str, list[MirrorPartitionUpdate]] = {}
    for copy, update in updates.items():
        rows.setdefault(copy.at.topic, []).append(update)
    return [MirrorTopicUpdate(name=n, topic_id=i, partitions=tuple(rows[n])) for n, i in _ids(updates).items()]


class Copier:
    """Copies into read-only topics that exist. A failure stops only its partition, which then has an `error`."""

    def __init__(self, source: Cluster, mirrors: Mirrors, on_loss: Callable[[PartitionCopy, range], None]) -> None:
        """Create a copier. `on_loss` receives the offsets that the source deleted before they were copied."""
        self._source, self._target, self._mirrors, self._on_loss = source, mirrors.cluster, mirrors, on_loss
        self.copies: dict[TopicPartition, PartitionCopy] = {}
        self._is_following = False
        self._stale: set[str] = set()
        """The clusters whose metadata may be outdated."""
        self._busy: set[PartitionCopy] = set()
        self._missing_since: dict[str, float] = {}
        self._fetched_since_report: dict[PartitionCopy, float] = {}
        self._schemas_lock = anyio.Lock()

    def add(self, topic: TopicCopy, partitions: int) -> None:
        """Add a topic or its new partitions, also during `copy`."""
        for at in (TopicPartition(topic.name, index) for index in range(partitions)):
            self.copies.setdefault(at, PartitionCopy(topic, at)).topic = topic

    async def remove(self, copies: Collection[PartitionCopy]) -> None:
        """Remove copies, and store their errors in the target."""
        for copy in copies:
            del self.copies[copy.at]
        stopped = [copy for copy in copies if copy.error]
        for copy in copies:
            copy.stop("it was removed")  # a task may still hold it
        with suppress(KafkaError):
            await self._report(stopped, set())

    async def copy(self, *, follow: bool = False, patience_s: float = PATIENCE_S, waits: bool = True) -> None:
        """Copy each partition up to the source's current high watermark, and report the progress to the target.

        Args:
            follow: Continue until cancelled, and retry without a limit.
            patience_s: How long to retry a partition's retriable errors.
            waits: Whether to wait for open transactions.
        """
        self._is_following, self._stale = follow, {"source", "target"}
        for copy in self.copies.values():
            copy.goal, copy.is_fetched, copy.is_overtaken, copy.retriable_error = None, False, False, None
        running: set[int] = set()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._keep_reporting)
            while True:
                await self._refresh()
                left = [c for c in self._open() if waits or not (c.is_fetched and c.is_resumed and c.is_blocked)]
                if not left and not follow:
                    break
                now_s = anyio.current_time()
                for copy in left:
                    if copy.retriable_error and not follow and now_s - copy.delayed_since_s > patience_s:
                        copy.stop(f"no progress for {patience_s:g} s: {copy.retriable_error}. The same command resumes")
                    elif (task := self._task_of(copy)) is None:
                        self._fail([copy], "source", self._source.view.error_of(copy.at.topic), is_leaderless=True)
                    elif task not in running:
                        running.add(task)
                        tasks.start_soon(self._work, task, running)
                await anyio.sleep(TICK_S)
            tasks.cancel_scope.cancel()
        with suppress(KafkaError):
            await self.report()

    async def inspect(self, copies: Sequence[PartitionCopy]) -> None:
        """Check that these copies can continue, and sample their batches. Nothing is written."""
        await self._refresh(always=True)
        for copy in await self._prepare(copies):
            for _ in ("at the copy's end", "at the source's start"):
                for _, data in await self._fetch([copy], SAMPLE_BYTES, 0):
                    copy.on_fetched(data, had_capacity=True, now_s=anyio.current_time())
                if copy.error or copy.source_end >= 0:
                    break

    async def report(self) -> None:
        """Store each partition's lag and error in the target, for its console and metrics. Raises KafkaError."""
        fetched, self._fetched_since_report = self._fetched_since_report, {}
        oldest_s = anyio.current_time() - REPORT_AGE_MAX_S
        await self._report(self.copies.values(), {copy for copy, sent_s in fetched.items() if sent_s > oldest_s})

    async def _report(self, copies: Iterable[PartitionCopy], fetched: Collection[PartitionCopy]) -> None:
        updates = {}
        for copy in copies:
            is_current = copy in fetched and copy.has_begun
            if is_current or copy.error:
                updates[copy] = MirrorPartitionUpdate(
                    partition_index=copy.at.partition,
                    source_end_offset=max(copy.source_end, copy.end) if is_current else -1,
                    copied_offset=copy.end,
                    error=copy.error or "",
                )
        await self._mirrors.store(_by_topic(updates))

    async def _keep_reporting(self) -> None:
        while True:
            await anyio.sleep(REPORT_S)
            with suppress(KafkaError):
                await self.report()

    # ---- scheduling ----

    def _open(self) -> Iterator[PartitionCopy]:
        return (c for c in self.copies.values() if not c.error and (self._is_following or not c.is_done))

    def _task_of(self, copy: PartitionCopy) -> int | None:
        leader: int | None = self._source.view.leader(copy.at)
        return _SCHEMAS_TASK if copy.at == SCHEMAS and leader is not None else leader

    async def _refresh(self, *, always: bool = False) -> None:
        stale, self._stale = self._stale, set()
        for name, cluster in (("source", self._source), ("target", self._target)):
            if (always or name in stale) and (topics := sorted({at.topic for at in self.copies})):
                try:
                    await cluster.refresh(topics)
                except KafkaError as error:
                    self._fail([copy for copy in self._open() if copy not in self._busy], name, error)
                    continue
                if name == "source":
                    self._check_identities()

    def _check_identities(self) -> None:
        view, now_s, missing = self._source.view, anyio.current_time(), {}
        for copy in self.copies.values():
            topic = copy.at.topic
            if view.cluster_id != self._mirrors.source_cluster_id:
                copy.stop(f"the source is now the cluster {view.cluster_id}, not {self._mirrors.source_cluster_id}")
            elif topic in view.topics:
                copy.check_topic_id(view.topic_id(topic))
            elif view.errors.get(topic) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                missing[topic] = self._missing_since.get(topic, now_s)
                if now_s - missing[topic] > MISSING_S:
                    copy.stop("the topic was deleted in the source. Its copy is kept: delete it, or --exclude it")
        self._missing_since = missing

    def _fail(
        self, copies: Iterable[PartitionCopy], cluster: str, error: KafkaError, *, is_leaderless: bool = False
    ) -> None:
        now_s = anyio.current_time()
        if is_leaderless and error.retriable:
            error = KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "the partition has no leader")
        for copy in copies:
            if not is_leaderless or now_s >= copy.retry_s:
                copy.on_error(cluster, error.code, error.message, now_s)
                self._stale.add(cluster)

    def _succeeded(self, cluster: str, copies: Iterable[PartitionCopy], rows: Rows) -> list[tuple[PartitionCopy, Any]]:
        """Return the copies whose row has no error, and handle the errors of the others."""
        found = []
        for copy in copies:
            if isinstance(row := rows[copy.at], KafkaError):
                self._fail([copy], cluster, row)
            elif not copy.error:
                found.append((copy, row))
        return found

    async def _work(self, task: int, running: set[int]) -> None:
        served: dict[PartitionCopy, float] = {}
        while led := [copy for copy in self._open() if self._task_of(copy) == task]:
            began_s = anyio.current_time()
            # A broker fills its response in order, so the partition that has waited longest goes first.
            due = sorted(
                (c for c in led if c.retry_s <= began_s and c not in self._busy), key=lambda c: served.get(c, 0)
            )
            before = [copy.fetched_offsets for copy in due]
            if task == _SCHEMAS_TASK:
                async with self._schemas_lock:
                    size_bytes = await self._step(due, 0)
            else:
                size_bytes = await self._step(due, WAIT_MS if all(copy.is_fetched for copy in due) else 0)
            served |= {copy: began_s for copy, count in zip(due, before, strict=True) if copy.fetched_offsets > count}
            if size_bytes < SAMPLE_BYTES and not any(c.position < c.source_stable and not c.stalls for c in due):
                await anyio.sleep_until(began_s + (WAIT_MS / 1000 if task == _SCHEMAS_TASK else TICK_S))
        running.remove(task)

    async def _step(self, copies: Sequence[PartitionCopy], wait_ms: int) -> int:
        """Fetch once and append the result. Return its size."""
        self._busy.update(copies)
        try:
            brokers = max(1, len(self._source.view.brokers))
            bytes_max = min(FETCH_BYTES_MAX, FETCH_BYTES_TOTAL // brokers)
            fetched = await self._fetch(await self._prepare(copies), bytes_max, wait_ms)
            with_data = [copy for copy, data in fetched if data.records]
            appends, now_s = {}, anyio.current_time()
            for copy, data in fetched:
                if append := copy.on_fetched(data, had_capacity=with_data in ([], [copy]), now_s=now_s):
                    appends[copy] = append
            self._fetched_since_report |= {copy: copy.requested_s for copy, _ in fetched}
            fetched.clear()
            if appends and await self._has_schemas(appends):
                await self._append(await self._store(appends))
            return sum(len(append.request.records) for append in appends.values())
        finally:
            self._busy.difference_update(copies)

    # ---- the steps ----

    async def _prepare(self, copies: Sequence[PartitionCopy]) -> list[PartitionCopy]:
        """Find the target's log ends, and check the source's history up to them. Return the copies that may fetch."""
        for copy in copies:
            # An idle partition has no append that would fail after an unclean election.
            copy.is_resumed &= copy.target_epoch in (None, self._target.view.leader_epoch(copy.at))
        if lost := [copy for copy in copies if not copy.is_resumed]:
            await self._resume(lost)
        ready, view = [copy for copy in copies if copy.is_resumed and not copy.error], self._source.view
        if unchecked := [copy for copy in ready if copy.validated_epoch != view.leader_epoch(copy.at)]:
            await self._validate(unchecked)
        ready = [copy for copy in ready if copy.validated_epoch is not None]
        if new := [copy for copy in ready if copy.goal is None]:
            ends = await requests.list_offsets(self._source, [copy.at for copy in new], LATEST)
            for copy, row in self._succeeded("source", new, ends):
                copy.goal = row.offset
        return [copy for copy in ready if copy.goal is not None and not copy.error]

    async def _resume(self, copies: Sequence[PartitionCopy]) -> None:
        ids, ends = _ids(copies), dict.fromkeys(copies, -1)
        for copy in copies:
            copy.target_epoch = self._target.view.leader_epoch(copy.at)
        found: list[tuple[PartitionCopy, Any]] = []
        # The first request fails and returns the log end. The second waits until the replicas have everything below it.
        for _ in range(2):
            probes = {
                copy.at: MirrorAppend(partition_index=copy.at.partition, expected_end_offset=end, end_offset=end)
                for copy, end in ends.items()
            }
            found = self._succeeded("target", ends, await requests.append(self._target, probes, ids))
            ends = {copy: row.log_end_offset for copy, row in found}
        if not found:
            return
        try:
            described = await self._mirrors.describe(ids)
        except KafkaError as error:
            self._fail(ends, "target", error)
            return
        states = {(t.name, p.partition_index): p for t in described.topics for p in t.partitions}
        for copy, row in found:
            end = probes[copy.at].end_offset
            if (mismatch := requests.error_of(row)) and row.high_watermark < end:
                self._fail([copy], "target", mismatch)  # otherwise, another command has only appended more
            else:
                stored = states.get(copy.at, DescribedMirrorPartition())
                age_ms = described.now_ms - stored.reported_ms
                age_s = age_ms / 1000 + REPORT_AGE_MAX_S if age_ms >= 0 else math.inf
                copy.resume(row.log_start_offset, end, stored, age_s, anyio.current_time())

    async def _validate(self, copies: Sequence[PartitionCopy]) -> None:
        current = {copy: self._source.view.leader_epoch(copy.at) for copy in copies}
        for copy in copies:
            copy.validated_epoch = None
        last = {copy: epoch for copy in copies if (epoch := copy.last_epoch()) is not None}
        rows = await requests.epoch_ends(self._source, {copy.at: (current[copy], last[copy]) for copy in last})
        checked = dict(self._succeeded("source", last, rows))
        for copy, row in checked.items():
            copy.check_epoch_end(row.leader_epoch, row.end_offset)
        waiting = (copy for copy in copies if copy in checked or copy not in last)

        async def compare() -> None:
            for copy in waiting:
                if await self._compare_last_record(copy):
                    copy.validated_epoch = current[copy]

        async with anyio.create_task_group() as tasks:
            for _ in range(min(len(copies), CONCURRENT_CHECKS)):
                tasks.start_soon(compare)

    async def _compare_last_record(self, copy: PartitionCopy) -> bool:
        """Return False if the comparison must be repeated later."""
        for offset in range(copy.end - 1, max(copy.start, copy.end - 3) - 1, -1):  # the last may be markers
            wanted = {copy.at: FetchPartition(partition=copy.at.partition, fetch_offset=offset, partition_max_bytes=1)}
            both = []
            for name, cluster in (("source", self._source), ("target", self._target)):
                row = (await requests.fetch(cluster, wanted, _ids([copy]), bytes_max=1))[copy.at]
                if isinstance(row, KafkaError):
                    if row.retriable and row.code is not ErrorCode.OFFSET_OUT_OF_RANGE:
                        self._fail([copy], name, row)
                        return False
                    return True  # retention has deleted the record, or the login may not read it
                both.append(row)
            if copy.check_record(offset, *both):
                break
        return True

    async def _fetch(
        self, copies: Sequence[PartitionCopy], bytes_max: int, wait_ms: int
    ) -> list[tuple[PartitionCopy, Any]]:
        wanted = {
            copy.at: FetchPartition(
                partition=copy.at.partition,
                current_leader_epoch=-1 if copy.validated_epoch is None else copy.validated_epoch,
                fetch_offset=copy.position,
                partition_max_bytes=bytes_max,
            )
            for copy in copies
        }
        for copy in copies:
            copy.requested_s = anyio.current_time()
        rows = await requests.fetch(self._source, wanted, _ids(copies), bytes_max=bytes_max, wait_ms=wait_ms)
        outside = {
            copy: None
            for copy in copies
            if isinstance(row := rows[copy.at], KafkaError) and row.code is ErrorCode.OFFSET_OUT_OF_RANGE
        }
        if outside:
            starts = await requests.list_offsets(self._source, [copy.at for copy in outside], EARLIEST)
            for copy, row in self._succeeded("source", outside, starts):
                if lost := copy.on_out_of_range(row.offset):
                    self._on_loss(copy, lost)
        return self._succeeded("source", (copy for copy in copies if copy not in outside), rows)

    async def _has_schemas(self, copies: Collection[PartitionCopy]) -> bool:
        """Copy the schemas that records which were just fetched may refer to. Return False to fetch those again."""
        schemas = self.copies.get(SCHEMAS)
        if schemas is None or schemas in copies:
            return True
        async with self._schemas_lock:
            while not schemas.error:
                schemas.source_stable, schemas.is_fetched = -1, False
                await self._step([schemas], 0)
                if schemas.is_resumed and 0 <= schemas.source_stable <= schemas.position:
                    break
                if schemas.retriable_error or schemas.stalls:
                    await anyio.sleep(WAIT_MS / 1000)
                    return False
        return True

    async def _store(self, appends: Mapping[PartitionCopy, Append]) -> dict[PartitionCopy, Append]:
        """Store what must be known before these appends. Return those that may proceed."""
        notes = {doubt_note(copy): "" for copy, append in appends.items() if append.raises_doubt}
        updates = {
            copy: MirrorPartitionUpdate(
                partition_index=copy.at.partition,
                source_epochs=(SourceEpoch(epoch=append.new_epoch, start_offset=copy.position),),
            )
            for copy, append in appends.items()
            if append.new_epoch is not None
        }
        try:
            errors = await self._mirrors.store(_by_topic(updates), notes)
        except KafkaError as error:
            errors = dict.fromkeys(_ids(appends), error)
        rows = {copy.at: errors.get(copy.at.topic, append) for copy, append in appends.items()}
        stored = dict(self._succeeded("target", appends, rows))
        for copy, append in stored.items():
            copy.on_stored(append)
        return stored

    async def _append(self, appends: Mapping[PartitionCopy, Append]) -> None:
        for copy in appends:
            copy.is_resumed = False
        rows = await requests.append(self._target, {c.at: each.request for c, each in appends.items()}, _ids(appends))
        for copy, row in self._succeeded("target", appends, rows):
            if row.error_code is ErrorCode.NONE:
                copy.on_appended(appends[copy])
            else:
                copy.on_mismatch(row.high_watermark)
