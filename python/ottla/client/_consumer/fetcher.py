"""A consumer's fetches: one request per broker at a time, for all partitions whose buffer is empty.

Before reading from a new leader, the position is validated, because an unclean election may have truncated the log
(KIP-320). Fetches identify topics by id (KIP-516), so that a position is never applied to a recreated topic.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass

import anyio

from ottla._common.topic_partition import TopicPartition
from ottla._native import FetchedRecords
from ottla._protocol.messages.fetch import FetchResponse
from ottla._protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from ottla._protocol.versions import ApiKey
from ottla.client._consumer.core.fetch_session import LOST, FetchPosition, FetchSession
from ottla.client._consumer.core.subscription import OffsetReset, Subscription
from ottla.client._network.errors import ConnectionLost
from ottla.client._network.network import RETRY_BACKOFF_MS, Network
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


class Fetcher:
    def __init__(
        self,
        network: Network,
        tasks: Tasks,
        subscription: Subscription,
        options: FetchOptions,
        *,
        on_event: Callable[[KafkaError | None], None],
        on_stale_metadata: Callable[[], None],
    ) -> None:
        self._network, self._tasks = network, tasks
        self._subscription, self._options = subscription, options
        self._on_event, self._on_stale_metadata = on_event, on_stale_metadata
        self._fetching: set[int] = set()
        self._sessions: dict[int, FetchSession] = {}
        self._preferred: dict[TopicPartition, tuple[int, float]] = {}
        """Each partition's preferred read replica (KIP-392) and its expiry time."""
        self.trouble: KafkaError | None = None
        """The last fetch error."""
        self._stale_until_s = 0.0

    def start(self, *, include_buffered: bool = True) -> None:
        """Start background fetches for all partitions that need one.

        A fetch does not wait at a broker whose other partitions have buffered records, because they need a fetch soon.
        Such brokers are skipped unless `include_buffered` is set.
        """
        view = self._network.view
        self._check_topic_ids()
        buffered: set[int | None] = set()
        held: set[int | None] = set()
        for at, state in self._subscription.partitions.items():
            if state.buffered is not None and not state.paused:
                source = self._preferred[at][0] if at in self._preferred else view.leader(at)
                (held if state.is_held else buffered).add(source)
        by_node: dict[int, list[TopicPartition]] = {}
        unvalidated: dict[int, list[TopicPartition]] = {}
        for partition in self._subscription.fetchable():
            leader = self._network.view.leader(partition)
            deleted_id = self._subscription.partitions[partition].deleted_topic_id
            if leader is None or (deleted_id is not None and deleted_id == view.topic_id(partition.topic)):
                self._on_stale_metadata()
                continue
            leader_epoch = self._network.view.leader_epoch(partition)
            node_id = self._node(partition, leader)
            if self._subscription.partitions[partition].must_validate(leader_epoch):
                if leader not in self._fetching:
                    unvalidated.setdefault(leader, []).append(partition)
            elif node_id not in self._fetching:
                by_node.setdefault(node_id, []).append(partition)
        for leader, partitions in unvalidated.items():
            self._fetching.add(leader)
            self._tasks.start_soon(self._validate, leader, partitions)
        for node_id, partitions in by_node.items():
            if node_id not in self._fetching and (include_buffered or node_id not in buffered):
                self._fetching.add(node_id)
                wait_ms = 0 if node_id in buffered else HELD_WAIT_MS if node_id in held else self._options.max_wait_ms
                self._tasks.start_soon(self._fetch, node_id, partitions, min(wait_ms, self._options.max_wait_ms))

    def _check_topic_ids(self) -> None:
        """Reset the positions in topics that were recreated."""
        reset = self._options.reset
        for at, state in list(self._subscription.partitions.items()):
            topic_id = self._network.view.topic_id(at.topic)
            if state.topic_id is None and topic_id == state.deleted_topic_id and time.monotonic() > self._stale_until_s:
                state.deleted_topic_id = None  # the metadata that caused the reset was the stale one
            if topic_id in (None, state.topic_id, state.deleted_topic_id):
                continue
            if state.topic_id is not None:
                text = "%s was deleted and recreated (new topic id %s): resetting offset %s by auto_offset_reset=%s"
                log.warning(text, at, topic_id, state.position, reset.value)
                self._preferred.pop(at, None)
                self._subscription.on_recreated(at, reset)
                self._stale_until_s = time.monotonic() + STALE_METADATA_S
                self._on_stale_metadata()
            elif state.paused and state.position is not None:
                # a paused partition is not fetched, so only metadata can confirm its topic id
                self._on_stale_metadata()

    def _node(self, partition: TopicPartition, leader: int) -> int:
        """Return the node to fetch from."""
        node_id, until_s = self._preferred.get(partition, (leader, 0.0))
        if until_s > time.monotonic() and node_id in self._network.view.brokers:
            return node_id
        self._preferred.pop(partition, None)
        return leader

    async def _fetch(self, node_id: int, partitions: list[TopicPartition], wait_ms: int) -> None:
        options = self._options
        session = self._sessions.setdefault(node_id, FetchSession())
        view, states = self._network.view, self._subscription.partitions
        ids = {at.topic: view.topic_id(at.topic) for at in partitions}
        ids |= {at.topic: topic_id for at in partitions if at in states and (topic_id := states[at].topic_id)}
        wanted = {
            at: FetchPosition(states[at].fetch_offset, view.leader_epoch(at), ids[at.topic])
            for at in partitions
            if at in states
        }
        version_max = FETCH_VERSION_MAX if None in ids.values() else FETCH_VERSION_BY_ID
        if any(at in session.known and self._subscription.partitions[at].high_watermark < 0 for at in wanted):
            # A partition was reassigned. Reset the session, because an incremental fetch omits an unchanged high
            # watermark.
            session.on_lost()
        request = session.request(
            wanted,
            max_wait_ms=wait_ms,
            min_bytes=options.min_bytes,
            max_bytes=options.max_bytes,
            partition_bytes_max=options.partition_bytes_max,
            read_committed=options.read_committed,
            rack=options.rack,
        )
        error: KafkaError | None = None
        has_response = False
        try:
            limit_ms = options.max_wait_ms + self._network.request_timeout_ms
            response = await self._network.send(
                node_id, ApiKey.FETCH, request, version_max=version_max, timeout_ms=limit_ms
            )
            session.on_response(response)
            has_response = True
            if response.error_code not in LOST and not self._on_fetched(response, wanted):
                await anyio.sleep(RETRY_BACKOFF_MS / 1000)
        except ConnectionLost:
            await self._after_disconnect(partitions)
        except KafkaError as raised:
            error = raised
        finally:
            if not has_response:
                session.on_lost()
            self._fetching.discard(node_id)
            self._on_event(error)

    async def _after_disconnect(self, partitions: list[TopicPartition]) -> None:
        for partition in partitions:
            self._preferred.pop(partition, None)
        self._on_stale_metadata()
        await anyio.sleep(RETRY_BACKOFF_MS / 1000)

    def _on_fetched(self, response: FetchResponse, wanted: dict[TopicPartition, FetchPosition]) -> bool:
        """Buffer a response. Returns `False` if it has only errors. Raises non-retriable errors."""
        self.trouble, has_records = None, False
        if response.error_code is not ErrorCode.NONE:
            self.trouble = KafkaError(response.error_code, f"Fetch: {response.error_code.name}")
            if not self.trouble.retriable:
                raise self.trouble
        names = {position.topic_id: at.topic for at, position in wanted.items()}
        left_bytes = AHEAD_BYTES_MAX - self._subscription.expanded_bytes()
        for topic in response.responses:
            for data in topic.partitions:
                partition = TopicPartition(topic.topic or names.get(topic.topic_id, ""), data.partition_index)
                if partition not in wanted or not self._subscription.awaits(partition, wanted[partition].offset):
                    continue
                state, topic_id = self._subscription.partitions[partition], wanted[partition].topic_id
                if topic_id is not None and topic_id == state.deleted_topic_id:
                    continue
                has_records |= bool(data.records)
                if data.error_code is not ErrorCode.NONE:
                    self._on_rejected(partition, data.error_code)
                    continue
                state.topic_id = topic_id
                if data.preferred_read_replica >= 0:
                    until_s = time.monotonic() + PREFERRED_REPLICA_MS / 1000
                    self._preferred[partition] = data.preferred_read_replica, until_s
                    continue
                aborted = data.aborted_transactions or () if self._options.read_committed else ()
                transactions = sorted(((t.producer_id, t.first_offset) for t in aborted), key=lambda row: row[1])
                offset = wanted[partition].offset
                records = FetchedRecords(
                    *partition, data.records or b"", offset, transactions, ahead_bytes=max(left_bytes, 0)
                )
                left_bytes -= records.expanded_bytes
                self._subscription.on_fetched(
                    partition,
                    records,
                    fetch_offset=offset,
                    high_watermark=data.high_watermark,
                    end_offset=data.last_stable_offset if self._options.read_committed else None,
                )
        return has_records or self.trouble is None

    def _on_rejected(self, partition: TopicPartition, code: ErrorCode) -> None:
        """Handle a partition's error, and raise it if it is not retriable."""
        was_preferred = self._preferred.pop(partition, None) is not None
        if was_preferred and code is ErrorCode.OFFSET_OUT_OF_RANGE:
            return  # the replica may be lagging: retry at the leader
        self.trouble = KafkaError(code, f"{partition}: {code.name}")
        if self._subscription.on_fetch_error(partition, code, self._options.reset):
            self._on_stale_metadata()
        elif code is ErrorCode.OFFSET_OUT_OF_RANGE:
            text = "%s has no offset %d, so records may be missed or repeated: resetting by auto_offset_reset=%s"
            log.warning(text, partition, self._subscription.state(partition).fetch_offset, self._options.reset.value)

    async def _validate(self, leader: int, partitions: list[TopicPartition]) -> None:
        """Check that a new leader's log contains the records read from the previous leader."""
        topics: dict[str, list[OffsetForLeaderPartition]] = {}
        epochs = {at: self._network.view.leader_epoch(at) for at in partitions}
        states = self._subscription.partitions
        positions = {at: states[at].position for at in partitions if at in states}
        for at in positions:
            row = OffsetForLeaderPartition(
                partition=at.partition,
                current_leader_epoch=epochs[at],
                leader_epoch=self._subscription.partitions[at].leader_epoch,
            )
            topics.setdefault(at.topic, []).append(row)
        request = OffsetForLeaderEpochRequest(
            replica_id=-1, topics=tuple(OffsetForLeaderTopic(topic=t, partitions=tuple(ps)) for t, ps in topics.items())
        )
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
