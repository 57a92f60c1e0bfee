"""A stream thread: joins the group, runs its tasks, and commits their work. Source: Kafka's StreamThread.

With exactly-once processing (KIP-447), one transaction holds the output, the changelog records and the input offsets
between two commits. After a recoverable broker error, the thread closes its active tasks and restarts from the last
commit. This also stops zombies: the group coordinator rejects their offsets, which fails their transactions.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Final, Literal, TypeAlias

from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.client.lowlevel import now_ms
from ottla.errors import ErrorCode, KafkaError
from ottla.streams.core.flush_limit import FlushLimit
from ottla.streams.core.partition_group import Deadline
from ottla.streams.errors import StreamsError, TaskCorruptedError
from ottla.streams.queries import Query, Row
from ottla.streams.runtime.assignment import MemberState, Share
from ottla.streams.runtime.bridge import Bridge, Interrupted
from ottla.streams.runtime.client import ThreadClient
from ottla.streams.runtime.denials import naming_acls
from ottla.streams.runtime.environment import Environment
from ottla.streams.runtime.group import ClassicGroup, Group
from ottla.streams.runtime.layout import TaskId
from ottla.streams.runtime.producer import StreamsProducer
from ottla.streams.runtime.registry_outage import wait_in_registry_outages
from ottla.streams.runtime.stream_task import IDLE_CHECKPOINT_MS, StreamTask, wall_ms
from ottla.streams.runtime.streams_group import StreamsGroup
from ottla.streams.runtime.task_manager import TaskManager
from ottla.streams.runtime.topic_watch import watch_topics
from ottla.streams.runtime.window_retention import WindowRetention

State: TypeAlias = Literal["created", "rebalancing", "restoring", "running", "stopped", "failed"]

SLICE_MS: Final = 20
"""A task's time slice ends with the first record that completes after this time."""
SLICE_RECORDS_MAX: Final = 16_384
WORK_MS: Final = 100
"""The maximum time spent processing between two polls."""
BACKOFF_S: Final = 0.1
LEAVE_S: Final = 10.0

_RECOVERABLE: Final = frozenset(
    {
        ErrorCode.PRODUCER_FENCED,
        ErrorCode.INVALID_PRODUCER_EPOCH,
        ErrorCode.INVALID_PRODUCER_ID_MAPPING,
        ErrorCode.UNKNOWN_PRODUCER_ID,
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
        ErrorCode.INVALID_TXN_STATE,
        ErrorCode.OPERATION_NOT_ATTEMPTED,
        ErrorCode.TRANSACTION_ABORTABLE,
        ErrorCode.ILLEGAL_GENERATION,
        ErrorCode.UNKNOWN_MEMBER_ID,
        ErrorCode.STALE_MEMBER_EPOCH,
        ErrorCode.FENCED_MEMBER_EPOCH,
        ErrorCode.REBALANCE_IN_PROGRESS,
    }
)
"""Errors after which the thread restarts from its last commit, as it does after any retriable error."""

logger = logging.getLogger("ottla.streams")


def _is_corruption(error: BaseException | None) -> bool:
    return error is not None and (isinstance(error, TaskCorruptedError) or _is_corruption(error.__cause__))


def _clocks_too_large(offsets: Mapping[TopicPartition, OffsetAndMetadata]) -> StreamsError:
    size_bytes = max(len(offset.metadata) for offset in offsets.values())
    return StreamsError(
        f"the clocks of a task take {size_bytes} bytes of offset metadata, which the broker rejects. Set the brokers' "
        "offset.metadata.max.bytes to at least its default, 4096."
    )


def _dirty_entries(tasks: list[StreamTask]) -> int:
    return sum(len(cache.entries) for task in tasks for cache in task.task.state.caches)


class StreamThread:
    def __init__(
        self,
        environment: Environment,
        number: int,
        *,
        on_state: Callable[[StreamThread, State], None],
        on_error: Callable[[StreamThread, BaseException], bool],
    ) -> None:
        """`on_error` receives an error that would end the thread, and returns whether to restart instead."""
        settings = environment.settings
        self.name = f"{settings.client_id or settings.application_id}-{environment.state.process_id[:8]}-{number}"
        self.state: State = "created"
        self.is_stopping = False
        self.stops_application = False
        """Set if an error in this thread is to shut down all instances."""
        self.commit_error: KafkaError | None = None
        """Why processed records could not be committed during the shutdown, if that happened."""
        self._environment, self._settings = environment, settings
        self._on_state, self._on_error = on_state, on_error
        self._number = number
        self._transactional_id = f"{settings.application_id}-{environment.state.process_id}-{number}"
        self.bridge = Bridge(lambda: self.is_stopping and self._is_interruptible)
        self._call = self.bridge.call
        self._client = ThreadClient(settings, self.name)
        self._manager = TaskManager(environment, self.name, self._client, self._call)
        self._retention = WindowRetention(environment, self._client, self._call)
        self.tasks = self._manager.tasks
        self._producer: StreamsProducer
        self._group: Group
        self._inputs: Mapping[TaskId, object] | None = None
        """The tasks and their partitions, as this thread last saw them."""
        self._share = Share()
        self._has_tasks = False
        """Whether the open tasks match the assignment."""
        self._is_interruptible = False
        self._is_reported = False
        timeout_ms = settings.transaction_timeout_ms if settings.exactly_once else settings.max_poll_interval_ms
        self._flush_limit = FlushLimit(
            min(timeout_ms, settings.max_poll_interval_ms), exactly_once=settings.exactly_once
        )
        self._rotation = 0
        self._has_uncommitted = False
        self._holds_output = False
        """Set after a transaction has timed out. Transactions then open only when the commit's output is complete."""
        self._commit_at_ms = self._purge_at_ms = 0
        self._refresh_at_ms = now_ms() + settings.metadata_max_age_ms
        self._purgeable: dict[TopicPartition, int] = {}
        self._thread = threading.Thread(target=self._main, name=self.name, daemon=True)

    # ---- from other threads ----

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Request that the thread commit, leave the group and end."""
        self.is_stopping = True
        self.bridge.post(None)
        self.wake()

    @property
    def is_current(self) -> bool:
        """Whether the caller runs in this thread: a listener, a handler or a processor."""
        return threading.current_thread() is self._thread

    def join(self, timeout_s: float | None = None) -> bool:
        """Returns whether the thread has ended."""
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def wake(self) -> None:
        if self.state not in ("created", "stopped", "failed"):
            with suppress(RuntimeError, AttributeError):
                self._client.wake()

    def query(self, store: str, query: Query, partition: int | None, standby: bool) -> Future[list[list[Row]]]:
        """Query this thread's tasks. The thread runs the query between time slices, or while it waits."""
        future: Future[list[list[Row]]] = Future()

        def execute() -> None:
            try:
                future.set_result(
                    [
                        task.query(store, query)
                        for task in self.tasks.values()
                        if store in task.task.state.stores
                        and (task.is_running or (standby and task.is_standby))
                        and partition in (None, task.task_id.partition)
                    ]
                )
            except Exception as error:
                future.set_exception(error)

        if not any(
            store in task.task.state.stores and partition in (None, t.partition)
            for t, task in self.tasks.copy().items()
        ):
            future.set_result([])
            return future
        self.bridge.post(execute)
        if self.state in ("stopped", "failed"):
            self.bridge.run_posted()
        return future

    # ---- the thread ----

    def _main(self) -> None:
        wait_in_registry_outages(self.name, lambda: self.is_stopping)
        try:
            dead_letters = self._environment.config.dead_letter_topic
            self._producer = StreamsProducer(
                self._settings, self.bridge, self.name, self._transactional_id, dead_letters
            )
            with self.bridge.enter(self._client), self._producer.open():
                self._call(self._enter_group)
                try:
                    self._set_state("rebalancing")
                    with suppress(Interrupted):
                        while not self.is_stopping:
                            self._run_once()
                    self._try_commit()
                    self._manager.release(Share())
                except BaseException:
                    self._abandon()
                    raise
                finally:
                    self._leave()
        except BaseException as error:
            logger.error("%s failed: %s", self.name, error, extra={"stops_instance": True})
            self.state = "failed"
            if not self._is_reported:
                self._on_error(self, error)
            self._on_state(self, "failed")
        else:
            self._set_state("stopped")
        self.bridge.run_posted()

    def _set_state(self, state: State) -> None:
        if state != self.state:
            self.state = state
            self._on_state(self, state)

    def _run_once(self) -> None:
        if not self._environment.has_global_stores.wait(BACKOFF_S):
            return
        try:
            with naming_acls(self._settings.application_id):
                if (
                    self._inputs is None
                    or self._inputs != self._environment.layout.inputs
                    or self._group.must_join
                    or not self._has_tasks
                ):
                    self._rebalance()
                else:
                    self._work()
        except KafkaError as error:
            if not error.retriable and error.code not in _RECOVERABLE:
                raise StreamsError(f"a broker rejected a request of {self.name}: {error}") from error
            logger.warning("%s restarts from its last commit: %s", self.name, self._on_broker_error(error))
            self._recover(error)
        except StreamsError as error:
            if _is_corruption(error):
                logger.warning("%s deletes a corrupt state file and restores its stores: %s", self.name, error)
                self._recover(error)
                return
            self._is_reported = True
            if not self._on_error(self, error):
                raise
            self._is_reported = False
            self._recover(error)

    def _on_broker_error(self, error: KafkaError) -> str:
        """Note the effects of an error that discards uncommitted work, and return its explanation."""
        if self.is_stopping and self._has_uncommitted:
            self.commit_error = error
        age_ms, timeout_ms = self._producer.transaction_age_ms, self._settings.transaction_timeout_ms
        if age_ms < timeout_ms or error.retriable:
            return str(error)
        self._holds_output = True
        return (
            f"its transaction was open for {age_ms} ms, longer than transaction.timeout.ms ({timeout_ms}). A slow "
            f"function or a stalled host causes this, so output is now buffered until each commit ({error.code.name})"
        )

    def _recover(self, error: Exception) -> None:
        self._abandon(keep_standbys=isinstance(error, KafkaError))
        self._set_state("rebalancing")
        if isinstance(error, KafkaError):
            self._call(self._group.on_request_error, error.code)
        if not self.is_stopping:
            time.sleep(BACKOFF_S)

    # ---- the group ----

    def _enter_group(self) -> None:
        if self._settings.group_protocol == "streams":
            self._group = StreamsGroup(self._environment, self._client)
        else:
            self._group = ClassicGroup(self._environment, self._client, self._number, self._member_state)
        self._client.start(self._group.run)
        self._client.start(partial(watch_topics, self._environment, self._client, self._on_resized))

    def _on_resized(self) -> None:
        self._refresh_at_ms = 0
        self._client.notify(None)

    def _leave(self) -> None:
        if self.stops_application:
            with suppress(KafkaError):
                self._call(self._client.network.retrying, partial(self._group.leave, True))
        else:
            self._call(partial(self._client.best_effort, self._group.leave, False, limit_s=LEAVE_S))

    def _member_state(self) -> MemberState:
        state = self._environment.state
        return MemberState(
            process_id=state.process_id,
            host=self._settings.application_server,
            transactional_id=self._transactional_id,
            active=tuple(task.task_id for task in self.tasks.values() if not task.is_standby),
            progress=dict(state.progress),
            tags=self._settings.tags,
            is_stopping=self.stops_application,
        )

    def _rebalance(self) -> None:
        """Commit, so that other members can continue. Then get an assignment, and close and open tasks to match."""
        self._set_state("rebalancing")
        self._try_commit()
        self._has_tasks, self._is_interruptible = False, True
        try:
            self._join()
            self._take_tasks()
        except Interrupted:
            self._is_interruptible = False
            self._abandon()
            raise
        finally:
            self._is_interruptible = False
        self._has_tasks = True
        self._commit_at_ms = now_ms() + self._settings.commit_interval_ms
        self._set_state("restoring" if self._manager.is_restoring else "running")

    def _join(self) -> None:
        environment = self._environment
        environment.prepare(self._call, self._client)
        self._refresh_if_due()
        self._producer.initialize()
        if self._inputs != environment.layout.inputs:
            self._inputs = environment.layout.inputs
            self._call(self._group.request_assignment)
        if not self._group.must_join:
            return
        joined = self._call(self._client.joining, self._group.join)
        if joined.is_new:
            self._manager.abandon(keep_standbys=True)
        self._share = joined.assigned.share
        if joined.assigned.is_stopping:
            environment.on_remote_shutdown(StreamsError("an error in another instance has shut down the application"))

    def _take_tasks(self) -> None:
        share, environment = self._share, self._environment
        if not {*share.active, *share.standby, *share.warmup} <= environment.layout.inputs.keys():
            environment.refresh(self._call, self._client)
        self._manager.release(share)
        self._call(self._group.on_released, share)
        if self._settings.exactly_once and self._manager.starting(share):
            self._call(self._client.fence, self._group.departed)
        environment.size_caches(self._manager.budget)
        self._manager.take(share)

    def _abandon(self, *, keep_standbys: bool = False) -> None:
        """Discard uncommitted work, and close the tasks."""
        self._producer.abort()
        self._has_tasks = self._has_uncommitted = False
        self._manager.abandon(keep_standbys=keep_standbys)

    # ---- records ----

    def _work(self) -> None:
        manager, environment = self._manager, self._environment
        timeout_ms = self._settings.poll_ms
        if any(task.task.needs_commit for task in manager.running):
            timeout_ms = min(timeout_ms, max(0, self._commit_at_ms - now_ms()))
        if not environment.is_paused() and any(task.task.is_processable() for task in manager.running):
            timeout_ms = 0
        if manager.on_polled(self._client.poll(self.bridge, timeout_ms, manager.full())):
            self._call(self._group.request_assignment)
        self._set_state("restoring" if manager.is_restoring else "running")
        environment.size_caches(manager.budget)
        if not environment.is_paused():
            self._process(manager.running)
        time_ms, running = now_ms(), manager.running
        if (
            time_ms >= self._commit_at_ms
            or any(task.task.context.commit_requested for task in running)
            or _dirty_entries(running) >= self._flush_limit.entries
        ):
            self._commit()
        if time_ms >= self._purge_at_ms:
            self._purge_at_ms = time_ms + self._settings.purge_interval_ms
            self._purge()
            environment.state.delete_old(self._settings.cleanup_delay_ms)
        self._refresh_if_due()

    def _refresh_if_due(self) -> None:
        """Discover new partitions and topics. Raises StreamsError for as long as the topics do not fit the topology."""
        if now_ms() >= self._refresh_at_ms:
            self._environment.refresh(self._call, self._client)
            self._refresh_at_ms = now_ms() + self._settings.metadata_max_age_ms

    def _process(self, running: list[StreamTask]) -> None:
        """Process buffered records for up to WORK_MS, giving each task a time slice in rotation."""
        until_ms, entries_max = min(now_ms() + WORK_MS, self._commit_at_ms), self._flush_limit.entries
        self._rotation += 1
        # Rotate the starting task: an iteration may end early, and the last task must not always be the one skipped.
        first = self._rotation % max(1, len(running))
        while True:
            for each in (*running[first:], *running[:first]):
                task = each.task
                task.context.set_wall_clock(wall_ms())
                limit = min(SLICE_RECORDS_MAX, entries_max) if task.state.caches else SLICE_RECORDS_MAX
                count = task.process_many(limit, Deadline(time.monotonic, time.monotonic() + SLICE_MS / 1000))
                self._has_uncommitted |= count > 0
                task.advance()
                task.punctuate_wall_clock()
                if not self._holds_output:
                    self._send(each)
                self.bridge.run_posted()
                if self.is_stopping or (count and task.state.caches and _dirty_entries(running) >= entries_max):
                    return
            if now_ms() >= until_ms or not any(each.task.is_processable() for each in running):
                return

    def _send(self, task: StreamTask) -> None:
        if not (rows := task.task.collector.take_rows()):
            return
        try:
            deliveries = self._producer.send(rows)
        except KafkaError as error:
            if error.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                raise StreamsError(f"task {task.task_id} cannot write: {error}") from error
            raise
        except TypeError as error:
            raise StreamsError(
                f"task {task.task_id} cannot write the output of a serde or processor: {error}"
            ) from error
        if task.positions:
            task.on_sent(rows, deliveries)

    def _try_commit(self) -> None:
        """Commit, and save the local files, because tasks may close next."""
        try:
            self._commit()
            for task in self._manager.running:
                task.save()
        except KafkaError as error:
            if not error.retriable and error.code not in _RECOVERABLE:
                raise
            logger.warning("%s could not commit: %s", self.name, self._on_broker_error(error))
            self._abandon(keep_standbys=True)

    def _commit(self) -> None:
        """Flush the caches, and commit output and offsets. Raises KafkaError, StreamsError."""
        idle_ms = now_ms() - IDLE_CHECKPOINT_MS
        due = [task for task in self._manager.running if task.task.needs_commit or task.checkpoint_ms < idle_ms]
        entries, began_s = _dirty_entries(due), time.monotonic()
        for task in due:
            task.prepare_commit()
        self._flush_limit.on_flushed(entries, (time.monotonic() - began_s) * 1000)
        for task in due:  # send only after all tasks have flushed, because the first send opens the transaction
            self._send(task)
        if due:
            positions = self._call(self._client.positions)
            offsets = {p: offset for task in due for p, offset in task.next_offsets(positions).items()}
            self._manager.create_clock_topics({p.topic for p in offsets.keys() - positions.keys()})
            identity = self._call(self._group.identity)
            try:
                self._producer.commit(self._client, offsets, identity)
            except KafkaError as error:
                if error.code is ErrorCode.OFFSET_METADATA_TOO_LARGE:
                    raise _clocks_too_large(offsets) from error
                # In a streams group, a heartbeat may advance the member epoch while the tasks stay the same.
                is_stale = error.code in (ErrorCode.ILLEGAL_GENERATION, ErrorCode.STALE_MEMBER_EPOCH)
                if not is_stale or (newer := self._call(partial(self._group.identity, refresh=True))) == identity:
                    raise
                self._producer.commit(self._client, offsets, newer)
            for task in due:
                task.committed |= {p: offsets[p].offset for p in task.inputs if p in offsets}
                task.checkpoint()
                self._purgeable |= task.committed
            for task in due:
                self._retention.on_committed(task)
        for task in self._manager.running:
            if not task.task.needs_commit:
                task.save(if_due=True)
        self._has_uncommitted = False
        self._commit_at_ms = now_ms() + self._settings.commit_interval_ms

    def _purge(self) -> None:
        """Delete the committed records of repartition topics, whose retention is unlimited, and of expired windows."""
        self._retention.purge()
        internal = self._environment.layout.internal
        done = {p: offset for p, offset in self._purgeable.items() if p.topic in internal}
        self._purgeable.clear()
        if done:
            self._call(self._client.best_effort, self._client.topics.delete_records, done)
