"""A consumer's fetches: one request per broker at a time, for all partitions whose buffer is empty.

Before reading from a new leader, the position is validated, because an unclean election may have truncated the log
(KIP-320). Fetches identify topics by id (KIP-516), so that a position is never applied to a recreated topic.

Each partition is routed to a broker when its state or the metadata changes. A fetch visits no other partition.

A consumer that keeps up with the end of a log empties a small buffer at once. Its next fetch is therefore sent *early*,
so that `poll` need not wake this thread. If the buffer is not empty when the response arrives, that is discarded.
"""

from __future__ import annotations

import math
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from operator import itemgetter

import anyio

from ottla._common.topic_partition import TopicPartition
from ottla._native import FetchedRecords
from ottla._protocol.messages.fetch import FetchResponse, PartitionData
from ottla._protocol.messages.offset_for_leader_epoch import OffsetForLeaderEpochResponse
from ottla._protocol.versions import ApiKey
from ottla.client._consumer.core.fetch_session import LOST, FetchPosition, FetchSession
from ottla.client._consumer.core.subscription import OffsetReset, PartitionState, Subscription
from ottla.client._network.errors import ConnectionLost
from ottla.client._network.network import RETRY_BACKOFF_MS, Network
from ottla.client._network.positions import epoch_request
from ottla.client._network.thread import Tasks, log
from ottla.errors import ErrorCode, KafkaError

FETCH_VERSION_MAX = 12
"""The last version that identifies topics by name."""
FETCH_VERSION_BY_ID = 13
STALE_METADATA_S = 30.0
"""How long metadata with the previous id of a recreated topic is ignored."""
HELD_WAIT_MS = 20
"""Maximum fetch wait at a broker whose other partitions are held back and may need a fetch at any time."""
AHEAD_BYTES_MAX = 32 << 20
"""How much is decompressed ahead of `poll`, over all partitions. `poll` decompresses the rest when it needs it."""
EARLY_BYTES_MAX = 16 << 10
"""After a partition has returned more than this, its next fetch waits until `poll` has taken the records."""
PREFERRED_REPLICA_MS = 300_000
"""How long to read from a preferred replica before checking with the leader again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchOptions:
    """Kafka's settings of the same names."""

    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    partition_bytes_max: int
    read_committed: bool
    reset: OffsetReset
    rack: str | None = None


@dataclass(slots=True)
class _Source:
    """A broker, and what to fetch from it."""

    session: FetchSession = field(default_factory=FetchSession)
    wanted: dict[TopicPartition, FetchPosition] = field(default_factory=dict)
    """A partition that advances moves to the end, so that none starves if the broker has no capacity for a session."""
    changed: dict[TopicPartition, None] = field(default_factory=dict)
    """The partitions that were routed to or away from this broker since the last request."""


class Fetcher:
    def __init__(
        self,
        network: Network,
        tasks: Tasks,
        subscription: Subscription,
        options: FetchOptions,
        *,
        on_event: Callable[[Exception | None], None],
        on_stale_metadata: Callable[[], None],
    ) -> None:
        self._network, self._tasks = network, tasks
        self._subscription, self._options = subscription, options
        self._on_event, self._on_stale_metadata = on_event, on_stale_metadata
        self._fetching: set[int] = set()
        self._sources: defaultdict[int, _Source] = defaultdict(_Source)
        self._routes: dict[TopicPartition, _Source] = {}
        self._unresolved: dict[TopicPartition, None] = {}
        """Partitions that wait for metadata or validation. They are examined at every start."""
        self._routed_by: object = None
        """The metadata from which the routes were computed."""
        self._first_expiry_s = math.inf
        """No preferred read replica expires before this time."""
        self._preferred: dict[TopicPartition, tuple[int, float]] = {}
        """Each partition's preferred read replica (KIP-392) and its expiry time."""
        self.current_error: KafkaError | None = None
        self._corrupt_offsets: dict[TopicPartition, int] = {}
        """The last fetch error."""
        self._stale_until_s = 0.0

    def start(self, *, include_buffered: bool = True) -> None:
        """Start background fetches for all partitions that need one.

        A fetch does not wait at a broker whose other partitions have buffered records, because they need a fetch soon.
        Such brokers are skipped unless `include_buffered` is set.
        """
        view = self._network.view
        unvalidated = self._update_routes()
        buffered: set[int | None] = set()
        held: set[int | None] = set()
        for at, state in self._subscription.buffered.items():
            if not state.paused and not state.is_fetched_early:
                source_id = self._preferred[at][0] if at in self._preferred else view.leader(at)
                (held if state.is_held else buffered).add(source_id)
        for leader, partitions in unvalidated.items():
            if leader not in self._fetching:
                self._fetching.add(leader)
                self._tasks.start_soon(self._validate, leader, partitions)
        for node_id, source in self._sources.copy().items():
            if source.wanted and node_id not in self._fetching and (include_buffered or node_id not in buffered):
                self._fetching.add(node_id)
                wait_ms = 0 if node_id in buffered else HELD_WAIT_MS if node_id in held else self._options.max_wait_ms
                self._fetch(node_id, source, min(wait_ms, self._options.max_wait_ms))

    def _update_routes(self) -> dict[int, list[TopicPartition]]:
        """Route the partitions that have changed. Return those whose position must be validated, by leader."""
        view, states = self._network.view, self._subscription.partitions
        due, self._unresolved = self._unresolved | self._subscription.take_touched(), {}
        if view.topics is not self._routed_by:  # each Metadata response replaces the dictionary
            self._routed_by = view.topics
            due = dict.fromkeys(states) | due
        if (now_s := time.monotonic()) >= self._first_expiry_s:
            due |= dict.fromkeys(self._preferred)
            expiries_s = (until_s for _, until_s in self._preferred.values() if until_s > now_s)
            self._first_expiry_s = min(expiries_s, default=math.inf)
        unvalidated: dict[int, list[TopicPartition]] = {}
        for at in due:
            if at in states:
                states[at].is_fetched_early = False
                self._check_topic_id(at, states[at])
            state, leader, topic_id = states.get(at), view.leader(at), view.topic_id(at.topic)
            if state is None or not state.is_fetchable:
                self._route(at, None)
            elif leader is None or (topic_id is not None and topic_id == state.deleted_topic_id):
                self._route(at, None)
                self._unresolved[at] = None
                self._on_stale_metadata()
            elif state.must_validate(leader_epoch := view.leader_epoch(at)):
                self._route(at, None)
                self._unresolved[at] = None
                unvalidated.setdefault(leader, []).append(at)
            else:
                self._route(at, (self._node(at, leader), FetchPosition(state.fetch_offset, leader_epoch, topic_id)))
        return unvalidated

    def _route(self, at: TopicPartition, to: tuple[int, FetchPosition] | None) -> None:
        """Set the broker and the position from which a partition is fetched; None: it is not fetched."""
        before = self._routes.pop(at, None)
        source, position = (None, None) if to is None else (self._sources[to[0]], to[1])
        if before is not None and (before is not source or before.wanted[at] != position):
            del before.wanted[at]
            before.changed[at] = None
        if source is not None and position is not None:
            self._routes[at], source.wanted[at], source.changed[at] = source, position, None

    def _check_topic_id(self, at: TopicPartition, state: PartitionState) -> None:
        """Reset the position if the topic was recreated."""
        reset, topic_id = self._options.reset, self._network.view.topic_id(at.topic)
        if state.topic_id is None and state.deleted_topic_id is not None and topic_id == state.deleted_topic_id:
            if time.monotonic() > self._stale_until_s:
                state.deleted_topic_id = None  # the metadata that caused the reset was the stale one
            else:
                self._unresolved[at] = None
        if topic_id in (None, state.topic_id, state.deleted_topic_id):
            return
        if state.topic_id is not None:
            text = "%s was deleted and recreated (new topic id %s): resetting offset %s by auto_offset_reset=%s"
            log.warning(text, at, topic_id, state.position, reset.value)
            self._preferred.pop(at, None)
            self._subscription.on_recreated(at, reset)
            self._stale_until_s = time.monotonic() + STALE_METADATA_S
            self._on_stale_metadata()
        elif state.paused and state.position is not None:
            # a paused partition is not fetched, so only metadata can confirm its topic id
            self._unresolved[at] = None
            self._on_stale_metadata()

    def _node(self, partition: TopicPartition, leader: int) -> int:
        """Return the node to fetch from."""
        node_id, until_s = self._preferred.get(partition, (leader, 0.0))
        if until_s > time.monotonic() and node_id in self._network.view.brokers:
            return node_id
        self._preferred.pop(partition, None)
        return leader

    def _fetch(self, node_id: int, source: _Source, wait_ms: int) -> None:
        network, options, session = self._network, self._options, source.session
        if (connection := network.ready(node_id, ApiKey.FETCH)) is None:
            self._tasks.start_soon(self._connect, node_id, source)
            return
        changed, source.changed = source.changed, {}
        for at in changed:
            if at in source.wanted and self._subscription.partitions[at].high_watermark < 0 and at in session.known:
                # A partition was reassigned. Reset the session, because an incremental fetch omits an unchanged high
                # watermark.
                session.on_lost()
        request = session.request(
            source.wanted,
            changed,
            max_wait_ms=wait_ms,
            min_bytes=options.min_bytes,
            max_bytes=options.max_bytes,
            partition_bytes_max=options.partition_bytes_max,
            read_committed=options.read_committed,
            rack=options.rack,
        )
        on_response = partial(self._on_response, node_id, source)
        version_max = FETCH_VERSION_MAX if None in session.names else FETCH_VERSION_BY_ID
        limit_ms = options.max_wait_ms + network.request_timeout_ms
        try:
            network.submit(
                connection, node_id, ApiKey.FETCH, request, on_response, version_max=version_max, timeout_ms=limit_ms
            )
        except Exception as error:
            on_response(error)

    async def _connect(self, node_id: int, source: _Source) -> None:
        try:
            await self._network.connection(node_id, ApiKey.FETCH)
        except Exception as error:
            self._on_response(node_id, source, error)
        else:
            self._finish(node_id)

    def _on_response(self, node_id: int, source: _Source, response: FetchResponse | Exception) -> None:
        session = source.session
        try:
            if isinstance(response, Exception):
                raise response
            session.on_response(response)
            has_only_errors = response.error_code not in LOST and not self._on_fetched(response, source)
        except ConnectionLost:
            self._tasks.start_soon(self._finish_later, node_id, [*session.known, *source.wanted])
            session.on_lost()
        except Exception as error:
            session.on_lost()
            self._finish(node_id, error)
        else:
            if has_only_errors:
                self._tasks.start_soon(self._finish_later, node_id, None)
            else:
                self._finish(node_id)

    async def _finish_later(self, node_id: int, disconnected: list[TopicPartition] | None) -> None:
        await (anyio.sleep(RETRY_BACKOFF_MS / 1000) if disconnected is None else self._after_disconnect(disconnected))
        self._finish(node_id)

    def _finish(self, node_id: int, error: Exception | None = None) -> None:
        self._fetching.discard(node_id)
        self._on_event(error)

    async def _after_disconnect(self, partitions: Iterable[TopicPartition]) -> None:
        for partition in partitions:
            if self._preferred.pop(partition, None):
                self._subscription.touch(partition)
        self._on_stale_metadata()
        await anyio.sleep(RETRY_BACKOFF_MS / 1000)

    def _on_fetched(self, response: FetchResponse, source: _Source) -> bool:
        """Buffer a response. Returns `False` if it has only errors. Raises non-retriable errors."""
        self.current_error, has_records, subscription = None, False, self._subscription
        if response.error_code is not ErrorCode.NONE:
            self.current_error = KafkaError(response.error_code, f"Fetch: {response.error_code.name}")
            if not self.current_error.retriable:
                raise self.current_error
        left_bytes = AHEAD_BYTES_MAX - (subscription.expanded_bytes() if subscription.buffered else 0)
        for topic in response.responses:
            name = topic.topic or source.session.names.get(topic.topic_id, "")
            for data in topic.partitions:
                at = TopicPartition(name, data.partition_index)
                if (position := source.session.known.get(at)) is None:
                    continue
                state = subscription.partitions[at] if subscription.awaits(at, position.offset) else None
                if state is None or (
                    state.deleted_topic_id is not None and position.topic_id == state.deleted_topic_id
                ):
                    subscription.on_discarded(at)
                    continue
                has_records |= bool(data.records)
                if data.error_code is not ErrorCode.NONE:
                    subscription.touch(at)
                    self._on_rejected(at, data.error_code)
                    continue
                state.topic_id = position.topic_id
                if data.preferred_read_replica < 0:
                    left_bytes -= self._buffer(source, at, position, data, max(left_bytes, 0))
                    continue
                subscription.touch(at)
                until_s = time.monotonic() + PREFERRED_REPLICA_MS / 1000
                self._preferred[at] = data.preferred_read_replica, until_s
                self._first_expiry_s = min(self._first_expiry_s, until_s)
        return has_records or self.current_error is None

    def _buffer(
        self, source: _Source, at: TopicPartition, position: FetchPosition, data: PartitionData, ahead_bytes: int
    ) -> int:
        """Buffer one partition's records, and return how many bytes were decompressed."""
        end_offset, aborted, raw = data.high_watermark, [], data.records or b""
        if self._options.read_committed:
            end_offset = data.last_stable_offset
            if data.aborted_transactions:
                aborted = sorted(
                    ((t.producer_id, t.first_offset) for t in data.aborted_transactions), key=itemgetter(1)
                )
        records = FetchedRecords(*at, raw, position.offset, aborted, ahead_bytes=ahead_bytes)
        is_early = self._subscription.on_fetched(
            at,
            records,
            fetch_offset=position.offset,
            high_watermark=data.high_watermark,
            end_offset=end_offset,
            may_fetch_early=len(raw) <= EARLY_BYTES_MAX and source.wanted.get(at) == position,
        )
        if is_early:
            del source.wanted[at]
            source.wanted[at] = FetchPosition(records.next_offset, position.leader_epoch, position.topic_id)
            source.changed[at] = None
        return records.expanded_bytes

    def _on_rejected(self, partition: TopicPartition, code: ErrorCode) -> None:
        """Handle a partition's error, and raise it if it is not retriable."""
        was_preferred = self._preferred.pop(partition, None) is not None
        if was_preferred and code is ErrorCode.OFFSET_OUT_OF_RANGE:
            return  # the replica may be lagging: retry at the leader
        self.current_error = KafkaError(code, f"{partition}: {code.name}")
        if code is ErrorCode.CORRUPT_MESSAGE:
            self._warn_of_corruption(partition)
        if self._subscription.on_fetch_error(partition, code, self._options.reset):
            self._on_stale_metadata()
        elif code is ErrorCode.OFFSET_OUT_OF_RANGE:
            text = "%s has no offset %d, so records may be missed or repeated: resetting by auto_offset_reset=%s"
            log.warning(text, partition, self._subscription.state(partition).fetch_offset, self._options.reset.value)

    def _warn_of_corruption(self, partition: TopicPartition) -> None:
        """The fetch is retried, because a repair or an operator can end the wait. That wait must not be silent."""
        offset = self._subscription.state(partition).fetch_offset
        if self._corrupt_offsets.get(partition) != offset:
            self._corrupt_offsets[partition] = offset
            text = "%s waits at the corrupt offset %d: `ottla why topic %s` shows the remedy"
            log.warning(text, partition, offset, partition.topic)

    async def _validate(self, leader: int, partitions: list[TopicPartition]) -> None:
        """Check that a new leader's log contains the records read from the previous leader."""
        epochs = {at: self._network.view.leader_epoch(at) for at in partitions}
        states = self._subscription.partitions
        positions = {at: states[at].position for at in partitions if at in states}
        request = epoch_request({at: (epochs[at], states[at].leader_epoch) for at in positions})
        error: KafkaError | None = None
        try:
            response: OffsetForLeaderEpochResponse = await self._network.send(
                leader, ApiKey.OFFSET_FOR_LEADER_EPOCH, request
            )
            for topic in response.topics:
                for data in topic.partitions:
                    at = TopicPartition(topic.topic, data.partition)
                    if not self._subscription.awaits(at, positions.get(at) or 0):
                        continue
                    if data.error_code is ErrorCode.NONE:
                        self._subscription.on_validated(at, epochs[at], data.end_offset, self._options.reset)
                        if data.end_offset < (positions[at] or 0):
                            text = "%s was truncated or restored: resuming at offset %d instead of %d"
                            log.warning(text, at, data.end_offset, positions[at])
                    else:
                        self._on_rejected(at, data.error_code)
            if any(data.error_code for topic in response.topics for data in topic.partitions):
                await anyio.sleep(RETRY_BACKOFF_MS / 1000)
        except ConnectionLost:
            await self._after_disconnect(partitions)
        except KafkaError as raised:
            error = raised
        finally:
            self._fetching.discard(leader)
            self._on_event(error)
