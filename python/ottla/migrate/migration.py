"""The steps of `ottla migrate`: copy, follow, verify and promote."""

from __future__ import annotations

import math
import shlex
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

import anyio

from ottla._common.queues import QUEUE_GROUP
from ottla._protocol.messages.describe_mirrors import DescribedMirrorTopic
from ottla.client import EARLIEST, LATEST, Admin, TopicPartition
from ottla.console.formatting import counted, size
from ottla.errors import KafkaError
from ottla.migrate import requests
from ottla.migrate.access import Access
from ottla.migrate.copier import DOUBT_NOTES, PATIENCE_S, Copier, doubt_note
from ottla.migrate.core.partition import PartitionCopy
from ottla.migrate.groups import Groups
from ottla.migrate.plan import SCHEMAS_TOPIC, MigrationError, Report, Selection, some_of
from ottla.migrate.requests import Mirrors
from ottla.migrate.topics import REPLICATION_FACTOR, SourceTopic, Topics
from ottla.migrate.verify import compare
from ottla.migrate.visibility import check_visibility

ROUND_S: Final = 2.0
"""How often `follow` checks for new topics and partitions, and copies the groups."""
QUIET_S: Final = 2.0
"""How long the source must not grow before a promotion."""
FORCED_PATIENCE_S: Final = 5.0
CONCURRENT_COMPARISONS: Final = 8
BLOCKED_S: Final = 2.0
"""After this time, an open transaction is named. While following, where transactions are normal, it is `PATIENCE_S`."""


async def promotion_offsets(target: Admin, topics: Collection[DescribedMirrorTopic]) -> dict[TopicPartition, int]:
    """Return where the copies of promoted topics end: there, each epoch of the source ends. Raises KafkaError."""
    partitions = [TopicPartition(topic.name, each.partition_index) for topic in topics for each in topic.partitions]

    async def once() -> dict[TopicPartition, int]:
        await target.network.refresh({topic.name for topic in topics})
        rows = await requests.epoch_ends(target.network, dict.fromkeys(partitions, (-1, 0)))
        for error in (row for row in rows.values() if isinstance(row, KafkaError)):
            raise error
        return {at: max(0, row.end_offset) for at, row in rows.items()}

    return await target.network.retrying(once) if partitions else {}


async def promote_without_source(target: Admin, selection: Selection, report: Report) -> list[str]:
    """Promote the selected copies as they are, and report what each may lack. Return their names."""
    mirrors = Mirrors(target.network, "")
    described = await mirrors.describe()
    topics = [topic for topic in described.topics if selection.names(topic.name)]
    if not topics:
        raise MigrationError("the target has no copy that matches --topics")
    # Topics of an earlier promotion lose nothing now. A repeated command, which finds no others, reports again.
    topics = [topic for topic in topics if not topic.is_promoted] or topics
    if len(sources := {topic.source_cluster_id for topic in topics if not topic.is_promoted}) > 1:
        raise MigrationError(f"the target has copies from the clusters {some_of(sources)}: select one's with --topics")
    notes = (await Mirrors(target.network, min(sources)).describe((), notes=True)).notes if sources else ()
    await mirrors.promote({topic.name: topic.topic_id for topic in topics})
    ends: Mapping[TopicPartition, int] = {}
    with suppress(KafkaError), anyio.move_on_after(FORCED_PATIENCE_S):
        ends = await promotion_offsets(target, topics)
    for topic in topics:
        if any(note.key.startswith(f"{DOUBT_NOTES}{topic.topic_id}/") for note in notes):
            report.notice(f"{topic.name} may lack tombstones, because its copy lagged beyond delete.retention.ms")
        lacks = []
        for each in topic.partitions:
            at = TopicPartition(topic.name, each.partition_index)
            end = ends.get(at, max(0, each.copied_offset))
            lacks.append(f"{at} from offset {end}")
            if each.error:
                report.lose(f"{at} had stopped at offset {end}: {each.error}")
            elif each.source_end_offset > end:
                report.lose(f"{at} lacks at least the offsets {end} to {each.source_end_offset - 1}")
            elif each.reported_ms < 0 and not end:
                report.lose(f"the copy of {at} had not begun")
        age_s = (described.now_ms - min(each.reported_ms for each in topic.partitions)) / 1000
        seen = (
            f"last compared with the source {age_s:.0f} s ago" if age_s * 1000 < described.now_ms else "never complete"
        )
        report.notice(f"records may be missing in {', '.join(lacks)} ({seen})")
    warn_of_force(report)
    return [topic.name for topic in topics]


def warn_of_force(report: Report) -> None:
    report.notice(
        "the promotion was forced: the latest records, topics, schemas and group offsets may be missing, and the "
        "target may have only part of a committed transaction. Exactly-once processing does not survive that"
    )


class Migration:
    """A migration between two clusters. Its methods raise KafkaError and MigrationError if no part can continue."""

    def __init__(
        self,
        source: Admin,
        target: Admin,
        source_cluster_id: str,
        selection: Selection,
        report: Report,
        *,
        source_servers: str,
        source_is_ottla: bool,
        with_acls: bool = False,
        is_dry: bool = False,
    ) -> None:
        self._source, self._target, self._selection, self._report = source, target, selection, report
        self._source_servers, self._source_is_ottla = source_servers, source_is_ottla
        mirrors = self._mirrors = Mirrors(target.network, source_cluster_id)
        self.topics = Topics(source, target, mirrors, selection, report, is_dry=is_dry)
        self.groups = Groups(source, target, mirrors, selection, report, is_dry=is_dry, source_is_ottla=source_is_ottla)
        self.access = Access(source, target, mirrors, report, is_dry=is_dry) if with_acls else None
        self.copier = Copier(source.network, mirrors, self._on_loss)
        self.verified: int | None = None
        """The records that `verify` has compared."""
        self.uncopied: dict[TopicPartition, int] = {}
        """The offsets at the source's end that `verify` could not compare."""
        self._dropped: list[PartitionCopy] = []
        self._sizes: dict[TopicPartition, tuple[int, int]] = {}
        """The bytes of each partition in the source, and its offsets at that time."""

    @property
    def _copies(self) -> list[PartitionCopy]:
        return list(self.copier.copies.values())

    def _on_loss(self, copy: PartitionCopy, lost: range) -> None:
        if not copy.topic.holds_delayed_jobs or not copy.follows_start:
            self._report.lose(
                f"the source deleted offsets {lost[0]} to {lost[-1]} of {copy.at} before they were copied"
            )

    async def _sync_topics(self) -> None:
        await self.topics.sync()
        found = {name: topic for name, topic in self.topics.found.items() if not topic.is_promoted}
        dropped = []
        for copy in self._copies:
            if copy.at.topic not in found or copy.at.topic in self.topics.created:
                self._report.succeed(str(copy.at))
                dropped.append(copy)
                copy.error = self._report.errors.get(f"topic {copy.at.topic}")
        if dropped:
            self._dropped += dropped
            await self.copier.remove(dropped)
        for topic in found.values():
            self.copier.add(topic.to_copy(is_ottla=self._source_is_ottla), len(topic.view.partitions))

    async def _begin(self, *, may_be_empty: bool = False) -> None:
        await self._sync_topics()
        await self._check_visibility()
        if not self.topics.found and not self._report.errors and not may_be_empty:
            raise MigrationError(f"the source has no topic that matches --topics {','.join(self._selection.topics)}")
        doubts = {note.key for note in (await self._mirrors.describe((), notes=True)).notes}
        for copy in self._copies:
            copy.doubts_tombstones |= doubt_note(copy) in doubts
        await self._measure()

    async def _check_visibility(self, *, with_groups: bool = True) -> None:
        check = partial(check_visibility, self._source, self._selection, self._report, with_groups=with_groups)
        try:
            await self._source.network.retrying(check)
        except KafkaError as error:
            self._report.fail("hidden topics", f"the source cannot report whether it has any: {error}")

    async def _sync_others(self, *, is_final: bool, ends: Mapping[TopicPartition, int] | None = None) -> None:
        """Copy the groups and ACLs, and report the partitions that have stopped."""
        self._report_stopped()
        found = self.topics.found.values()
        queues = {group for topic in found if not topic.is_promoted and (group := topic.settings.get(QUEUE_GROUP))}
        if ends is None:
            ends = {copy.at: copy.end for copy in self._copies if copy.has_begun and not copy.has_diverged}
        await self.groups.sync(ends, queues, is_final=is_final)
        if self.access is not None:
            await self.access.sync()

    def _report_stopped(self) -> None:
        for copy in self._copies:
            if copy.error:
                self._report.fail(str(copy.at), copy.error)
            elif copy.is_fetched and not copy.retriable_error:
                self._report.succeed(str(copy.at))

    # ---- the modes ----

    async def inspect(self) -> None:
        """Report every obstacle, and find the bytes to move. Nothing is written."""
        await self._begin()
        for copy in self._copies:
            mirror = self.topics.found[copy.at.topic].mirror
            copy.is_resumed = mirror is None or copy.at.partition >= len(mirror.partitions)
        await self.copier.inspect(self._copies)
        for copy in self._copies:
            if copy.retriable_error:
                copy.stop(copy.retriable_error)
        await self._name_transactions([copy for copy in self._copies if 0 <= copy.source_stable < copy.source_end])
        await self._check_promoted()
        with suppress(KafkaError):
            free = [each.usable_bytes for each in await self._target.describe_log_dirs()]
            replicas = min(REPLICATION_FACTOR, len(self._target.network.view.brokers))
            if min(free, default=-1) >= 0 and (needed := self.bytes_left() * replicas) > sum(free):
                self._report.notice(f"the target has {size(sum(free))} free, and needs {size(needed)} without tiering")
        await self._sync_others(is_final=False, ends={copy.at: max(0, copy.source_end) for copy in self._copies})

    async def copy(self, *, force: bool = False, then_promote: bool = False, may_be_empty: bool = False) -> None:
        """Copy everything up to the source's current ends."""
        await self._begin(may_be_empty=may_be_empty)
        await self._pass(force=force)
        await self._check_promoted()
        if not then_promote:
            await self._check_tombstones()
            await self._sync_others(is_final=True)

    async def follow(self) -> None:
        """Keep copying until cancelled, or until another command has promoted all topics."""
        await self._begin(may_be_empty=True)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lambda: self.copier.copy(follow=True))
            tasks.start_soon(self._watch, PATIENCE_S)
            while not (named := self._named()) or not all(topic.is_promoted for topic in named.values()):
                began_s = anyio.current_time()
                await anyio.sleep(ROUND_S / 4)
                try:
                    await self._check_tombstones()
                    await self._sync_others(is_final=False)
                    # Many topics or groups must not keep the clusters busy.
                    await anyio.sleep(max(ROUND_S * 3 / 4, 2 * (anyio.current_time() - began_s - ROUND_S)))
                    await self._sync_topics()
                except KafkaError as error:
                    self._report.notice(f"waiting: {error}")
                    continue
                for copy in self._copies:
                    copy.retry()
            tasks.cancel_scope.cancel()

    async def verify(self) -> None:
        """Compare each selected partition, and report its first difference."""
        views, self.verified = await self.topics.selected(), 0
        if not self.topics.found:
            await self._check_visibility(with_groups=False)
        if not views and not self._report.errors:
            raise MigrationError(f"the source has no topic that matches --topics {','.join(self._selection.topics)}")
        there = {view.name: view for view in await self._target.topics.list_topics()}
        promoted = [topic for topic in (await self._mirrors.describe(views)).topics if topic.is_promoted]
        ends = await promotion_offsets(self._target, promoted)
        copied = {TopicPartition(t.name, p.partition_index): p.copied_offset for t in promoted for p in t.partitions}

        def count(records: int) -> None:
            self.verified = (self.verified or 0) + records

        partitions, compacted = [], dict[str, bool]()
        for name, view in views.items():
            if name not in there or there[name].topic_id != view.topic_id:
                self._report.fail(f"topic {name}", "it has another id in the target" if name in there else "no copy")
            else:
                partitions += [TopicPartition(name, index) for index in view.partitions]
        waiting, networks = iter(partitions), (self._source.network, self._target.network)

        async def work() -> None:
            for at in waiting:
                try:
                    if at.partition not in there[at.topic].partitions:
                        raise MigrationError("the target lacks this partition")
                    if at.topic not in compacted:
                        compacted[at.topic] = await self.topics.is_compacted(at.topic)
                    found, lag = await compare(
                        *networks, at, is_compacted=compacted[at.topic], end_max=ends.get(at), on_records=count
                    )
                    self.uncopied |= {at: lag} if lag else {}
                    if lag and not found and ends.get(at, math.inf) < copied.get(at, -1):
                        found = f"it was copied up to offset {copied[at]}, but has lost the records from {ends[at]} on"
                except (KafkaError, MigrationError) as error:
                    found = f"it cannot be compared: {error}"
                if found:
                    self._report.fail(str(at), found)

        async with anyio.create_task_group() as tasks:
            for _ in range(CONCURRENT_COMPARISONS):
                tasks.start_soon(work)
        if self.uncopied:
            total = counted(sum(self.uncopied.values()), "offset")
            self._report.notice(f"the copy lacks {total} at the end of {some_of(self.uncopied)}: not compared")

    async def promote(self, *, force: bool, verify: bool) -> None:
        """Complete the copy, check that the source has stopped growing, and make the topics writable."""
        await self.copy(force=force, then_promote=True)
        await self._sync_topics()
        await self._pass(force=force)
        ends = {copy.at: copy.goal for copy in self._copies if copy.goal is not None and not copy.error}
        if ends:
            await anyio.sleep(QUIET_S)
        # The source deletes a delayed job after it has moved it. If the log starts stay, this pass finds each job.
        for copy in self._copies:
            copy.follows_start = not copy.topic.holds_delayed_jobs
        await self._pass(force=force)
        await self._check_tombstones()
        await self._sync_others(is_final=not force)
        if verify:
            await self.verify()
        await self._check_growth(ends, force=force)
        for name, view in (await self.topics.selected()).items():
            known = self.topics.found.get(name)
            is_new = known is None or len(view.partitions) > len(known.view.partitions)
            if is_new and f"topic {name}" not in self._report.errors:
                self._report.fail(f"topic {name}", "it was just created or given more partitions in the source")
        if self._report.errors and not force:
            self._report.notice("nothing was promoted. Remove these causes and run the command again, or add --force")
            return
        mirrors = (await self._mirrors.describe()).topics
        ours = [topic for topic in mirrors if topic.source_cluster_id == self._mirrors.source_cluster_id]
        if names := {t.name: t.topic_id for t in ours if self._selection.names(t.name) and not t.is_promoted}:
            await self._mirrors.promote(names)
        for mirror in (await self._mirrors.describe(self.topics.found)).topics:
            self.topics.found[mirror.name].mirror = mirror
        if force:
            warn_of_force(self._report)
        else:
            await self._check_promoted()
        if self.groups.active_in_source:
            groups = some_of(self.groups.active_in_source)
            self._report.notice(f"the source still has members of {groups}. Their later commits are not copied")
        if (schemas := self.topics.found.get(SCHEMAS_TOPIC)) and not schemas.is_promoted:
            self._report.notice(f"no schema can be registered in the target until --topics includes {SCHEMAS_TOPIC}")

    def _named(self) -> dict[str, SourceTopic]:
        return {name: topic for name, topic in self.topics.found.items() if self._selection.names(name)}

    # ---- checks ----

    async def _pass(self, *, force: bool) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._watch, BLOCKED_S)
            await self.copier.copy(patience_s=FORCED_PATIENCE_S if force else PATIENCE_S, waits=not force)
            tasks.cancel_scope.cancel()
        self._report_stopped()

    async def _source_ends(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, int]:
        found = await self._source.offsets.list_offsets(dict.fromkeys(partitions, LATEST))
        return {at: listed.offset for at, listed in found.items()}

    async def _check_growth(self, before: Mapping[TopicPartition, int], *, force: bool) -> None:
        copies = [copy for copy in self._copies if not copy.error]
        ends = await self._source_ends([copy.at for copy in copies])
        for copy in copies:
            if force and ends[copy.at] > copy.end:
                self._report.lose(f"{copy.at} lacks the offsets {copy.end} to {ends[copy.at] - 1}")
            elif not force and ends[copy.at] != before.get(copy.at):
                is_queue = self.topics.found[copy.at.topic].is_queue
                remedy = "Stop its producers" + (". Delayed jobs also move: stop --follow, and add --force" * is_queue)
                self._report.fail(str(copy.at), f"the source still grows, to offset {ends[copy.at]}. {remedy}")

    async def _check_promoted(self) -> None:
        """Report the records that the source has received since their topic was promoted."""
        topics = [topic for topic in self.topics.found.values() if topic.is_promoted]
        copied = await promotion_offsets(self._target, [topic.mirror for topic in topics if topic.mirror])
        for at, end in (await self._source_ends([at for topic in topics for at in topic.partitions])).items():
            if end > (first := copied.get(at, 0)):
                text = f"{at} is promoted, and lacks the offsets {first} to {end - 1} that the source has now"
                if self.topics.found[at.topic].is_queue:
                    self._report.notice(f"{text}. They may be delayed jobs that both clusters deliver")
                else:
                    self._report.lose(text)

    async def _check_tombstones(self) -> None:
        """Compare the keys of each copy that was too slow to be sure of every tombstone."""
        for copy in self._copies:
            if copy.doubts_tombstones and not copy.error and copy.goal is not None and copy.end >= copy.goal:
                end = copy.end
                found, _ = await compare(self._source.network, self._target.network, copy.at, is_compacted=True)
                if found:
                    copy.diverge(f"the source has removed tombstones (delete.retention.ms) before their copy: {found}")
                    await self.copier.report()
                elif copy.end == end and copy.is_resumed:
                    await self._mirrors.store(notes={doubt_note(copy): None})
                    copy.doubts_tombstones = False

    async def _watch(self, blocked_s: float) -> None:
        """Name stopped partitions at once, and each open transaction that holds the copy back."""
        since: dict[tuple[PartitionCopy, int], float] = {}
        while True:
            await anyio.sleep(BLOCKED_S / 4)
            self._report_stopped()
            now_s = anyio.current_time()
            blocked = [(copy, copy.position) for copy in self._copies if copy.is_blocked and not copy.error]
            since = {key: since.get(key, now_s) for key in blocked}
            late = [key for key, first_s in since.items() if now_s - first_s > blocked_s]
            since |= dict.fromkeys(late, math.inf)
            await self._name_transactions([copy for copy, _ in late])

    async def _name_transactions(self, copies: Collection[PartitionCopy]) -> None:
        transactions, servers = self._source.transactions, self._source_servers
        for copy in copies:
            offset, name = copy.source_stable, ""
            remedy = f"`ottla transactions find-hanging -b {servers}` shows whether it hangs"
            with suppress(KafkaError):  # describing producers and transactions needs further permissions
                for producer in await transactions.producers(copy.at):
                    if producer.transaction_start_offset is not None and producer.transaction_start_offset <= offset:
                        name = f" of producer {producer.producer_id}"
                        for known in await transactions.list_transactions(producer_ids=[producer.producer_id]):
                            name = f" {known.transactional_id!r} of producer {producer.producer_id}"
                            fence = shlex.join(
                                ["ottla", "transactions", "fence", "-b", servers, known.transactional_id]
                            )
                            remedy = f"The copy continues when it ends or times out. `{fence}` aborts it"
            self._report.notice(f"waiting for the open transaction{name} at offset {offset} of {copy.at}. {remedy}.")

    # ---- progress ----

    async def _measure(self) -> None:
        """Read the partitions' sizes, if the login may describe the cluster. Those of tiered topics are incomplete."""
        view, led = self._source.network.view, dict[int, list[TopicPartition]]()
        for copy in self._copies:
            if (leader := view.leader(copy.at)) is not None and not self.topics.found[copy.at.topic].is_tiered:
                led.setdefault(leader, []).append(copy.at)
        with suppress(KafkaError), anyio.move_on_after(FORCED_PATIENCE_S):
            for leader, partitions in led.items():
                starts, ends = [
                    await requests.list_offsets(self._source.network, partitions, n) for n in (EARLIEST, LATEST)
                ]
                for replica in await self._source.replicas.log_dirs(leader, partitions):
                    first, end = starts[replica.partition], ends[replica.partition]
                    if not (replica.is_future or isinstance(first, KafkaError) or isinstance(end, KafkaError)):
                        self._sizes[replica.partition] = replica.size_bytes, end.offset - first.offset

    def bytes_left(self) -> int:
        """Estimate the bytes to move, from the partitions' sizes, or else from the batches fetched so far."""
        copies, left = self._copies, 0.0
        average = sum(c.fetched_bytes for c in copies), sum(c.fetched_offsets for c in copies)
        for copy in (copy for copy in copies if not copy.error):
            known = self._sizes.get(copy.at, (0, 0))
            size_bytes, offsets = next(
                (pair for pair in (known, (copy.fetched_bytes, copy.fetched_offsets), average) if pair[1]), (0, 1)
            )
            end = max(copy.source_end, copy.goal or 0)
            remaining = known[1] if copy.goal is None and copy.source_end < 0 else max(0, end - copy.position)
            left += min(remaining, known[1] if known[1] and not copy.is_fetched else remaining) * size_bytes / offsets
        return round(left)

    def totals(self) -> dict[str, Any]:
        copies = self._copies + self._dropped
        return {"records": sum(copy.records for copy in copies), "bytes": sum(copy.size_bytes for copy in copies)}

    def retriable_error(self) -> str | None:
        """Return why a partition has been waiting for some seconds, if one has."""
        now_s = anyio.current_time()
        waiting = (
            c for c in self._copies if c.retriable_error and not c.error and now_s - c.delayed_since_s > BLOCKED_S
        )
        return next((f"{copy.at}: {copy.retriable_error}" for copy in waiting), None)
