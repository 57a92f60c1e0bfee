"""The part of a consumer that runs on the client thread: metadata, membership, positions and commits.

Only `poll` starts a rebalance or an automatic commit, because only then are earlier records known to be processed. Both
continue after `poll` returns. During a rebalance the consumer returns no records.

Application threads call the synchronous methods under the client thread's lock.
"""

from __future__ import annotations

import asyncio
import re
import uuid
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import anyio

from ottla._common.topic_partition import TopicPartition
from ottla.client._admin.offsets import EARLIEST, LATEST, OffsetsClient
from ottla.client._consumer.core.subscription import OffsetReset, Subscription
from ottla.client._consumer.fetcher import Fetcher, FetchOptions
from ottla.client._consumer.group_protocol import GroupOptions, enter_group
from ottla.client._consumer.member import Member, now_ms
from ottla.client._consumer.missing_topics import MissingTopics
from ottla.client._consumer.partition_scopes import PartitionScopes
from ottla.client._consumer.polled import Loop, Polled
from ottla.client._network.network import RETRY_BACKOFF_MS, Network
from ottla.client._network.signal import Signal
from ottla.client._network.thread import Tasks, client_thread, log, on_client_thread
from ottla.client._records import OffsetAndMetadata
from ottla.errors import ErrorCode, FencedError, KafkaError

CLOSE_TIMEOUT_MS = 5_000
CLOSE_TIMEOUT_AFTER_ERROR_MS = 1_000
"""The shorter limit for closing after an exception, or while brokers are unreachable."""
RECOMMIT_INTERVAL_MS = 30_000
"""How often unchanged positions are committed again. It is shorter than any `offsets.retention.minutes`."""
MISSING_TOPIC_MS = 500
"""Interval between metadata refreshes while a topic that was reported as missing is awaited."""

Offsets = Mapping[TopicPartition, OffsetAndMetadata]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReaderOptions:
    """Kafka's settings of the same names."""

    group_id: str | None
    group: GroupOptions
    fetch: FetchOptions
    enable_auto_commit: bool
    auto_commit_interval_ms: int
    allow_auto_create_topics: bool
    metadata_max_age_ms: int


class Reader:
    def __init__(
        self,
        network: Network,
        tasks: Tasks,
        subscription: Subscription,
        scopes: PartitionScopes,
        options: ReaderOptions,
    ) -> None:
        self._network, self._tasks, self._options = network, tasks, options
        self._subscription, self._scopes = subscription, scopes
        self.offsets: OffsetsClient = OffsetsClient(network)
        self.wakeup: Signal = Signal()
        """Wakes `poll`."""
        self._fetcher = Fetcher(
            network,
            tasks,
            subscription,
            options.fetch,
            on_event=self._on_fetched,
            on_stale_metadata=self._on_stale_metadata,
        )
        self.wants_poll: bool = False
        """Makes an iteration poll before its next record."""
        self.auto_commit: bool = options.enable_auto_commit and options.group_id is not None
        self._topics: list[str] | None = None
        """The subscription, or `None` with manual assignment."""
        self._pattern: re.Pattern[str] | None = None
        """If set, `_topics` are the topics that matched it at the last metadata refresh."""
        self._excluded: set[str] = set()
        """The dead-letter topics, which no pattern matches."""
        self._member: Member | None = None
        self._losses = 0
        """The value of `Member.losses` when the current assignment was received."""
        self._counts: dict[str, int | None] = {}
        self._missing = MissingTopics(network)
        self._matched_pattern: re.Pattern[str] | None = None
        """The pattern of the last metadata refresh."""
        self._new_topics: set[str] = set()
        """Topics that did not exist when they were subscribed to. All their records are later than that."""
        self.loop: Loop | None = None
        """The application's loop over the last poll, until it polls or commits again."""
        self.repeats_current = False
        """Whether closing leaves the record at which that loop stopped uncommitted, because it may have failed."""
        self._error: Exception | None = None
        self._is_active = False
        """False after `assign` or an error, until the next `poll`, so that the application can seek before a fetch."""
        self._is_joining = False
        self._committing = asyncio.Lock()
        self._has_background_commits = False
        self._work = Signal()
        self._metadata_due_ms = self._refreshed_ms = self._commit_due_ms = self._recommit_due_ms = 0
        self._last_poll_ms = now_ms()
        self._thread = client_thread()
        self._thread.call_soon(partial(tasks.start_soon, self._run))

    # Called by the application

    def subscribe(self, topics: list[str], pattern: re.Pattern[str] | None = None) -> None:
        if pattern is not None:
            topics = [topic for topic in self._topics or () if pattern.fullmatch(topic) and topic not in self._excluded]
        self._topics, self._pattern, self._metadata_due_ms = topics, pattern, 0
        self._is_active, self.wants_poll = False, True
        if self._member is not None:
            self._member.subscribe(topics)
        self.wakeup.notify()

    def exclude(self, topic: str) -> None:
        """Keep a dead-letter topic out of this and all later subscriptions by pattern."""
        self._excluded.add(topic)
        if self._pattern is not None and topic in (self._topics or ()):
            self.subscribe([], self._pattern)

    @on_client_thread
    async def assign(self, partitions: list[TopicPartition]) -> None:
        """Assign partitions manually. If one does not exist, raise `KafkaError` and keep the previous assignment."""
        view = self._network.view

        async def once() -> None:
            await self._network.refresh({at.topic for at in partitions})
            for at in partitions:
                if (count := view.partition_count(at.topic)) is None:
                    raise view.error_of(at.topic)
                if not 0 <= at.partition < count:
                    text = f"{at} does not exist: the topic has partitions 0 to {count - 1}"
                    raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, text)

        if self._topics is not None:
            raise ValueError("this consumer has subscribed, so its group assigns the partitions")
        if not set(partitions) <= self._subscription.partitions.keys():
            await self._network.retrying(once)
        self._subscription.assign(partitions)
        self._is_active = False
        self.wakeup.notify()

    def on_poll(self) -> bool:
        """Note that all returned records are processed, and return whether more may be taken. Raises pending errors."""
        self._last_poll_ms = at_ms = now_ms()
        self.loop = None
        if self._error is not None:
            error, self._error = self._error, None
            raise error
        if not self._is_active:
            self._is_active = self._subscription.is_changed = True
        if not self._is_joining and self._must_join():
            self._is_joining = self._subscription.is_changed = True
        if self.auto_commit and at_ms >= self._commit_due_ms and not self._is_joining:
            self._commit_due_ms = at_ms + self._options.auto_commit_interval_ms
            if not self._committing.locked():
                self.commit_soon(self.positions_to_commit())
        self.wants_poll = self._is_joining
        return not self._is_joining

    def track(self, records: list[Any]) -> list[Any]:
        """Return the result of a poll as a list that shows which records the application has reached."""
        if not (records and self.auto_commit):
            return records
        polled = Polled(records)
        self.loop = polled.loop = Loop()
        return polled

    def _final_positions(self) -> Offsets:
        """Return the positions to commit when closing. They exclude records that a loop has left unprocessed."""
        positions = self._subscription.positions()
        unfinished = {} if self.loop is None else self.loop.first_unfinished(includes_current=self.repeats_current)
        for at in unfinished.keys() & positions.keys():
            offset = max(unfinished[at], self._subscription.partitions[at].safe_offset or 0)  # a seek may skip them
            if offset < positions[at].offset:
                positions[at] = OffsetAndMetadata(offset)
        return positions

    def positions_to_commit(self, *, at_least_one: bool = False) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the positions that are not committed yet, and regularly all of them, so that none expires."""
        if (at_ms := now_ms()) >= self._recommit_due_ms:
            self._recommit_due_ms = at_ms + RECOMMIT_INTERVAL_MS
            self._subscription.mark_uncommitted(self._subscription.partitions)
        return self._subscription.take_uncommitted(at_least_one=at_least_one)

    def after_poll(self) -> None:
        """Wake the client thread if it has something new to fetch or to look up."""
        if self._subscription.is_changed:
            self._subscription.is_changed = False
            self._thread.call_soon(self._proceed)

    @property
    def is_subscribed(self) -> bool:
        return self._topics is not None

    @property
    def is_joining(self) -> bool:
        return self._is_joining

    def identity(self) -> tuple[int, str, str | None]:
        return self._member.identity if self._member is not None else (-1, "", None)

    def check_membership(self) -> None:
        """Raise `FencedError` if the member was evicted. Brokers may accept a commit without a member id."""
        if self._has_lost():
            text = f"group {self._options.group_id!r} evicted this consumer, and other members may own its partitions"
            raise FencedError(ErrorCode.UNKNOWN_MEMBER_ID, f"{text}: poll more often, or raise max_poll_interval_ms")

    @property
    def current_error(self) -> KafkaError | None:
        missing = next((topic for topic, count in self._counts.items() if count is None), None)
        if self._network.current_error is not None or missing is None:
            return self._network.current_error or self.offsets.current_error or self._fetcher.current_error
        return self._network.view.error_of(missing)

    # Background work

    def on_event(self, error: Exception | None) -> None:
        if error is not None:
            self._error, self._is_active = error, False
        self.wants_poll = True
        self.wakeup.notify()

    def _on_fetched(self, error: Exception | None) -> None:
        if not (self._options.fetch.max_wait_ms and self._options.fetch.min_bytes):
            # These fetches never wait at the broker, so let `poll` start the next one to avoid a busy loop.
            self._subscription.is_changed = True
        elif error is None:
            try:
                self._proceed(is_polled=False)
            except Exception as raised:
                error = raised
        self.on_event(error)  # last: `poll` would wake only to wait for the lock

    def _proceed(self, *, is_polled: bool = True) -> None:
        if self._has_work():
            self._work.notify()
        if self._is_active and not self._is_joining:
            self._fetcher.start(include_buffered=is_polled)

    def _on_stale_metadata(self) -> None:
        self._metadata_due_ms = min(self._metadata_due_ms, self._refreshed_ms + RETRY_BACKOFF_MS)
        self._work.notify()

    def _has_work(self) -> bool:
        return self._is_active and (
            self._is_joining or now_ms() >= self._metadata_due_ms or self._subscription.lacks_positions()
        )

    async def _run(self) -> None:
        while True:
            if not self._has_work():
                await self._work.wait(max(self._metadata_due_ms - now_ms(), 1) / 1000 if self._is_active else 1.0)
                continue
            try:
                if now_ms() >= self._metadata_due_ms:
                    await self._refresh_metadata()
                if self._is_joining:
                    await self._join()
                    self._is_joining = False
                if self._is_active:
                    await self._find_positions()
            except Exception as error:
                self._metadata_due_ms = 0
                if self._network.is_transient(error):
                    await asyncio.sleep(RETRY_BACKOFF_MS / 1000)
                else:
                    self.on_event(error)
            self.wakeup.notify()
            self._proceed()

    async def _refresh_metadata(self) -> None:
        view = self._network.view
        states, pattern = self._subscription.partitions, self._pattern
        topics = {p.topic for p in states} | set(self._topics or ())
        unconfirmed = [(at, s, s.position) for at, s in states.items() if s.topic_id is None and s.position is not None]
        self._metadata_due_ms = now_ms() + max(self._options.metadata_max_age_ms, RETRY_BACKOFF_MS)
        if pattern is None:
            await self._network.refresh(topics, auto_create=self._options.allow_auto_create_topics)
            self._new_topics |= await self._missing.check(self._topics or ())
        else:
            await self._network.refresh(None)
            topics = {t.name for t in view.topics.values() if not t.is_internal and pattern.fullmatch(t.name)}
            topics -= self._excluded
            if pattern is self._matched_pattern:
                self._new_topics |= topics - self._counts.keys()
            if pattern is self._pattern and sorted(topics) != self._topics:
                self._topics, self.wants_poll = sorted(topics), True
                if self._member is not None:
                    self._member.subscribe(self._topics)
        self._refreshed_ms, self._matched_pattern = now_ms(), pattern
        for at, state, position in unconfirmed:
            if state.topic_id is None and state.position == position and state.paused:
                state.topic_id = view.topic_id(at.topic)
        counts = {t: view.partition_count(t) for t in topics}
        if self._member is not None and any(self._counts.get(t, count) != count for t, count in counts.items()):
            self._member.on_partitions_changed()
        self._counts = counts
        for topic in (topic for topic, count in counts.items() if count is None):
            is_awaited = topic in self._new_topics and not self._missing.has_unreported
            due_ms = self._refreshed_ms + (MISSING_TOPIC_MS if is_awaited else RETRY_BACKOFF_MS)
            self._metadata_due_ms = min(self._metadata_due_ms, due_ms)
            if not (error := view.error_of(topic)).retriable:
                raise error

    # Group membership

    def _must_join(self) -> bool:
        return self._topics is not None and (self._member is None or not self._member.is_settled or self._has_lost())

    def _has_lost(self) -> bool:
        return self._member is not None and self._member.losses != self._losses

    async def _join(self) -> None:
        group_id, subscription, topics = self._options.group_id, self._subscription, self._topics
        assert group_id is not None
        assert topics is not None
        if self._member is None:
            self._member = await enter_group(
                self._network,
                self._tasks,
                group_id,
                topics,
                self._options.group,
                idle_ms=self._idle_ms,
                on_event=self.on_event,
                on_revoked=self._on_revoked,
            )
            if self._topics is not None and self._topics != topics:
                self._member.subscribe(self._topics)
        member = self._member
        if (self.auto_commit or subscription.first_unhandled is not None) and not self._has_lost():
            subscription.mark_uncommitted(subscription.partitions)
            await self._commit_quietly(subscription.take_uncommitted())
        await member.join()
        if self._has_lost():
            # Restart from committed offsets, even for regained partitions: others may have advanced them.
            losses = member.losses
            await self._on_revoked(list(subscription.partitions))
            self._losses = losses
        subscription.assign(member.assignment)
        log.info("%s reads %s for group %s", self._network.client_id, [str(p) for p in member.assignment], group_id)

    async def _on_revoked(self, partitions: Collection[TopicPartition]) -> None:
        await self._scopes.end(partitions)
        async with self._committing:  # wait for commits in flight before revoking
            self._subscription.revoke(partitions)

    def _idle_ms(self) -> int:
        # Make an application that iterates slowly over buffered records poll once per heartbeat.
        self.wants_poll = True
        return now_ms() - self._last_poll_ms

    async def shutdown(self, *, has_failed: bool) -> None:
        """Commit, unless the application has failed, and leave the group."""
        is_degraded = has_failed or self._network.current_error is not None
        limit_s = (CLOSE_TIMEOUT_AFTER_ERROR_MS if is_degraded else CLOSE_TIMEOUT_MS) / 1000
        self._is_active = False
        with anyio.move_on_after(limit_s):
            await asyncio.sleep(0)  # let a task that `commit_soon` started queue its commit first
            await self._commit_quietly(self._final_positions() if self.auto_commit and not has_failed else {})
        await self._tasks.aclose()  # a rebalance in progress must not rejoin
        if self._member is not None:
            with suppress(KafkaError), anyio.move_on_after(limit_s):
                await self._member.leave()

    # offsets

    async def _find_positions(self) -> None:
        subscription, fetch = self._subscription, self._options.fetch
        unknown = {at: subscription.partitions[at] for at in subscription.without_position()}
        committed: Offsets = {}
        if unknown and self._options.group_id is not None:
            committed = await self.offsets.committed(self._options.group_id, unknown)
        for at, state in unknown.items():
            if subscription.partitions.get(at) is state and state.position is None:
                is_new = at.topic in self._new_topics and fetch.reset is OffsetReset.LATEST
                subscription.on_committed_found(at, committed.get(at), OffsetReset.EARLIEST if is_new else fetch.reset)
        resets = subscription.to_reset()
        for at, reset in resets.items():
            if reset is OffsetReset.NONE:
                was_recreated = subscription.partitions[at].deleted_topic_id is not None
                reason = "was deleted and recreated" if was_recreated else "has no committed offset"
                text = f"{at} {reason}: seek, or set auto_offset_reset"
                raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, text)
        timestamps = {p: EARLIEST if r is OffsetReset.EARLIEST else LATEST for p, r in resets.items()}
        listed, failed = await self.offsets.list_offsets_once(timestamps, read_committed=fetch.read_committed)
        for at in listed.keys() & subscription.to_reset().keys():
            subscription.seek(at, listed[at].offset)
        self.offsets.current_error = min(failed.values(), key=lambda error: error.retriable, default=None)
        if self.offsets.current_error is not None:
            raise self.offsets.current_error

    @on_client_thread
    async def commit(self, offsets: Offsets) -> None:
        """Commit offsets, or raise `KafkaError`. Commits reach the coordinator in call order."""
        states = self._subscription.partitions
        topic_ids = {at.topic: topic_id for at in offsets if at in states and (topic_id := states[at].topic_id)}

        async def once() -> None:
            epoch = self.identity()[0]
            try:
                await self._commit_once(offsets, topic_ids)
            except KafkaError as error:
                # The member epoch has just advanced. A heartbeat fetches the new epoch.
                if error.code is not ErrorCode.STALE_MEMBER_EPOCH or self._member is None:
                    raise
                await self._member.catch_up(epoch)
                if self.identity()[0] in (0, epoch):
                    raise
                await self._commit_once(offsets, topic_ids)

        async with self._committing:
            if offsets:
                await self._network.retrying(once)
                self._subscription.on_committed(offsets)

    async def _commit_once(self, offsets: Offsets, topic_ids: Mapping[str, uuid.UUID]) -> None:
        assert self._options.group_id is not None
        self.check_membership()
        generation_id, member_id, instance_id = self.identity()
        try:
            await self.offsets.commit(
                self._options.group_id,
                offsets,
                generation_id=generation_id,
                member_id=member_id,
                group_instance_id=instance_id,
                topic_ids=topic_ids,
            )
        except KafkaError as error:
            if error.code is not ErrorCode.UNKNOWN_TOPIC_ID:
                raise
            # Either the topic was deleted, so its offsets are meaningless, or the coordinator does not know it yet.
            self._on_stale_metadata()
            await self._network.refresh(topic_ids)
            deleted = {topic for topic in topic_ids if self._network.view.topic_id(topic) != topic_ids[topic]}
            if any(not isinstance(at, TopicPartition) or at.topic not in deleted for at in error.errors):
                raise
            log.warning("%s did not commit offsets of deleted topics: %s", self._network.client_id, sorted(deleted))

    def commit_soon(self, offsets: Offsets) -> None:
        if offsets:
            self._has_background_commits = True
            self._thread.call_soon(partial(self._tasks.start_soon, self._commit_quietly, offsets))

    async def wait_for_commits(self) -> None:
        """Wait until all commits that were started before this call have ended."""
        if self._has_background_commits or self._committing.locked():
            await self.commit({})
            self._has_background_commits = False

    async def _commit_quietly(self, offsets: Offsets) -> None:
        """Commit, and only log a failure: the next commit covers these records, or another member rereads them."""
        try:
            await self.commit(offsets)
        except KafkaError as error:
            log.warning("%s did not commit: %s", self._network.client_id, error)
            if self._member is not None and not self._has_lost() and error.code is not ErrorCode.REBALANCE_IN_PROGRESS:
                self._member.on_commit_error(error.code)
