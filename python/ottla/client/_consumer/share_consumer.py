"""The share consumer: group members acquire individual records and acknowledge each (KIP-932)."""

from __future__ import annotations

import asyncio
import base64
import math
import random
import time
import uuid
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Generic, Literal, Self, Unpack

import anyio

from ottla._common.backoff import backoff
from ottla._common.topic_partition import TopicPartition
from ottla._native import ConsumerRecord
from ottla._protocol.messages.share_acknowledge import ShareAcknowledgeRequest, ShareAcknowledgeResponse
from ottla._protocol.messages.share_fetch import PartitionData, ShareFetchResponse
from ottla._protocol.versions import ApiKey
from ottla.client._base import Client
from ottla.client._configuration import SHARE_CONSUMER, accepts_config
from ottla.client._consumer.core.share_membership import ShareMembership
from ottla.client._consumer.core.share_prefetch import Prefetch
from ottla.client._consumer.core.share_session import Acknowledgement, Place, ShareRoutes, ShareSession
from ottla.client._consumer.decoding import Decoder, OnDecodeError
from ottla.client._consumer.share_buffer import Acquired, Lock, ShareBuffer
from ottla.client._names import topic_names
from ottla.client._network.errors import ConnectionLost
from ottla.client._network.network import RETRY_BACKOFF_MS, Network
from ottla.client._network.signal import Signal, checkpoint
from ottla.client._network.thread import client_thread, locked, log, on_client_thread
from ottla.client._records import K, V
from ottla.client._security_settings import SecuritySettings
from ottla.errors import ErrorCode, KafkaError

CLOSE_TIMEOUT_S: Final = 5.0
UNASSIGNED_HEARTBEAT_MS: Final = 100.0
"""The initial heartbeat interval while nothing is assigned. It doubles each time."""
UPKEEP_S: Final = 0.5
"""Maximum time that acknowledgements wait for a fetch to carry them, and between two renewals of buffered records."""
LOCKS_MAX: Final = 10
"""After this many lock durations in the buffer, a record goes to other members: this one has become much slower."""
ROUND_MS: Final = 500
"""How long leaders without records take together for one round of turns."""
TURN_S: Final = 2.0
"""How long the other leaders wait for one that does not respond in its turn."""
_SESSION_LOST: Final = frozenset(
    {
        ErrorCode.SHARE_SESSION_NOT_FOUND,
        ErrorCode.INVALID_SHARE_SESSION_EPOCH,
        ErrorCode.SHARE_SESSION_LIMIT_REACHED,
    }
)


class _Leader:
    """The share session with one broker, which has at most one request in flight."""

    def __init__(self, node_id: int, group_id: str, member_id: str) -> None:
        self.node_id = node_id
        self.session = ShareSession(group_id=group_id, member_id=member_id)
        self.lock = asyncio.Lock()
        self.is_fetching = False
        """Whether a fetch is in flight, or waits for the lock."""
        self.fetch_acknowledges: bool | None = None
        """Whether the fetch in flight carries acknowledgements. None if no fetch is in flight."""
        self.fetched_s = -random.random()
        """When the last fetch began. Random at first, so that short-lived members do not all prefer one leader."""
        self.may_have_records = True
        """False after a response without records, and during a fetch that waits for some."""
        self.lock_duration_s = math.inf
        self.is_keeping_locks = False

    @property
    def upkeep_s(self) -> float:
        return min(UPKEEP_S, self.lock_duration_s / 10)


class ShareConsumer(Client, Generic[K, V]):
    """Consumes topics as queues: any number of group members share each partition (KIP-932).

    Use it as `async with ShareConsumer("localhost:9092", group_id="workers") as consumer`, call `subscribe`, and
    iterate. By default a record is accepted when the next one is requested, or by `commit`. `release`, `reject` and
    `renew` override that. Closing never accepts a record: those that are unacknowledged then are redelivered.

    The consumer acquires no more than `poll` asks for, or than the application has recently processed in a second. It
    renews the locks of records that it has not returned yet, for as long as `poll` or `renew` is called at least once
    per lock duration.
    """

    @accepts_config(SHARE_CONSUMER)
    def __init__(
        self,
        bootstrap_servers: str | Sequence[str] | Mapping[str, object],
        *,
        group_id: str,
        client_id: str = "ottla-share-consumer",
        share_acknowledgement_mode: Literal["implicit", "explicit"] = "implicit",
        max_poll_records: int = 500,
        fetch_max_wait_ms: int = 500,
        fetch_min_bytes: int = 1,
        fetch_max_bytes: int = 50 * 1024 * 1024,
        client_rack: str | None = None,
        request_timeout_ms: int = 30_000,
        key_deserializer: Callable[[bytes], K] | None = None,
        value_deserializer: Callable[[bytes], V] | None = None,
        on_decode_error: OnDecodeError = "raise",
        dead_letter_topic: str | None = None,
        **security: Unpack[SecuritySettings],
    ) -> None:
        """Configure the consumer. It joins its group after `subscribe`.

        Args:
            bootstrap_servers: `"host:port,..."`, a list of addresses, or a mapping of Kafka properties.
            group_id: The share group.
            client_id: Identifies the client in broker logs and quotas.
            share_acknowledgement_mode: With `"implicit"`, each `poll` accepts the unacknowledged records of the
                previous one. With `"explicit"`, every record must be acknowledged before the next `poll`.
            max_poll_records: The default limit for `poll`.
            fetch_max_wait_ms: Maximum time a broker waits for `fetch_min_bytes`.
            fetch_min_bytes: The amount of data that a broker waits for.
            fetch_max_bytes: Soft limit for a fetch response.
            client_rack: The rack that this member reports to the coordinator.
            request_timeout_ms: Upper bound for a request, including retries.
            key_deserializer: Converts keys from bytes; see `ottla.client.serializers`. Null keys bypass it.
            value_deserializer: The same for values.
            on_decode_error: As for `Consumer`. `"raise"` releases the record; `"skip"` and `"dead_letter"` reject it.
            dead_letter_topic: The topic for `on_decode_error="dead_letter"`.
            **security: TLS and SASL settings; see `SecuritySettings`.

        Raises:
            ValueError: A setting is unknown or invalid.
        """
        super().__init__(bootstrap_servers, client_id, request_timeout_ms, security)
        self._decoder = Decoder(key_deserializer, value_deserializer, on_decode_error, dead_letter_topic, self)
        self._is_explicit = share_acknowledgement_mode == "explicit"
        self._max_records = max_poll_records
        self._limits = (fetch_max_wait_ms, fetch_min_bytes, fetch_max_bytes)
        member_id = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
        self._membership = ShareMembership(
            group_id=group_id, member_id=f"m{member_id[1:]}", rack_id=client_rack
        )  # the id starts with "m", because Kafka's tools would parse a leading dash as an option
        self._leaders: dict[int, _Leader] = {}
        self._known_routes = ShareRoutes()
        self._buffer = ShareBuffer(max_poll_records)
        self._prefetch = Prefetch()
        self._returned = 0, 0.0
        """The number of records that the last `poll` has returned, and when."""
        self._active_s = 0.0
        """When the application last showed that it is alive."""
        self._unacknowledged: dict[tuple[str, int, int], Acquired] = {}
        """Returned records that await an acknowledgement, by topic, partition and offset."""
        self._error: Exception | None = None
        self._rejected: KafkaError | None = None
        """The first acknowledgement failure since the last `commit`."""
        self._wakeup = Signal()
        self._subscribed = Signal()

    def _on_opened(self) -> None:
        client_thread().call_soon(partial(self._tasks.start_soon, self._keep_membership, self.network))

    def _on_error(self, error: Exception) -> None:
        self._error = error
        self._wakeup.notify()

    def _on_closed(self) -> None:
        self._wakeup.notify()

    async def _shutdown(self, *, has_failed: bool) -> None:
        """Close the sessions, which releases unacknowledged records, and leave the group."""
        unconfirmed = {node_id for node_id, leader in self._leaders.items() if leader.session.has_acknowledgements}
        with anyio.move_on_after(CLOSE_TIMEOUT_S), suppress(KafkaError):
            for leader in list(self._leaders.values()):
                with suppress(KafkaError):
                    await self._acknowledge(leader, is_last=True)
                    unconfirmed.discard(leader.node_id)
            await self._leave()
        for node_id in unconfirmed:
            log.warning(
                "broker %d has not confirmed the last acknowledgements; the records may be delivered again", node_id
            )
        await self._decoder.aclose()

    async def _leave(self) -> None:
        await self._tasks.aclose()  # stop the heartbeats first, or they would rejoin the group
        if (request := self._membership.leave_request()) is not None:
            await self.network.send_to_coordinator(
                self._membership.group_id, ApiKey.SHARE_GROUP_HEARTBEAT, request, timeout_ms=1_000
            )

    @on_client_thread
    async def subscribe(self, topics: str | Collection[str]) -> None:
        """Subscribe to one or more topics, replacing the previous subscription."""
        _ = self.network  # raises if the client is not open
        self._membership.topics = tuple(sorted(set(topic_names(topics))))
        self._membership.interval_ms = 0
        self._subscribed.notify()

    # records

    async def poll(self, timeout_ms: int = 1_000, *, max_records: int | None = None) -> list[ConsumerRecord[K, V]]:
        """Acquire records, which are locked for this member until they are acknowledged or the lock expires.

        Args:
            timeout_ms: Maximum time to wait.
            max_records: The default is `max_poll_records`.

        Returns:
            The records; an empty list after the timeout.

        Raises:
            KafkaError: A non-retriable error occurred, including `DecodeError`.
            RuntimeError: In explicit mode, records of the previous poll are unacknowledged.
        """
        if self._unacknowledged and self._is_explicit:
            raise RuntimeError(
                f"{len(self._unacknowledged)} records are unacknowledged: accept, release or reject them first"
            )
        self._accept_unacknowledged()
        limit = max_records or self._max_records
        now_s, thread = time.monotonic(), client_thread()
        deadline_s, (count, returned_s), self._returned = now_s + timeout_ms / 1000, self._returned, (0, 0.0)
        if count:
            self._prefetch.on_processed(count, now_s - returned_s)
        await checkpoint()
        while True:
            network = self.network
            with thread.lock:
                if self._error is not None:
                    error, self._error = self._error, None
                    raise error
                now_s = self._active_s = time.monotonic()
                taken = self._buffer.take(limit, now_s)
                self._unacknowledged.update((_at(one.record), one) for one in taken)
                if not taken:
                    thread.call_soon(partial(self._start_fetching, network, limit))
                wakeup = self._wakeup.next()
            if taken and (records := await self._decode(taken)):
                self._returned = len(records), now_s
                return records
            if now_s >= deadline_s:
                return []
            if not taken:
                await wakeup.wait(deadline_s - now_s)

    async def _decode(self, taken: list[Acquired]) -> list[ConsumerRecord[Any, Any]]:
        records = [one.record for one in taken]
        if not self._decoder.is_needed:
            return records
        decoded, error = self._decoder.decode(records)
        if error is not None:
            self._put_back(taken[len(decoded) or 1 :])
        if error is not None and not decoded:
            try:
                if await self._decoder.dispose(records[0], error):
                    self._settle(Acknowledgement.REJECT, records[:1])
            except KafkaError:
                self._settle(Acknowledgement.RELEASE, records[:1])
                raise
            finally:  # a wait for the schema registry must not count as a delivery attempt
                self._put_back(taken[:1])
        return decoded

    @locked
    def _put_back(self, taken: list[Acquired]) -> None:
        self._buffer.put_back([one for one in taken if self._unacknowledged.pop(_at(one.record), None)])

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ConsumerRecord[K, V]:
        """Return the next record. In implicit mode, this accepts the previous one."""
        while not (records := await self.poll(max_records=1)):
            pass
        return records[0]

    def delivery_count(self, record: ConsumerRecord[Any, Any]) -> int:
        """Return how often a record has been delivered, including this time.

        Raises:
            KeyError: The record is already acknowledged, or the session with its broker has ended.
        """
        return self._unacknowledged[_at(record)].delivery_count

    def accept(self, *records: ConsumerRecord[Any, Any]) -> None:
        """Mark records as processed. The acknowledgement is sent within a second, or by `commit`."""
        self._settle(Acknowledgement.ACCEPT, records)

    def release(self, *records: ConsumerRecord[Any, Any]) -> None:
        """Make records available for redelivery. The acknowledgement is sent within a second, or by `commit`."""
        self._settle(Acknowledgement.RELEASE, records)

    def reject(self, *records: ConsumerRecord[Any, Any]) -> None:
        """Archive records without redelivery. The acknowledgement is sent within a second, or by `commit`."""
        self._settle(Acknowledgement.REJECT, records)

    @locked
    def _accept_unacknowledged(self) -> None:
        self.accept(*(one.record for one in self._unacknowledged.values()))

    @locked
    def _settle(self, kind: Acknowledgement, records: Collection[ConsumerRecord]) -> None:
        for at in map(_at, records):
            if (one := self._unacknowledged.pop(at, None)) is None:
                self._on_rejected(at[0], at[1], ErrorCode.INVALID_RECORD_STATE)
            else:
                one.lock.session.acknowledge(one.lock.place, (at[2],), kind)

    @on_client_thread
    async def renew(self, *records: ConsumerRecord[Any, Any]) -> None:
        """Extend the locks of these records, or of all that `poll` has returned and that are unacknowledged (KIP-1222).

        Raises:
            KafkaError: A lock has expired, so another member may have the record, or the broker cannot renew locks.
        """
        self._active_s = time.monotonic()
        by_leader: dict[int, dict[Place, list[int]]] = {}
        for at in [_at(record) for record in records] or list(self._unacknowledged):
            if (one := self._unacknowledged.get(at)) is None:
                self._on_rejected(at[0], at[1], ErrorCode.INVALID_RECORD_STATE)
            else:
                by_leader.setdefault(one.lock.node_id, {}).setdefault(one.lock.place, []).append(at[2])
        for node_id, offsets in by_leader.items():
            leader = self._leaders[node_id]
            async with leader.lock:
                self._on_all_rejected(await self._send_acknowledgements(leader, leader.session.renew_request(offsets)))
        self._raise_rejected()

    @on_client_thread
    async def commit(self) -> None:
        """Send pending acknowledgements now (ShareAcknowledge). Implicit mode first accepts all returned records.

        Raises:
            KafkaError: An acknowledgement failed since the last `commit`. Its records may be redelivered.
        """
        if not self._is_explicit:
            self._accept_unacknowledged()
        for leader in list(self._leaders.values()):
            if leader.session.has_acknowledgements or leader.fetch_acknowledges is not False:
                await self._acknowledge(leader)  # also waits for those that are in flight
        self._raise_rejected()

    def _raise_rejected(self) -> None:
        rejected, self._rejected = self._rejected, None
        if rejected is not None:
            raise rejected.with_traceback(None)

    # Requests to partition leaders

    def _start_fetching(self, network: Network, limit: int) -> None:
        """Start the fetches that are due. Leaders take turns where concurrent fetches could acquire a surplus.

        Without a prefetch, that is all leaders. With a small one, it is those that had records.
        """
        if self._buffer:
            return  # a response has arrived since `poll` found nothing
        prefetch, membership = self._prefetch, self._membership
        prefetch.on_exhausted()
        wanted, now_s = self._routes(network).by_leader, time.monotonic()
        for node_id in wanted.keys() - self._leaders.keys():
            self._leaders[node_id] = _Leader(node_id, membership.group_id, membership.member_id)
        leaders = [] if prefetch.is_bulk else [self._leaders[node_id] for node_id in wanted]
        in_turn = [one for one in leaders if one.may_have_records or not prefetch.records]
        chosen = min((one for one in in_turn if not one.is_fetching), key=lambda one: one.fetched_s, default=None)
        if any(one.is_fetching and now_s < one.fetched_s + TURN_S for one in in_turn):
            chosen = None
        for leader in self._leaders.values():
            if leader.is_fetching:
                continue
            if leader is chosen or (leader.node_id in wanted and leader not in in_turn):
                wait_ms = self._limits[0]
                if leader is chosen and len(in_turn) > 1:
                    # Kafka's first response in a session is often empty, unless it may wait.
                    is_urgent = leader.session.epoch and any(
                        one.may_have_records for one in in_turn if one is not leader
                    )
                    wait_ms = 0 if is_urgent else min(wait_ms, ROUND_MS) // len(in_turn)
                else:
                    leader.may_have_records = False
                leader.is_fetching, leader.fetched_s = True, now_s
                self._tasks.start_soon(self._fetch, network, leader, wanted[leader.node_id], limit, wait_ms)
            elif leader.session.has_acknowledgements:
                self._tasks.start_soon(self._in_background, self._acknowledge, leader)

    def _routes(self, network: Network) -> ShareRoutes:
        self._known_routes.update(network.view, self._membership.assignment)
        return self._known_routes

    async def _fetch(
        self, network: Network, leader: _Leader, wanted: Collection[Place], limit: int, wait_ms: int
    ) -> None:
        _, min_bytes, max_bytes = self._limits
        try:
            try:
                async with leader.lock:
                    leader.fetch_acknowledges = leader.session.has_acknowledgements
                    request = leader.session.fetch_request(
                        wanted,
                        max_wait_ms=wait_ms,
                        min_bytes=min_bytes,
                        max_bytes=max_bytes,
                        max_records=max(limit, self._prefetch.records),
                        is_limit_strict=not self._prefetch.is_bulk,
                    )
                    response: ShareFetchResponse = await self._request(network, leader, ApiKey.SHARE_FETCH, request)
            finally:
                leader.may_have_records, leader.fetch_acknowledges = False, None
            leader.lock_duration_s = (response.acquisition_lock_timeout_ms or math.inf) / 1000
            names, errors = self._routes(network).names, []
            for topic in response.responses:
                for data in topic.partitions:
                    assert topic.topic_id is not None
                    try:
                        self._take(leader, (topic.topic_id, data.partition_index), names.get(topic.topic_id, ""), data)
                    except KafkaError as error:  # continue: the broker has locked the other partitions' records anyway
                        errors.append(error)
            if errors:
                raise errors[0]
        except KafkaError as error:
            await self._after_failure(network, error)
        finally:
            leader.is_fetching = False
            self._wakeup.notify()

    def _take(self, leader: _Leader, place: Place, topic: str, data: PartitionData) -> None:
        """Buffer the acquired records of a partition. Raises `KafkaError`."""
        if data.acknowledge_error_code:
            self._on_rejected(topic, data.partition_index, ErrorCode(data.acknowledge_error_code))
        if data.error_code is not ErrorCode.NONE:
            raise KafkaError(data.error_code, f"{topic}-{data.partition_index}: {data.error_code.name}")
        if data.acquired_records:
            now_s, leader.may_have_records = time.monotonic(), True
            lock = Lock(leader.node_id, leader.session, place, now_s, now_s + leader.lock_duration_s)
            self._buffer.add(lock, TopicPartition(topic, data.partition_index), data, now_s)
            if not leader.is_keeping_locks:
                leader.is_keeping_locks = True
                self._tasks.start_soon(self._keep_locks, leader)

    async def _keep_locks(self, leader: _Leader) -> None:
        """While this member has records of a leader, send its acknowledgements and renew what it has buffered."""
        while (
            leader.session.has_acknowledgements
            or self._buffer.offsets(leader.node_id)
            or any(one.lock.node_id == leader.node_id for one in self._unacknowledged.values())
        ):
            await anyio.sleep(leader.upkeep_s)
            self._buffer.release_older(leader.node_id, time.monotonic() - LOCKS_MAX * leader.lock_duration_s)
            if not leader.is_fetching:
                await self._in_background(self._acknowledge, leader)
                await self._in_background(self._renew_buffered, leader)
        leader.is_keeping_locks = False

    async def _renew_buffered(self, leader: _Leader) -> None:
        """Extend the locks of buffered records, so that none expires unseen, and `poll` returns them with a fresh one.

        An application that has called neither `poll` nor `renew` for the duration of a lock may hang. Its buffered
        records then expire, so that other members get them.
        """
        async with leader.lock:
            now_s = time.monotonic()
            if now_s > self._active_s + leader.lock_duration_s:
                return
            ends_s, buffered = now_s + leader.lock_duration_s, self._buffer.offsets(leader.node_id)
            due = [lock for lock in buffered if now_s < lock.ends_s <= ends_s - leader.upkeep_s]
            due_by_place = {lock.place: lock for lock in due}
            request = leader.session.renew_request({place: buffered[lock] for place, lock in due_by_place.items()})
            rejected = await self._send_acknowledgements(leader, request)
        for place, lock in due_by_place.items():
            if place not in rejected:  # the group may have disabled renewal
                lock.ends_s = ends_s

    async def _in_background(self, send: Callable[[_Leader], Awaitable[None]], leader: _Leader) -> None:
        try:
            await send(leader)
        except KafkaError as error:
            self._rejected = self._rejected or error
            await self._after_failure(self.network, error)

    async def _acknowledge(self, leader: _Leader, *, is_last: bool = False) -> None:
        """Send pending acknowledgements. Raises `KafkaError` if the whole request fails."""
        async with leader.lock:
            request = leader.session.acknowledge_request(is_last=is_last)
            self._on_all_rejected(await self._send_acknowledgements(leader, request))

    async def _send_acknowledgements(
        self, leader: _Leader, request: ShareAcknowledgeRequest | None
    ) -> dict[Place, ErrorCode]:
        """Send a request under the leader's lock, and return the partitions' errors. May raise `KafkaError`."""
        if request is None:
            return {}
        response: ShareAcknowledgeResponse = await self._request(
            self.network, leader, ApiKey.SHARE_ACKNOWLEDGE, request
        )
        return {
            (topic.topic_id, data.partition_index): data.error_code
            for topic in response.responses
            for data in topic.partitions
            if data.error_code is not ErrorCode.NONE and topic.topic_id is not None
        }

    def _on_all_rejected(self, errors: Mapping[Place, ErrorCode]) -> None:
        for (topic_id, index), code in errors.items():
            self._on_rejected(self._known_routes.names.get(topic_id, ""), index, code)

    async def _request(self, network: Network, leader: _Leader, api: ApiKey, request: object) -> Any:
        """Send one request of a session. A `KafkaError` ends the session."""
        has_response = False
        try:
            limit_ms = self._limits[0] + self._request_timeout_ms
            response = await network.send(leader.node_id, api, request, timeout_ms=limit_ms)
            if response.error_code is not ErrorCode.NONE:
                raise KafkaError(response.error_code, response.error_message)
            leader.session.on_response()
            has_response = True
            return response
        finally:
            if not has_response:
                if leader.fetch_acknowledges or leader.session.has_acknowledgements:
                    text = f"the session with broker {leader.node_id} ended with acknowledgements unconfirmed"
                    self._rejected = self._rejected or KafkaError(ErrorCode.SHARE_SESSION_NOT_FOUND, text)
                leader.session.on_lost()
                self._buffer.discard(leader.node_id)
                held = self._unacknowledged.items()
                self._unacknowledged = {at: one for at, one in held if one.lock.node_id != leader.node_id}

    def _on_rejected(self, topic: str, partition: int, code: ErrorCode) -> None:
        """Record a failed acknowledgement: the records may be processed twice."""
        text = f"{topic}-{partition}: the broker rejected an acknowledgement: {code.name}"
        log.warning("%s; the records may be delivered again", text)
        self._rejected = self._rejected or KafkaError(code, text)

    async def _after_failure(self, network: Network, error: KafkaError) -> None:
        if error.code in _SESSION_LOST:
            return
        if not error.retriable:
            self._error = error
            return
        await anyio.sleep(RETRY_BACKOFF_MS / 1000)
        with suppress(KafkaError):
            await network.refresh(self._membership.topics)

    # Group membership

    async def _keep_membership(self, network: Network) -> None:
        """Send heartbeats from the first `subscribe` until the consumer closes."""
        membership, delays_ms = self._membership, backoff(UNASSIGNED_HEARTBEAT_MS)
        while True:
            if not membership.topics:
                await self._subscribed.wait()
            try:
                response = await network.send_to_coordinator(
                    membership.group_id, ApiKey.SHARE_GROUP_HEARTBEAT, membership.heartbeat_request()
                )
                membership.on_heartbeat(response)
                await self._resolve_topic_ids(network)
            except KafkaError as error:
                if error.code in (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE):
                    network.invalidate_coordinator(membership.group_id)
                if not network.is_transient(error):
                    where = f"share group {membership.group_id!r} of {', '.join(membership.topics)}"
                    self._on_error(
                        error if isinstance(error, ConnectionLost) else KafkaError(error.code, f"{where}: {error}")
                    )
                    await anyio.sleep(1)
                if isinstance(error, ConnectionLost):
                    membership.on_lost()
                await anyio.sleep(RETRY_BACKOFF_MS / 1000)
                continue
            self._wakeup.notify()
            # New partitions are assigned shortly after the first member joins.
            if membership.assignment:
                delays_ms = backoff(UNASSIGNED_HEARTBEAT_MS)
            delay_ms = math.inf if membership.assignment else next(delays_ms)
            with anyio.move_on_after(min(delay_ms, membership.interval_ms) / 1000):
                await self._subscribed.wait()

    async def _resolve_topic_ids(self, network: Network) -> None:
        if not self._routes(network).is_complete:
            await network.refresh(self._membership.topics)


def _at(record: ConsumerRecord) -> tuple[str, int, int]:
    return record.topic, record.partition, record.offset
