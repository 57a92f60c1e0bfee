"""A share consumer's work on the client thread: fetches, acknowledgements and the renewal of locks.

Application threads change the state under the client thread's lock, and `_send` then starts the requests that are due.
A worker's thread writes its next fetch itself, and responses go to callbacks: waking the client thread, or a task for
each request, would cost more than the rest of a short job.
"""

from __future__ import annotations

import asyncio
import math
import random
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import anyio

from ottla._protocol.versions import OTTLA_APIS, ApiKey
from ottla.client._consumer.core.share_membership import ShareMembership
from ottla.client._consumer.core.share_session import (
    MOVED,
    RENEW_AFTER,
    Acknowledgement,
    Acquired,
    Place,
    ShareRoutes,
    ShareSession,
)
from ottla.client._consumer.core.share_turns import Turn, plan_fetches
from ottla.client._consumer.share_buffer import ShareBuffer
from ottla.client._consumer.share_member import ShareMember
from ottla.client._network.connection import Connection
from ottla.client._network.errors import ConnectionLost
from ottla.client._network.network import RETRY_BACKOFF_MS, ClosedClient, Network
from ottla.client._network.signal import Event, Signal
from ottla.client._network.thread import Tasks, client_thread, log
from ottla.errors import ErrorCode, KafkaError

CLOSE_TIMEOUT_S: Final = 5.0
CLOSE_FAILURES_MAX: Final = 3
ACKNOWLEDGE_S: Final = 0.005
"""How long an acknowledgement waits for a fetch that could carry it."""
FETCH_S: Final = 0.02
"""A fetch that takes longer is waiting for records, so acknowledgements do not wait for its response."""
HOLDING_WAIT_MS: Final = 100
"""The longest wait of a fetch at Apache Kafka while records are held: nothing can be sent before its response."""
OVERDUE_S: Final = 2.0
"""How long other leaders wait for one whose response is late."""
SHORT_POLL_S: Final = 0.1
"""A call with a shorter timeout leaves a fetch in flight for this long. Other calls wait for their fetch to end."""
UPKEEP_S: Final = 0.25
_SESSION_ERRORS: Final = frozenset(
    {ErrorCode.SHARE_SESSION_NOT_FOUND, ErrorCode.INVALID_SHARE_SESSION_EPOCH, ErrorCode.SHARE_SESSION_LIMIT_REACHED}
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ShareOptions:
    fetch_max_wait_ms: int
    fetch_min_bytes: int
    fetch_max_bytes: int
    max_poll_interval_ms: int
    batch_records: int
    """In the mode `batch_optimized`, the number of records to acquire at once. Otherwise 0."""


@dataclass(slots=True, eq=False, kw_only=True)
class _Leader(Turn):
    node_id: int
    session: ShareSession
    connection: Connection | None = None
    """The connection for fetches, as `_may_fetch` has last found it."""
    requested: int = 0
    """The number of records that the fetch in flight may acquire."""
    overdue_s: float = 0.0
    may_overlap: bool = False
    """Whether a request may follow a fetch in flight. Apache Kafka would fail the fetch, and keep its locks."""
    has_fetch_arrived: bool = False
    """Whether a later request has shown that the leader has received the fetch in flight."""
    is_connecting: bool = False
    failures: int = 0
    fetch_after_s: float = 0.0
    acknowledge_after_s: float = 0.0


@dataclass(slots=True, eq=False)
class _Call:
    """A call that waits for records."""

    limit: int
    deadline_s: float
    event: Event = field(default_factory=Event)


class ShareReader:
    """The sessions of a share consumer. Call the methods on the client thread, or with its lock."""

    def __init__(self, network: Network, tasks: Tasks, membership: ShareMembership, options: ShareOptions) -> None:
        self._network, self._tasks, self._membership, self._options = network, tasks, membership, options
        self._thread = client_thread()
        self._member = ShareMember(network, membership, self._on_heartbeat, self.on_error)
        self._leaders: dict[int, _Leader] = {}
        self._routes = ShareRoutes()
        self.buffer = ShareBuffer()
        self._calls: dict[_Call, None] = {}
        self._wanted = self._promised = 0
        """How many records the waiting calls want, and those that were woken but have not run yet."""
        self._short_poll: _Call | None = None
        self.changed = Signal()
        """Notified after each response."""
        self._active_s = time.monotonic()
        """When the application last showed that it is alive."""
        self._error: Exception | None = None
        self.rejected: KafkaError | None = None
        """The first acknowledgement failure since the last `commit`."""
        self._timer: asyncio.TimerHandle | None = None
        self._is_send_due = self._is_refreshing = self._is_closing = False

    def start(self) -> None:
        self._tasks.start_soon(self._member.run)
        self._tasks.start_soon(self._keep_up)

    def subscribe(self, topics: tuple[str, ...]) -> None:
        self._membership.topics, self._active_s = topics, time.monotonic()
        self.buffer.release_except(topics, self._active_s)
        self._member.on_changed()
        self._send()

    def on_error(self, error: Exception) -> None:
        """Make the next `take` raise an error."""
        self._error = error
        self.wake_all()

    # The application's calls

    async def take(self, limit: int, timeout_s: float, stop: Event | None = None) -> list[Acquired]:
        """Return up to `limit` records, in any thread and without the lock. Raises the error given to `on_error`.

        After the timeout, or once `stop` is set and `wake_all` called, no fetch starts. The call still returns the
        records of fetches in flight, which would otherwise spend a delivery attempt unseen.
        """
        lock, deadline_s = self._thread.lock, time.monotonic() + timeout_s
        is_short = timeout_s < SHORT_POLL_S
        call: _Call | None = None
        try:
            while True:
                with lock:
                    now_s = self._active_s = time.monotonic()
                    waited, call = call, None
                    if waited is not None:
                        self._withdraw(waited)
                    if taken := self._take_buffered(limit, now_s):
                        if waited is None and not self._options.batch_records:
                            self.send_soon()  # no fetch carries the last record's acknowledgement
                        return taken
                    is_stopped = stop is not None and stop.is_set
                    if is_short:
                        self._short_poll = _Call(limit, now_s + SHORT_POLL_S)
                    if now_s < deadline_s and not is_stopped:
                        call = _Call(limit, max(deadline_s, now_s + SHORT_POLL_S * is_short))
                        self._calls[call] = None
                        self._wanted += limit
                        event, until_s = call.event, deadline_s
                        self._send_now()
                    else:
                        self._send_now()
                        until_s = max((one.overdue_s for one in self._leaders.values() if one.requested), default=0.0)
                        until_s = min(until_s, deadline_s + SHORT_POLL_S)
                        if now_s >= until_s or is_short or (self._calls and not is_stopped):
                            return []
                        event = self.changed.next()
                await event.wait(None if until_s == math.inf else until_s - now_s)
        finally:
            if call is not None:
                with lock:
                    self._withdraw(call)
                    self._wake()

    def _take_buffered(self, limit: int, now_s: float) -> list[Acquired]:
        if self._is_closing:
            raise ClosedClient("the share consumer was closed while a call was waiting for records")
        if self._error is not None:
            error, self._error = self._error, None
            raise error
        if self._member.is_stalled:
            self._member.is_stalled = False
            self._member.on_changed()
        if not self.buffer.queue:
            return []
        taken, self._short_poll = self.buffer.take(limit, now_s), None
        if self.buffer.queue:
            self._wake()
        return taken

    def _withdraw(self, call: _Call) -> None:
        if call in self._calls:
            del self._calls[call]
            self._wanted -= call.limit
        else:
            self._promised -= call.limit

    def _wake(self, *, everyone: bool = False) -> None:
        """Wake as many calls as the buffered records satisfy."""
        while self._calls and (everyone or len(self.buffer.queue) > self._promised):
            call = next(iter(self._calls))
            self._withdraw(call)
            self._promised += call.limit
            self._active_s = time.monotonic()  # the application has been waiting until now
            call.event.set()

    def wake_all(self) -> None:
        self._wake(everyone=True)
        self.changed.notify()

    def put_back(self, taken: list[Acquired]) -> None:
        """Make records that `take` has returned the next ones again."""
        for one in taken:
            one.renew_until_s = math.inf
        self.buffer.put_back(taken)
        self._wake()

    def expire(self, one: Acquired) -> None:
        """Release a record that the application has held for too long."""
        if one.outcome is None:
            log.warning("the job of %s has timed out (attempt %d), and is released", one, one.delivery_count)
            one.session.acknowledge(one, Acknowledgement.RELEASE, 0.0)
            self.send_soon()

    def stall(self, reason: str) -> None:
        """Release all records and partitions, until the next `take`."""
        if self._member.is_stalled or not self._membership.topics:
            return
        log.warning("leaving share group %r: %s", self._membership.group_id, reason)
        self._member.is_stalled = True
        self._member.on_changed()
        self.buffer.queue.clear()
        for leader in self._leaders.values():
            for one in list(leader.session.held.values()):
                leader.session.acknowledge(one, Acknowledgement.RELEASE, 0.0)
        self.send_soon()

    async def renew(self, records: list[Acquired]) -> None:
        """Renew locks now. Each record then has its `renewal_error`."""
        self._active_s, sessions = time.monotonic(), {one.session for one in records}
        for one in records:
            if one.outcome is None and not one.is_ended:
                one.session.renewals.append(one)
        self._send()
        with anyio.move_on_after(self._network.request_timeout_ms / 1000):
            while any(one.renewals or (one.in_acknowledge is not None and one.is_renewing) for one in sessions):
                await self.changed.wait()
            return
        raise ConnectionLost(f"no lock was renewed within {self._network.request_timeout_ms} ms")

    async def flush(self, timeout_s: float) -> bool:
        """Send the pending acknowledgements now, and return whether all were confirmed in time."""
        waiting = []
        for leader in self._leaders.values():
            leader.session.pending_since_s = 0.0
            waiting += [one for one in leader.session.held.values() if one.outcome is not None]
        self._send()
        deadline_s = time.monotonic() + timeout_s
        while (waiting := [one for one in waiting if not one.is_ended]) and time.monotonic() < deadline_s:
            await self.changed.wait(deadline_s - time.monotonic())
        return not waiting

    async def close(self) -> None:
        """End the sessions, which releases the records without an outcome, and leave the group."""
        self._is_closing = True
        self.wake_all()
        self._send()
        with anyio.move_on_after(CLOSE_TIMEOUT_S):
            for leader in self._leaders.values():
                session, failures_max = leader.session, leader.failures + CLOSE_FAILURES_MAX
                while leader.failures < failures_max and (
                    session.epoch or session.has_unconfirmed or session.in_acknowledge is not None
                ):
                    await self.changed.wait()
        for node_id in [one.node_id for one in self._leaders.values() if one.session.has_unconfirmed]:
            text = "broker %d has not confirmed the last acknowledgements; the records may be delivered again"
            log.warning(text, node_id)
        for leader in self._leaders.values():
            leader.session.pending.clear()
            leader.session.on_lost(ErrorCode.SHARE_SESSION_NOT_FOUND)
        self._leaders = {}
        await self._tasks.aclose()  # stop the heartbeats first, or they would rejoin the group
        with anyio.move_on_after(CLOSE_TIMEOUT_S / 2):
            await self._member.leave()

    # Requests

    def send_soon(self) -> None:
        """Send the acknowledgements that no fetch carries in time."""
        if self._timer is None or self._timer.when() > time.monotonic() + ACKNOWLEDGE_S:
            self._send_now()

    def _send_now(self) -> None:
        if not self._is_send_due:
            self._is_send_due = True
            self._thread.call_now(self._send)  # after Ctrl-C here, the next `_keep_up` sends

    def _send_at(self, when_s: float) -> None:
        if self._timer is None or when_s < self._timer.when():
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._thread.loop.call_at(when_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._send()

    def _send(self) -> None:
        self._is_send_due, now_s = False, time.monotonic()
        for leader in self._leaders.values():
            if leader.session.renewals:
                self._acknowledge(leader, now_s)
        if (self._calls or self._short_poll) and not self._is_closing:
            self._start_fetches(now_s)
        for leader in self._leaders.values():
            if leader.session.pending or (self._is_closing and leader.session.epoch):
                self._acknowledge(leader, now_s)

    def _start_fetches(self, now_s: float) -> None:
        call = next(reversed(self._calls), self._short_poll)
        if call is None or call.deadline_s <= now_s or len(self.buffer.queue) > self._promised:
            return
        calls, records = len(self._calls) or 1, self._wanted or call.limit
        for leader in self._leaders.values():
            if leader.requested and now_s < leader.overdue_s:
                calls, records = calls - 1, records - leader.requested
        if calls <= 0 or records <= 0:
            return
        self._routes.update(self._network.view, self._membership.assignment, self._membership.topics)
        wanted, options = self._routes.by_leader, self._options
        leaders, idle = [], []
        for node_id in wanted:
            leaders.append(leader := self._leaders.get(node_id) or self._add_leader(node_id))
            if self._may_fetch(leader, now_s):
                idle.append(leader)
        longest_ms = math.ceil(min(options.fetch_max_wait_ms, (call.deadline_s - now_s) * 1000))
        for leader, count, wait_ms in plan_fetches(leaders, idle, calls=calls, records=records, now_s=now_s):
            # Kafka's first response in a session is often empty, unless it may wait.
            wait_ms = RETRY_BACKOFF_MS if wait_ms == 0 and not leader.session.epoch else wait_ms
            wait_ms = longest_ms if wait_ms is None else min(wait_ms, longest_ms)
            self._short_poll = None
            self._fetch(leader, wanted[leader.node_id], max(count, options.batch_records), wait_ms, now_s)

    def _add_leader(self, node_id: int) -> _Leader:
        session = ShareSession(self._membership.group_id, self._membership.member_id, self._on_failed)
        # The first turn is random, so that short-lived members do not all prefer one leader.
        leader = self._leaders[node_id] = _Leader(-random.random(), node_id=node_id, session=session)
        return leader

    def _may_fetch(self, leader: _Leader, now_s: float) -> bool:
        session = leader.session
        if session.in_fetch is not None or session.in_acknowledge is not None:
            return False
        if now_s < leader.fetch_after_s:
            self._send_at(leader.fetch_after_s)
            return False
        leader.connection = self._connection(leader, ApiKey.SHARE_FETCH)
        return leader.connection is not None

    def _fetch(self, leader: _Leader, wanted: frozenset[Place], count: int, wait_ms: int, now_s: float) -> None:
        options, session, connection = self._options, leader.session, leader.connection
        assert connection is not None
        leader.may_overlap = OTTLA_APIS[0] in connection.versions
        if not leader.may_overlap and len(session.held) > (len(session.pending) if session.epoch else 0):
            wait_ms = min(wait_ms, HOLDING_WAIT_MS)
        request = session.fetch_request(
            wanted,
            now_s,
            max_wait_ms=wait_ms,
            min_bytes=options.fetch_min_bytes,
            max_bytes=options.fetch_max_bytes,
            max_records=count,
            is_limit_strict=not options.batch_records,
        )
        leader.requested, leader.has_fetch_arrived = count if wanted else 0, False
        leader.fetched_s, leader.overdue_s = now_s, now_s + wait_ms / 1000 + OVERDUE_S
        self._submit(leader, connection, ApiKey.SHARE_FETCH, request, partial(self._on_fetched, leader), wait_ms)

    def _acknowledge(self, leader: _Leader, now_s: float) -> None:
        """Send renewals or acknowledgements in a separate request, or arrange for that to happen later."""
        session = leader.session
        is_fetching = session.in_fetch is not None
        if session.in_acknowledge is not None or (is_fetching and not session.epoch):
            return
        if is_fetching and not leader.may_overlap and (session.in_fetch or not self._is_closing):
            return
        due_s = leader.acknowledge_after_s
        if not self._is_closing:
            due_s = max(due_s, leader.fetched_s + FETCH_S * is_fetching)
            due_s = max(due_s, 0.0 if session.renewals else session.pending_since_s + ACKNOWLEDGE_S)
        if now_s < due_s:
            self._send_at(due_s)
        elif not session.epoch:
            if self._may_fetch(leader, now_s):
                self._fetch(leader, frozenset(), 1, 0, now_s)
        else:
            # The session ends with the connection of its fetches. Renewals keep that from being closed as idle.
            api = ApiKey.SHARE_FETCH if session.renewals and not is_fetching else ApiKey.SHARE_ACKNOWLEDGE
            if (connection := self._connection(leader, api)) is not None:
                # The last request must not overtake a fetch with acknowledgements, so another one goes first.
                may_close = self._is_closing and (not session.in_fetch or leader.has_fetch_arrived)
                request = session.acknowledge_request(now_s, may_close=may_close)
                on_response = partial(self._on_acknowledged, leader, is_fetching)
                self._submit(leader, connection, ApiKey.SHARE_ACKNOWLEDGE, request, on_response, 0)

    def _submit(
        self, leader: _Leader, connection: Connection, api: ApiKey, request: Any, then: Any, wait_ms: int
    ) -> None:
        def on_response(response: Any) -> None:
            if self._leaders.get(leader.node_id) is leader:
                try:
                    then(response, time.monotonic())
                    self._send()
                except Exception as error:
                    self.on_error(error)
                self.changed.notify()

        try:
            limit_ms = wait_ms + self._network.request_timeout_ms
            self._network.submit(connection, leader.node_id, api, request, on_response, timeout_ms=limit_ms)
        except KafkaError as error:
            self._thread.call_soon(partial(on_response, error))

    def _connection(self, leader: _Leader, api: ApiKey) -> Connection | None:
        """Return the connection for an API, or start to open it."""
        connection = self._network.ready(leader.node_id, api)
        if connection is None and not leader.is_connecting:
            leader.is_connecting = True
            self._tasks.start_soon(self._connect, leader, api)
        return connection

    async def _connect(self, leader: _Leader, api: ApiKey) -> None:
        try:
            await self._network.connection(leader.node_id, api)
        except KafkaError as error:
            if self._network.ready(leader.node_id, ApiKey.SHARE_FETCH) is None:
                leader.session.on_lost(error.code)
            self._after_failure(leader, error)
        finally:
            leader.is_connecting = False
        self._send()
        self.changed.notify()

    # Responses

    def _on_fetched(self, leader: _Leader, response: Any, now_s: float) -> None:
        session, leader.requested, leader.has_records = leader.session, 0, False
        if (error := _error_of(response)) is not None:
            session.on_fetch_failed()
            if _ends_locks(error) or isinstance(error, ConnectionLost):
                session.on_lost(error.code)
            self._after_failure(leader, error)
            return
        session.lock_duration_s = (response.acquisition_lock_timeout_ms or math.inf) / 1000
        rows, rejected = [], {}
        for of_topic in response.responses:
            for data in of_topic.partitions:
                rows.append((place := (of_topic.topic_id, data.partition_index), data))
                if data.acknowledge_error_code:
                    rejected[place] = ErrorCode(data.acknowledge_error_code)
        session.on_fetched(rejected, now_s)
        for place, data in rows:
            topic = self._routes.names.get(place[0], "")
            if data.error_code is not ErrorCode.NONE:
                failure = KafkaError(data.error_code, f"{topic}-{place[1]}: {data.error_code.name}")
                error = failure if error is None or error.retriable else error
            elif data.acquired_records:
                self.buffer.add(session.add(place, topic, data.acquired_records, now_s), data.records or b"")
                leader.has_records, self._short_poll = True, None  # an earlier fetch may have satisfied it
                if topic not in self._membership.topics or self._member.is_stalled:
                    self.buffer.release_except(() if self._member.is_stalled else self._membership.topics, now_s)
        if error is not None:
            self._after_failure(leader, error)
            if leader.has_records:
                leader.fetch_after_s = 0.0
        self._wake()

    def _on_acknowledged(self, leader: _Leader, has_followed_fetch: bool, response: Any, now_s: float) -> None:
        session = leader.session
        if (error := _error_of(response)) is not None:
            was_early = has_followed_fetch and error.code in _SESSION_ERRORS and session.epoch != 0
            session.on_acknowledge_failed(was_early=was_early)
            if was_early:
                leader.acknowledge_after_s = now_s + FETCH_S
                return
            if _ends_locks(error):
                session.on_lost(error.code)
            self._after_failure(leader, error)
            return
        errors = {
            (topic.topic_id, data.partition_index): data.error_code
            for topic in response.responses
            for data in topic.partitions
            if data.error_code is not ErrorCode.NONE
        }
        sent, leader.has_fetch_arrived = session.in_acknowledge or {}, True
        session.on_acknowledged(errors, now_s)
        for place, code in errors.items():
            if code.retriable or code in MOVED:
                leader.acknowledge_after_s = now_s + RETRY_BACKOFF_MS / 1000
            if session.is_renewing and (code in MOVED or not code.retriable):
                retried = set(session.renewals)
                for one in (one for one in sent.get(place, ()) if one not in retried):
                    log.warning("the lock of %s was not renewed: %s; the record may be delivered again", one, code.name)

    def _on_failed(self, records: list[Acquired], code: ErrorCode) -> None:
        """Record a failed acknowledgement: the records may be processed twice."""
        if any(one.outcome is not Acknowledgement.RELEASE for one in records):
            more = f" and {len(records) - 1} more" if len(records) > 1 else ""
            text = f"{records[0]}{more}: the acknowledgement has failed: {code.name}"
            log.warning("%s; the records may be delivered again", text)
            self.rejected = self.rejected or KafkaError(code, text)

    def _after_failure(self, leader: _Leader, error: KafkaError) -> None:
        leader.failures += 1
        leader.fetch_after_s = leader.acknowledge_after_s = time.monotonic() + RETRY_BACKOFF_MS / 1000
        if error.retriable or error.code in _SESSION_ERRORS:
            self._refresh_soon(RETRY_BACKOFF_MS / 1000)
        else:
            self.on_error(error)

    def _on_heartbeat(self) -> None:
        self._routes.update(self._network.view, self._membership.assignment, self._membership.topics)
        if not self._routes.is_complete:
            self._refresh_soon(0.0)
        self._send()

    def _refresh_soon(self, delay_s: float) -> None:
        async def refresh() -> None:
            await anyio.sleep(delay_s)
            with suppress(KafkaError):
                await self._network.refresh(self._membership.topics)
            self._is_refreshing = False
            self._send()

        if not self._is_refreshing:
            self._is_refreshing = True
            self._tasks.start_soon(refresh)

    async def _keep_up(self) -> None:
        """Renew locks, release jobs that have timed out, and leave the group if the application hangs."""
        while True:
            sessions = [leader.session for leader in self._leaders.values()]
            await asyncio.sleep(min([UPKEEP_S, *(RENEW_AFTER * one.lock_duration_s for one in sessions)]))
            self._on_upkeep(time.monotonic())

    def _on_upkeep(self, now_s: float) -> None:
        if self._calls and not self.buffer.queue:
            self._active_s = now_s
        for leader in self._leaders.values():
            self._keep_locks(leader.session, now_s)
        if (idle_ms := (now_s - self._active_s) * 1000) > self._options.max_poll_interval_ms:
            self.stall(f"the application has not polled for {idle_ms:.0f} ms (max_poll_interval_ms)")
        if self._calls and not self._routes.is_complete:
            self._refresh_soon(0.0)
        self._send()

    def _keep_locks(self, session: ShareSession, now_s: float) -> None:
        for one in list(session.held.values()):
            if one.outcome is not None or not one.renew_until_s:
                continue
            if now_s >= one.renew_until_s:
                self.expire(one)
            elif one.renew_until_s != math.inf:
                self._active_s = now_s  # a job may take until its timeout
        if not session.renewals and not (session.is_renewing and session.in_acknowledge is not None):
            session.renewals += session.due_renewals(now_s)


def _ends_locks(error: KafkaError) -> bool:
    """Return whether a failed request leaves no way to acknowledge the member's records."""
    if error.code in _SESSION_ERRORS:
        return error.code is not ErrorCode.INVALID_SHARE_SESSION_EPOCH
    return not error.retriable


def _error_of(response: Any) -> KafkaError | None:
    """Return the error of a whole request, if it has failed."""
    if isinstance(response, KafkaError):
        return response
    return None if response.error_code is ErrorCode.NONE else KafkaError(response.error_code, response.error_message)
