"""Polling of the cluster into a `ClusterSnapshot`, for the console, `ottla top` and `ottla why`.

Lists and plots are rendered from the snapshot, so the load on brokers does not grow with the number of browsers.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from itertools import islice
from typing import Any, Final

import anyio

from ottla._common.batch_times import PEEK_BYTES, first_timestamp_ms, record_share
from ottla._common.dead_letters import origin_of
from ottla._common.topic_partition import TopicPartition
from ottla._common.topics import CONSUMER_OFFSETS, SHARE_GROUP_STATE, TRANSACTION_STATE
from ottla._protocol.messages.describe_groups import DescribeGroupsRequest
from ottla._protocol.messages.describe_log_dirs import DescribeLogDirsRequest
from ottla._protocol.versions import ApiKey
from ottla.client import EARLIEST, LATEST, MAX_TIMESTAMP, Admin, ProducerState
from ottla.client.lowlevel import fetch, list_offsets
from ottla.console import health
from ottla.console.availability import check_availability
from ottla.console.bucket_health import stored_bytes
from ottla.console.history import Series
from ottla.console.queue_health import of_queue
from ottla.console.snapshot import ClusterSnapshot, GroupState, OpenTransaction, QueueState, TopicState
from ottla.console.storage_health import corrupt_replicas, lacks_copy
from ottla.errors import ErrorCode, KafkaError

REQUEST_TIMEOUT_MS: Final = 5_000
QUEUE_TIMEOUT_MS: Final = 4_000
NO_CONTROLLER_S: Final = 0.3
"""Without a controller, the time for reading what the remaining brokers know."""
LOG_DIRS_S: Final = 2.0
"""Without a controller, the time for describing the log directories of the brokers that respond."""
GROUP_TOPICS: Final = (CONSUMER_OFFSETS, SHARE_GROUP_STATE)
COORDINATOR_TOPICS: Final = {"transactions": (TRANSACTION_STATE,), "groups": GROUP_TOPICS}
"""By step, the topics from which its coordinators load their state."""
CORRUPT_COORDINATOR_S: Final = 2.0
"""The time for a step while such a topic has damaged records. A coordinator that has loaded them still responds."""
INTERVAL_S: Final = 2.0
PAUSE_FACTOR: Final = 5
PAUSE_MAX_S: Final = 20.0
"""The pause is `PAUSE_FACTOR` times the round's duration, so a large or slow cluster is polled less often."""
SLOW_EVERY: Final = 5
"""Sizes and log start offsets are read in every fifth round."""
GROUPS_FOR_S: Final = 1.0
"""The time budget per round for describing groups, least recently described first."""
NEW_QUEUES_FACTOR: Final = 3
"""The budget for queues is this many times as long while some have never been described."""
TIMESTAMPS_PER_GROUP: Final = 4
TIMESTAMPS_IN_DETAIL: Final = 50
LAST_WRITES_PER_ROUND: Final = 500
TRANSACTIONS_PER_ROUND: Final = 20
CLUSTER_STEPS: Final = ("the quorum", "reassignments", "log directories")
"""The steps of a round that need Describe on the cluster."""
SAMPLES_PER_ROUND: Final = 32
SAMPLE_BYTES: Final = 32 << 10
RESAMPLE_ROUNDS: Final = 15
"""A partition without transactions is checked for markers only this often."""


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Watcher:
    def __init__(
        self,
        admin: Admin,
        servers: str,
        *,
        topics: Collection[str] | None = None,
        groups: Collection[str] | None = None,
        is_thorough: bool = False,
    ) -> None:
        """Create the watcher.

        Args:
            admin: The admin client.
            servers: The bootstrap servers.
            topics: The topics to poll, or None for all.
            groups: The groups to poll, or None for all.
            is_thorough: Check every group and open transaction in each round, for short-lived commands.
        """
        self._is_thorough = is_thorough
        self._admin, self._network = admin, admin.network
        self._topics, self._groups = topics, groups
        self.snapshot = ClusterSnapshot(servers)
        self.skipped: Collection[str] = ()
        """The names of the steps that a round leaves out."""
        self._rounds = 0
        self._stable: dict[TopicPartition, int] = {}
        """The last stable offsets of the previous round."""
        self._explained_ms: dict[TopicPartition, int] = {}
        self._requested_ms: dict[str, int] = {}
        self._listed_topics: set[str] = set()
        """The topics among which `snapshot.queue_names` were found."""

    async def run(self, interval_s: float = INTERVAL_S) -> None:
        """Poll until cancelled. If the cluster is unreachable, set `snapshot.current_error` and retry."""
        while True:
            began_s = anyio.current_time()
            try:
                await self.poll()
            except (KafkaError, OSError) as error:
                self.snapshot.current_error = str(error)
            pause_s = min(PAUSE_MAX_S, (anyio.current_time() - began_s) * PAUSE_FACTOR)
            has_waited = (
                self.snapshot.current_error
                or self.snapshot.unresponsive
                or self.snapshot.no_controller
                or self._rounds == 1
            )
            await anyio.sleep(interval_s / 2 if has_waited else max(interval_s, pause_s))

    async def poll(self) -> None:
        """Run one round, and record failed parts in `snapshot.gaps`. Raise `KafkaError` if metadata is unavailable."""
        snapshot, gaps = self.snapshot, {}
        found = await check_availability(self._admin, topics=self._topics, with_quorum="the quorum" not in self.skipped)
        snapshot.current_error, snapshot.unresponsive = None, dict(found.unresponsive)
        snapshot.quorum, snapshot.no_controller = found.quorum, found.no_controller
        for broker_id, round_trip_ms in found.round_trips_ms.items():
            snapshot.round_trips.setdefault(broker_id, Series()).add(now_ms(), round_trip_ms)
        self._on_metadata()
        if found.error is not None:
            gaps["the quorum"] = str(found.error)
        # Requests to a dead broker are retried until it is fenced, which needs a controller.
        limit_s = REQUEST_TIMEOUT_MS / 1000 if snapshot.unresponsive else math.inf
        # This step needs no leader and no controller, so it has a separate limit. It finds the damaged replicas.
        log_dirs_s = LOG_DIRS_S if snapshot.no_controller else limit_s
        gaps |= await self._run_step("log directories", self._poll_log_dirs, anyio.current_time() + log_dirs_s)
        deadline_s = anyio.current_time() + NO_CONTROLLER_S if snapshot.no_controller else math.inf
        for name, step in (
            ("offsets", self._poll_offsets),
            ("read-only topics", self._poll_mirrors),
            ("reassignments", self._poll_reassignments),
            ("transactions", self._poll_transactions),
            ("queues", self._poll_queues),
            ("groups", self._poll_groups),
        ):
            is_corrupt = any(lacks_copy(snapshot, topic) for topic in COORDINATOR_TOPICS.get(name, ()))
            step_s = CORRUPT_COORDINATOR_S if is_corrupt else limit_s
            gaps |= await self._run_step(name, step, min(deadline_s, anyio.current_time() + step_s))
        snapshot.gaps, snapshot.findings = gaps, health.of_cluster(snapshot, now_ms())
        snapshot.seen_ms = now_ms()
        self._rounds += 1

    async def _run_step(self, name: str, step: Callable[[], Awaitable[None]], deadline_s: float) -> dict[str, str]:
        """Run a step unless it is skipped. Return its entry for `snapshot.gaps`, if it has failed."""
        if name in self.skipped:
            return {}
        problem = "no response in time"
        with anyio.CancelScope(deadline=deadline_s):
            try:
                await step()
            except KafkaError as error:
                problem = str(error)
                if error.retriable:
                    await self._network.refresh(())  # raises if the whole cluster is down, which ends this poll
            else:
                return {}
        return {name: problem}

    async def poll_metadata(self) -> None:
        """Refresh brokers, topics and replicas, or raise `KafkaError`."""
        await self._network.refresh(self._topics)
        self._on_metadata()

    def _on_metadata(self) -> None:
        snapshot, view = self.snapshot, self._network.view
        lost_ms = dict.fromkeys(snapshot.brokers, now_ms()) | snapshot.lost_ms
        snapshot.cluster_id, snapshot.brokers = view.cluster_id, dict(sorted(view.brokers.items()))
        snapshot.lost_ms = {broker_id: at_ms for broker_id, at_ms in lost_ms.items() if broker_id not in view.brokers}
        snapshot.unresponsive = {
            broker_id: error for broker_id, error in snapshot.unresponsive.items() if broker_id in view.brokers
        }
        known, snapshot.topics = snapshot.topics, {}
        snapshot.leaders, snapshot.replicas, snapshot.degraded = Counter(), Counter(), {}
        for name, topic in sorted(view.topics.items()):
            state = known.get(name)
            if state is None or state.view.topic_id != topic.topic_id:
                state = TopicState(topic)
            state.view, snapshot.topics[name] = topic, state
            for index, partition in topic.partitions.items():
                snapshot.leaders[partition.leader_id] += 1
                for replica in partition.replicas:
                    snapshot.replicas[replica] += 1
                in_sync = sum(snapshot.is_up(r) and r not in partition.offline_replicas for r in partition.isr)
                if not snapshot.is_up(partition.leader_id) or in_sync < len(partition.replicas):
                    snapshot.degraded.setdefault(name, []).append(index)

    def _reachable(self, topics: Iterable[TopicState]) -> list[TopicPartition]:
        return [
            TopicPartition(topic.view.name, index)
            for topic in topics
            for index, partition in topic.view.partitions.items()
            if partition.leader_id not in self.snapshot.unresponsive
        ]

    async def _poll_offsets(self) -> None:
        topics, network = self.snapshot.topics, self._network
        ends: dict[str, dict[int, int]] = {}
        for (name, index), found in (await list_offsets(network, self._reachable(topics.values()), LATEST)).items():
            ends.setdefault(name, {})[index] = found.offset
        time_ms, is_slow = now_ms(), self._rounds % SLOW_EVERY == 0
        due = (topics[name] for name in ends if any(ends[name].values()) and (is_slow or not topics[name].starts))
        for (name, index), found in (await list_offsets(network, self._reachable(due), EARLIEST)).items():
            topics[name].starts[index] = found.offset
        await self._sample_markers(ends)
        for name, topic in topics.items():
            topic.on_ends(ends.get(name, {}), time_ms)
        if self._rounds:
            self.snapshot.rate.add(time_ms, sum(t.rate.last for t in topics.values() if not t.is_internal))
        unknown = islice((topics[name] for name in ends if topics[name].written_ms is None), LAST_WRITES_PER_ROUND)
        for (name, _), found in (await list_offsets(network, self._reachable(unknown), MAX_TIMESTAMP)).items():
            topics[name].written_ms = max(topics[name].written_ms or 0, found.timestamp)

    async def _sample_markers(self, ends: dict[str, dict[int, int]]) -> None:
        """Read the start of what was written since the last round, to leave transaction markers out of the rates."""
        due = []
        for name, partitions in ends.items():
            topic = self.snapshot.topics[name]
            for index, end in partitions.items():
                last = topic.sampled_round.get(index, -RESAMPLE_ROUNDS)
                is_due = index in topic.record_shares or self._rounds - last >= RESAMPLE_ROUNDS
                if is_due and not topic.view.is_internal and topic.ends.get(index, end) < end:
                    due.append((last, name, index))
        for _, name, index in sorted(due)[:SAMPLES_PER_ROUND]:
            topic = self.snapshot.topics[name]
            topic.sampled_round[index], offsets = self._rounds, range(topic.ends[index], ends[name][index])
            try:
                data = await fetch(self._network, TopicPartition(name, index), offsets.start, bytes_max=SAMPLE_BYTES)
            except KafkaError as error:  # the console may be authorized to describe a topic but not to read it
                topic.record_shares.pop(index, None)
                if error.retriable:
                    return
                continue
            if (share := record_share(data.records or b"", offsets)) is None:
                topic.record_shares.pop(index, None)
            else:
                topic.record_shares[index] = share

    async def _poll_transactions(self) -> None:
        """Find stuck last stable offsets: unchanged between two rounds, and below the high watermark."""
        snapshot, before = self.snapshot, self._stable
        ends = {p: snapshot.topics[p.topic].ends.get(p.partition, 0) for p in self._reachable(snapshot.topics.values())}
        unsettled = [p for p, end in ends.items() if before.get(p, 0) != end]
        listed = await list_offsets(self._network, unsettled, LATEST, read_committed=True)
        self._stable = {p: at for p, at in before.items() if p in ends} | {p: at.offset for p, at in listed.items()}
        stuck = {p: self._explained_ms.get(p, 0) for p, at in listed.items() if before.get(p) == at.offset < ends[p]}
        self._explained_ms = stuck
        snapshot.transactions = {p: known for p, known in snapshot.transactions.items() if p in stuck}
        for partition in sorted(stuck, key=stuck.__getitem__)[: None if self._is_thorough else TRANSACTIONS_PER_ROUND]:
            stuck[partition] = time.monotonic_ns() // 1_000_000
            if (found := await self._open_transaction(partition, before[partition], ends[partition])) is not None:
                snapshot.transactions[partition] = found

    async def _open_transaction(self, partition: TopicPartition, offset: int, end: int) -> OpenTransaction | None:
        transactions = self._admin.transactions

        async def holder() -> ProducerState | None:
            producers = [p for p in await transactions.producers(partition) if p.transaction_start_offset is not None]
            return next((p for p in producers if (p.transaction_start_offset or 0) <= offset), None)

        if (producer := await holder()) is None:
            return None
        coordinator_error, ids = "", [producer.producer_id]
        try:
            listings = await transactions.list_transactions(producer_ids=ids)
            listings = listings or await transactions.list_transactions(producer_ids=ids, complete=True)
        except KafkaError as error:
            if error.code not in (ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS):
                raise
            coordinator_error, listings = str(error), []
        for listing in listings:
            known = await transactions.describe(listing.transactional_id)
            if partition in known.partitions:
                since_ms = known.start_timestamp_ms or producer.last_timestamp_ms
                return OpenTransaction(producer, known, since_ms, end - offset)
        if await holder() is None:  # the transaction ended during the requests to its coordinator
            return None
        since_ms = await self._timestamp_ms(partition, offset) or -1
        since_ms = since_ms if since_ms > 0 else producer.last_timestamp_ms
        return OpenTransaction(producer, None, since_ms, end - offset, coordinator_error)

    async def _timestamp_ms(self, partition: TopicPartition, offset: int) -> int | None:
        return first_timestamp_ms((await fetch(self._network, partition, offset, bytes_max=PEEK_BYTES)).records or b"")

    async def _poll_queues(self) -> None:
        """Describe queues within the same time budget as groups, least recently described first."""
        snapshot = self.snapshot
        if self._rounds % SLOW_EVERY == 0 or self._listed_topics != snapshot.topics.keys():
            topics = set(snapshot.topics)
            snapshot.queue_names, self._listed_topics = await self._admin.queues.among(topics), topics
        snapshot.queues = known = {
            name: snapshot.queues[name] for name in snapshot.queue_names if name in snapshot.queues
        }
        budget_s = GROUPS_FOR_S * (NEW_QUEUES_FACTOR if snapshot.undescribed_queues else 1)
        deadline_s = anyio.current_time() + budget_s
        for name in sorted(snapshot.queue_names, key=lambda name: known[name].seen_ms if name in known else 0):
            try:
                has_failed = bool((await self.poll_queue(name)).description.errors)
            except KafkaError as error:
                if error.code not in (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.INVALID_TOPIC_EXCEPTION):
                    raise
                continue  # it has just been deleted
            if anyio.current_time() > deadline_s and (has_failed or not self._is_thorough):
                break

    async def poll_queue(self, name: str) -> QueueState:
        """Describe a queue and check its health now. Raises `KafkaError` if there is no such queue."""
        description = await self._admin.queues.describe(name, timeout_ms=QUEUE_TIMEOUT_MS)
        queue = self.snapshot.queues.setdefault(name, QueueState(description))
        if description.dead and (description.dead != queue.description.dead or not queue.last_death_ms):
            # The console may be authorized to describe a topic but not to read it.
            with anyio.move_on_after(GROUPS_FOR_S), suppress(KafkaError):
                for letter in await self._admin.queues.dead_letters(name, max_records=1):
                    queue.last_death, queue.last_death_ms = origin_of(letter.headers), letter.timestamp_ms
        queue.description, queue.seen_ms = description, now_ms()
        if description.jobs is not None:
            queue.waiting_history.add(queue.seen_ms, description.jobs.waiting)
        queue.findings = health.worst_first(of_queue(self.snapshot, queue, queue.seen_ms))
        return queue

    async def _poll_groups(self) -> None:
        snapshot = self.snapshot
        if self._groups is not None:
            for name in self._groups:
                await self.poll_group(name)
            return
        if snapshot.no_controller and snapshot.unresponsive:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "the coordinators of unreachable brokers cannot move")
        listings = await self._admin.groups.list_groups()
        snapshot.groups = {g.group_id: snapshot.groups.get(g.group_id) or GroupState(g.group_id) for g in listings}
        for listing in listings:
            group = snapshot.groups[listing.group_id]
            group.kind, group.state = listing.kind.lower(), listing.state
        requested_ms = self._requested_ms = {name: self._requested_ms.get(name, 0) for name in snapshot.groups}
        deadline_s, failure = anyio.current_time() + GROUPS_FOR_S, None
        for name in sorted(requested_ms, key=requested_ms.__getitem__):
            requested_ms[name] = time.monotonic_ns() // 1_000_000
            try:
                await self.poll_group(name, timestamps_max=TIMESTAMPS_PER_GROUP)
            except KafkaError as error:
                failure = failure if error.code is ErrorCode.GROUP_ID_NOT_FOUND else error
            # After a retriable failure, keep to the deadline: each further request could wait for a timeout.
            goes_on = self._is_thorough and not (failure and failure.retriable)
            if anyio.current_time() > deadline_s and not goes_on:
                break
        for topic in snapshot.topics.values():
            topic.readers = {}
        for name, group in snapshot.groups.items():
            for lag in group.lags:
                if (read := snapshot.topics.get(lag.partition.topic)) is not None:
                    read.readers[name] = read.readers.get(name, 0) + (lag.lag or 0)
        if failure is not None:
            raise failure

    async def poll_group(self, name: str, *, timestamps_max: int = TIMESTAMPS_IN_DETAIL) -> GroupState:
        """Describe a group and check its health now. An unknown group raises `KafkaError` (GROUP_ID_NOT_FOUND)."""
        requested_s = time.monotonic()
        try:
            description = await self._admin.groups.describe(name)
            request = DescribeGroupsRequest(groups=(name,), include_member_events=True)
            (described,) = (
                await self._network.send(description.coordinator_id, ApiKey.DESCRIBE_GROUPS, request)
            ).groups
            lags, jobs = await self._admin.groups.lag(description), None
            if description.kind == "share" and lags and name not in self.snapshot.queues:
                jobs = await self._admin.groups.job_counts(name, [lag.partition for lag in lags])
        except KafkaError:
            self._network.invalidate_coordinator(name)
            raise
        group = self.snapshot.groups.setdefault(name, GroupState(name))
        if requested_s < group.requested_s:  # a later request has already completed
            return group
        group.requested_s, group.jobs = requested_s, jobs
        group.on_described(
            description, lags, described.member_events if described.has_member_events else None, now_ms()
        )
        await self._poll_waits(group, timestamps_max)
        group.findings = health.of_group(self.snapshot, group, now_ms())
        return group

    async def _poll_waits(self, group: GroupState, timestamps_max: int) -> None:
        """Measure lag in time. Stuck partitions come first, and their timestamps are fetched only once."""
        waits_ms = {lag.partition: 0 for lag in group.lags if lag.lag == 0}
        timestamps_ms = {}
        lagging = [lag for lag in group.lags if lag.lag]
        for lag in sorted(
            lagging, key=lambda lag: (-min(lag.lag or 0, 2), group.committed_ms[lag.partition], -(lag.lag or 0))
        ):
            position = lag.partition, max(lag.committed or 0, lag.log_start_offset)
            written_ms: int | None = group.timestamps_ms.get(position, -1)
            if position not in group.timestamps_ms and timestamps_max:
                timestamps_max -= 1
                with suppress(KafkaError):  # the console may be authorized to describe a topic but not to read it
                    written_ms = await self._timestamp_ms(*position)
            if written_ms is None:
                waits_ms[lag.partition] = 0
            elif written_ms >= 0:
                timestamps_ms[position], waits_ms[lag.partition] = written_ms, max(1, now_ms() - written_ms)
        group.waits_ms, group.timestamps_ms = waits_ms, timestamps_ms
        if group.lag_ms is not None:
            group.wait_history.add(group.seen_ms, group.lag_ms / 1000)

    async def _poll_mirrors(self) -> None:
        mirrors = await self._admin.topics.mirrors(self._topics)
        for name, topic in self.snapshot.topics.items():
            topic.mirror = mirrors[name] if name in mirrors and mirrors[name].is_read_only else None

    async def _poll_reassignments(self) -> None:
        if self.snapshot.no_controller:
            raise KafkaError(ErrorCode.NOT_CONTROLLER, "only the active controller lists them")
        self.snapshot.reassignments = await self._admin.replicas.reassignments()

    async def _poll_log_dirs(self) -> None:
        snapshot = self.snapshot
        is_known = all(topic.size is not None for topic in snapshot.topics.values())
        if self._rounds % SLOW_EVERY and is_known and not (snapshot.reassignments or corrupt_replicas(snapshot)):
            return
        log_dirs, storage = {}, {}
        scrubs: dict[int, Any] = {}
        buckets: dict[int, Any] = {}
        # Only Ottla knows the tagged fields. Other brokers skip them.
        request = DescribeLogDirsRequest(topics=None, include_remote=True, include_strays=True, include_storage=True)
        for broker_id in sorted(snapshot.brokers.keys() - snapshot.unresponsive.keys()):
            response = await self._network.send(broker_id, ApiKey.DESCRIBE_LOG_DIRS, request)
            if response.error_code is not ErrorCode.NONE:
                raise KafkaError(response.error_code)
            log_dirs[broker_id] = response.results
            buckets.update((broker_id, bucket) for bucket in response.bucket)
            storage[broker_id] = response.storage
            scrubs.update((broker_id, scrub) for scrub in response.scrub)
        snapshot.log_dirs, snapshot.buckets = log_dirs, buckets
        snapshot.storage, snapshot.scrubs = storage, scrubs
        replicas = {
            (TopicPartition(topic.name, partition.partition_index), broker_id): partition
            for broker_id, directories in log_dirs.items()
            for directory in directories
            for topic in directory.topics
            for partition in topic.partitions
            if not partition.is_future_key
        }
        snapshot.sizes = {key: replica.partition_size for key, replica in replicas.items()}
        snapshot.remote = {key: remote for key, replica in replicas.items() for remote in replica.remote}
        totals: Counter[str] = Counter()
        in_bucket: Counter[str] = Counter()
        for (partition, _), remote in snapshot.remote.items():
            in_bucket[partition.topic] += stored_bytes(remote)
        for (partition, _), count in snapshot.sizes.items():
            totals[partition.topic] += count
        for name, state in snapshot.topics.items():
            state.size, state.remote_size = totals[name], in_bucket.get(name)
