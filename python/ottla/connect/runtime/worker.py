"""The worker, which runs its assigned connectors and tasks and reports their statuses."""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from importlib.metadata import version as version_of
from typing import Any, Final

import trio

from ottla.client import Producer
from ottla.connect import tasks as making
from ottla.connect.access import Access
from ottla.connect.api import ConnectError, RetriableError
from ottla.connect.plugins import Plugin, UnknownPlugin, find
from ottla.connect.runtime.calls import described
from ottla.connect.runtime.channel import Message
from ottla.connect.runtime.leave_group import remove_dead_member
from ottla.connect.runtime.loggers import set_level
from ottla.connect.runtime.logins import ConnectorLogins
from ottla.connect.runtime.storage import ConnectorTopic, Source, Storage
from ottla.connect.runtime.task_run import TaskRun, run_replay
from ottla.connect.secrets import Redaction, secrets_of
from ottla.connect.worker.assignment import Assignment, Members, assignment_of
from ottla.connect.worker.codec import StorageRecord, TaskId
from ottla.connect.worker.configs import Config, TargetState, fencing_record, task_records
from ottla.connect.worker.restarts import Restarts
from ottla.connect.worker.statuses import State, Status, status_record, topic_record
from ottla.connect.worker_config import OFFSETS_TOPIC, REPLAY_TIMEOUT
from ottla.connect.worker_config import Worker as WorkerSettings
from ottla.errors import KafkaError

log = logging.getLogger("ottla.connect.worker")

RETRY_S: Final = 1.0
RELEASE_TIMEOUT_S: Final = 5.0
START_TIMEOUT_S: Final = 60.0
"""The maximum time for a connector to generate its task configurations."""


class Worker:
    """A Connect worker. `run` reconciles the running connectors and tasks with the storage and the assignment."""

    worker_id = ""
    """`host:port`, set once the listener is bound."""

    def __init__(
        self,
        settings: WorkerSettings,
        storage: Storage,
        access: Access | None = None,
        operator_configs: Sequence[Mapping[str, str]] = (),
    ) -> None:
        """`access` restricts all connectors except those whose configuration is one of `operator_configs`."""
        self.settings, self.storage = settings, storage
        self._access = access or settings.access()
        self._operator_configs = list(operator_configs)
        self._operator_tasks: dict[str, list[dict[str, str]]] = {}
        """The task configurations that the operator's connectors have returned."""
        self._provided: dict[str, set[str]] = {}
        """By connector: the values that config providers have returned for it, including those since rotated."""
        self._provided_to_worker: set[str] = set()
        Access(is_operator=True).call(making.resolved, settings.written, settings.written, self._provided_to_worker)
        self.logins = ConnectorLogins(settings)
        self.is_standalone = settings.config.group_id is None
        self.members: Members | None = None
        """The group's members. In distributed mode, None means that other workers may own this worker's tasks."""
        self.generation = 0
        self._assignment = Assignment()
        self.tasks: dict[TaskId, TaskRun] = {}
        self._task_configs: dict[TaskId, Config] = {}
        self._started: dict[str, tuple[int, TargetState]] = {}
        """The configuration revision and target state of each connector started on this worker."""
        self._reported: dict[str | TaskId, Status] = {}
        """The last status that this worker wrote for each of its connectors and tasks."""
        self._has_stale_claims = True
        """Whether claims predate a restart or a lost session. Other workers may own those tasks by now."""
        self._reporting = trio.Lock()
        self._starting: dict[str, trio.CancelScope] = {}
        self._loggers: dict[str, str] = {}
        self._cluster_loggers: dict[str, str] = {}
        """The cluster-wide log levels. Each is applied once, so that it can be overridden on one worker."""
        self._members_of_groups: dict[TaskId, tuple[str, str]] = {}
        """The group ID and member ID of each sink task that has partitions."""
        self._nudge = trio.Event()

    def access_of(self, config: Mapping[str, str]) -> Access:
        """Return the permissions of a connector or task with exactly this configuration."""
        is_operator = config in self._operator_configs or config in self._operator_tasks.get(config.get("name", ""), ())
        return replace(self._access, is_operator=is_operator)

    def plugin_of(self, config: Mapping[str, str]) -> Plugin:
        """Return the plugin of a stored connector, or raise `UnknownPlugin`."""
        return self.access_of(config).call(find, config.get("connector.class", ""), "source", "sink")

    def provided(self, name: str) -> set[str]:
        """Return what config providers have supplied to this worker and to a connector. No response may show it."""
        return {*self._provided_to_worker, *self._provided.get(name, ())}

    async def resolve(self, name: str, config: Mapping[str, str]) -> dict[str, str]:
        """Resolve a stored configuration and check its clients' file paths, or raise `ValueError`."""
        values: set[str] = set()
        try:
            call = self.access_of(config).call
            texts = await trio.to_thread.run_sync(call, making.checked, config, self.settings.texts, values)
        finally:
            self._provided.setdefault(name, set()).update(values)
        return await self.logins.completed(texts)

    async def offsets_topic_of(self, name: str, config: Mapping[str, str]) -> ConnectorTopic | None:
        """Return a source's own offsets topic, if it has one, or raise `ValueError`."""
        if self.is_standalone or not config.get(OFFSETS_TOPIC):
            return None
        texts = await self.resolve(name, config)
        if (topic := self.settings.config.connector_offsets_topic(texts)) is None:
            return None
        return ConnectorTopic(name=topic, settings=self._producer_settings(config, texts))

    async def source_of(self, name: str, config: Mapping[str, str]) -> Source:
        """Return what the storage needs to find a source's offsets, or raise `ValueError`."""
        if not self.is_standalone:
            return Source(name=name, own_topic=await self.offsets_topic_of(name, config))
        texts = await self.resolve(name, config)
        return Source(name=name, config=texts, producer_settings=self._producer_settings(config, texts))

    def _producer_settings(self, config: Mapping[str, str], texts: Mapping[str, str]) -> Mapping[str, str]:
        settings = self.settings.producer_settings(texts, is_operator=self.access_of(config).is_operator)
        self.settings.check_login("producer", settings)
        return settings

    def has_used_providers(self, name: str) -> bool:
        """Return whether any configuration of a connector has used a config provider since this worker started."""
        return bool(self._provided.get(name))

    async def refresh_provided(self, name: str) -> set[str]:
        """Refresh and return `provided`, also for a connector that runs on another worker."""
        with suppress(ValueError):  # the connector has failed with the same error
            await self.resolve(name, self.storage.configs.connectors.get(name, {}))
        return self.provided(name)

    async def run(self, stop: trio.Event) -> None:
        """Run until `stop` is set. A failure to write to the storage raises `KafkaError` or `OSError`."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self.storage.configs.restarts.clear()  # these requests predate this worker
            try:
                async with trio.open_nursery() as following:
                    following.start_soon(self._follow)
                    await _first(stop.wait, following.cancel_scope)
            finally:
                with trio.CancelScope(shield=True):
                    await self._release_assignment()
                nursery.cancel_scope.cancel()

    def on_members(self, members: Members | None, generation: int) -> None:
        """Handle a change of the group's members."""
        self.members, self.generation = members, generation
        if members is not None:
            self.storage.statuses.keep_claims_of(members.urls)
        self._nudge.set()

    async def _follow(self) -> None:
        while True:
            changed, self._nudge = self.storage.changed, trio.Event()
            try:
                await self._reconcile()
            except KafkaError as error:  # the brokers are unavailable; the tasks wait for them too
                log.warning("trying again: %s", error)
                await trio.sleep(RETRY_S)
                continue
            async with trio.open_nursery() as waiting:
                for wait in (changed.wait, self._nudge.wait):
                    waiting.start_soon(_first, wait, waiting.cancel_scope)

    async def _release_assignment(self) -> None:
        """Stop all tasks and report them UNASSIGNED, so that other workers can start them at once."""
        had: list[str | TaskId] = [*self.tasks, *self._started]
        await self._stop_tasks(list(self.tasks))
        if not self.is_standalone:
            with trio.move_on_after(RELEASE_TIMEOUT_S):
                for subject in had:
                    await self._report(subject, State.UNASSIGNED, None)

    # reconciliation

    def _owns(self, name: str) -> bool:
        return name in self._assignment.connectors

    def _assign(self) -> dict[TaskId, Config]:
        """Compute this worker's assignment, and return the runnable tasks of the whole cluster."""
        configs = self.storage.configs
        tasks = {
            TaskId(name, number): config
            for name, made in configs.tasks.items()
            if name in configs.connectors and configs.target(name) is not TargetState.STOPPED
            for number, config in enumerate(made)
        }
        self._assignment = assignment_of(self.worker_id, self._workers(), configs.connectors, tasks)
        return tasks

    def _workers(self) -> Collection[str]:
        return {self.worker_id} if self.is_standalone else self.members.urls if self.members else ()

    def _holder(self, task: TaskId) -> str | None:
        return self.storage.statuses.holder(task, self._workers())

    async def _claim(self, task: TaskId) -> bool:
        """Claim a task, and return whether this worker may run it. The status topic's order breaks ties."""
        if self._holder(task) is None:
            await self._report(task, State.RUNNING, None)
        return self._holder(task) == self.worker_id

    async def _reconcile(self) -> None:
        configs = self.storage.configs
        for name, level in list(configs.loggers.items()):
            if self._cluster_loggers.get(name) != level:
                self._cluster_loggers[name] = level
                await self.set_level(name, level)
        everything = self._assign()
        wanted = {task: config for task, config in everything.items() if task in self._assignment.tasks}
        running = {t for t in self.tasks if configs.target(t.connector) is TargetState.STARTED}
        running -= {t for t in running if self._needs_fencing(t.connector)}
        ending = [t for t in self.tasks if t not in running or wanted.get(t) != self._task_configs[t]]
        await self._stop_tasks(ending)
        if not self._workers():
            self._has_stale_claims = True
            return  # disconnected from the group: other workers report the statuses now
        await self._remove_statuses()
        for task, claims in list(self.storage.statuses.claims.items()):
            if self.worker_id in claims and (task not in wanted or self._has_stale_claims):
                await self._report(task, State.UNASSIGNED, None)
        self._has_stale_claims = False
        for task, config in wanted.items():
            target = configs.target(task.connector)
            if target is TargetState.STARTED and task not in self.tasks:
                if not self._needs_fencing(task.connector) and await self._claim(task):
                    self._start_task(task, config)
            elif target is TargetState.PAUSED and self._state_of(task) not in (State.PAUSED, State.FAILED):
                await self._report(task, State.PAUSED, None)
        await self._reconcile_connectors()
        await self._repair_statuses()
        restarts, configs.restarts = configs.restarts, []
        for restart in restarts:
            await self.restart(restart.connector, include_tasks=restart.include_tasks, only_failed=restart.only_failed)
        for name in filter(self._needs_fencing, self._assignment.connectors):
            await self._fence(name)

    def _obsolete(self) -> list[str | TaskId]:
        """Return the connectors and tasks that have a status but no longer exist or run."""
        configs, statuses = self.storage.configs, self.storage.statuses
        tasks = [
            task
            for task in statuses.tasks
            if task not in self.tasks and self._holder(task) in (None, self.worker_id)
            if task.connector not in configs.connectors
            or task.task >= len(configs.tasks.get(task.connector, ()))
            or configs.target(task.connector) is TargetState.STOPPED
        ]
        return [*tasks, *(name for name in statuses.connectors if name not in configs.connectors)]

    async def _remove_statuses(self) -> None:
        def tombstones() -> list[StorageRecord]:
            used = self.storage.statuses.topics.items()
            unused = [(t, name) for name, topics in used if name not in self.storage.configs.connectors for t in topics]
            return [topic_record(*pair, 0, None) for pair in unused] + [
                status_record(s, None) for s in self._obsolete()
            ]

        if suspects := set(tombstones()):
            await self.storage.catch_up()  # a new connector's status may arrive before its configuration
            await self._write_statuses([record for record in tombstones() if record in suspects])

    async def _repair_statuses(self) -> None:
        """Rewrite statuses that a late record from a former owner has overwritten."""
        async with self._reporting:
            self._reported = {w: s for w, s in self._reported.items() if w in self.tasks or w in self._started}
            if lost := [status_record(w, s) for w, s in self._reported.items() if self._state_of(w) is not s.state]:
                await self._write_statuses(lost)

    def _state_of(self, subject: str | TaskId) -> State | None:
        statuses = self.storage.statuses
        status = statuses.tasks.get(subject) if isinstance(subject, TaskId) else statuses.connectors.get(subject)
        return status.state if status is not None and status.worker_id == self.worker_id else None

    # connectors

    async def _reconcile_connectors(self) -> None:
        configs = self.storage.configs
        for name in [n for n in self._started if n not in configs.connectors or not self._owns(n)]:
            del self._started[name]
            if scope := self._starting.pop(name, None):
                scope.cancel()
        # The set of connectors may change at each await, so skip names that have been removed.
        for name in filter(configs.connectors.__contains__, list(configs.connectors)):
            now = configs.revisions[name], configs.target(name)
            if self._owns(name) and self._started.get(name) != now:
                if now[1] is TargetState.STOPPED and self.storage.statuses.tasks_of(name):
                    continue  # wait until the connector's tasks have stopped and committed
                self._started[name] = now
                await self._start_connector(name, now[1])

    async def _start_connector(self, name: str, target: TargetState) -> None:
        if scope := self._starting.pop(name, None):
            scope.cancel()
        if target is TargetState.STARTED:
            scope = self._starting[name] = trio.CancelScope()
            self._nursery.start_soon(self._make_tasks, name, scope)
        else:
            await self._report(name, State(target.value), None)

    async def _make_tasks(self, name: str, scope: trio.CancelScope) -> None:
        """Start a connector: generate its task configurations, and write them if they have changed."""
        with scope:
            if (config := self.storage.configs.connectors.get(name)) is None:
                return
            access, values = self.access_of(config), set[str]()
            try:
                with trio.fail_after(START_TIMEOUT_S):
                    made = await trio.to_thread.run_sync(
                        access.call, making.task_configs, config, self.settings.texts, values, abandon_on_cancel=True
                    )
            except Exception as error:
                self._provided.setdefault(name, set()).update(values.copy())
                log.error("%s has failed: %s", name, self._scrubbed(name, config, str(error)))
                await self._report(name, State.FAILED, self._scrubbed(name, config, described(error)))
                return
            if access.is_operator:
                self._operator_tasks[name] = made
            await self._report(name, State.RUNNING, None)
            configs = self.storage.configs
            while name in configs.connectors and made != configs.tasks.get(name):
                try:
                    await self.storage.write_configs(task_records(name, made))
                except KafkaError as error:
                    log.warning("the tasks of %s are not written yet: %s", name, error)
                    await trio.sleep(RETRY_S)

    def _redaction(self, name: str, config: Mapping[str, str]) -> Redaction:
        """Return the connector's own secrets. Its processes get these, so the worker's are not among them."""
        secrets = [config[key] for key in self.access_of(config).call(secrets_of, config)]
        return Redaction(secrets, list(self._provided.get(name, ())))

    def _scrubbed(self, name: str, config: Mapping[str, str], text: str) -> str:
        return self._redaction(name, config)._replace(provided=self.provided(name)).apply(text)

    async def restart(self, name: str, *, include_tasks: bool, only_failed: bool) -> None:
        """Restart the connector instance and the tasks of a connector that run on this worker."""
        if name in self._started and (not only_failed or self._state_of(name) is State.FAILED):
            await self._start_connector(name, self.storage.configs.target(name))
        for task, run in list(self.tasks.items()):
            if include_tasks and task.connector == name and (not only_failed or run.is_failed):
                await run.restart()

    # tasks

    def _is_transactional(self, name: str) -> bool:
        try:
            plugin = self.plugin_of(self.storage.configs.connectors[name])
        except (KeyError, UnknownPlugin):
            return False
        return self.settings.config.is_exactly_once and plugin.kind == "source"

    def _needs_fencing(self, name: str) -> bool:
        return name in self.storage.configs.unfenced and self._is_transactional(name)

    async def _fence(self, name: str) -> None:
        """Fence the producers of a source's earlier tasks, whose work may have moved to a task with another ID."""
        configs = self.storage.configs
        before, tasks = configs.fenced_tasks.get(name, 0), configs.tasks.get(name, ())
        try:
            texts = await self.resolve(name, configs.connectors[name])
        except ValueError:
            return  # the connector has failed with the same error
        # If there was and still is only one task, its producer fences its predecessor, so no fencing is needed here.
        for number in range(0 if before == len(tasks) == 1 else before):
            transactional_id = f"{self.settings.config.group_id}-{TaskId(name, number)}"
            try:
                self.settings.check_login("producer", settings := self.settings.producer_settings(texts))
                producer = Producer(settings, transactional_id=transactional_id)
            except (ValueError, OSError) as error:
                log.error("%s: its tasks cannot start until its producer settings are fixed: %s", name, error)
                return
            async with producer:
                await producer.init_transactions()
        if configs.tasks.get(name, ()) is tasks:
            await self.storage.write_configs([fencing_record(name, len(tasks))])

    def _start_task(self, task: TaskId, config: Config) -> None:
        settings = self.settings.config
        run = self.tasks[task] = TaskRun(
            task,
            lambda: self._start_message(task, config),
            handle=self._handle,
            report=self._report,
            scrub=lambda trace: self._scrubbed(task.connector, config, trace),
            restarts=Restarts(restarts_max=settings.task_restarts_max, delay_ms=settings.task_restart_delay_ms),
            graceful_timeout_ms=settings.task_shutdown_graceful_timeout_ms,
        )
        self._task_configs[task] = config
        self._nursery.start_soon(run.run)

    async def _stop_tasks(self, tasks: list[TaskId]) -> None:
        async with trio.open_nursery() as nursery:
            for task in tasks:
                nursery.start_soon(self.tasks[task].stop)
        for task in tasks:
            del self.tasks[task], self._task_configs[task]

    async def _start_message(self, task: TaskId, config: Config) -> Message:
        """Build a task's start message. It contains secrets, so it must only be sent over the task's socket."""
        settings = self.settings
        texts, is_operator = await self.resolve(task.connector, config), self.access_of(config).is_operator
        consumer = settings.consumer_settings(texts, is_operator=is_operator)
        producer = settings.producer_settings(texts, is_operator=is_operator)
        is_sink = self.plugin_of(config).kind == "sink"
        settings.check_logins(texts, is_sink=is_sink, is_operator=is_operator)
        settings.config.check_topics(texts, is_sink=is_sink)
        if (member := self._members_of_groups.pop(task, None)) is not None:
            with suppress(ValueError, OSError):  # invalid client settings, which the task reports
                await remove_dead_member(consumer, *member)  # harmless if the member has already left
        message: dict[str, Any] = {
            "connector": task.connector,
            "task": task.task,
            "config": texts,
            "access": asdict(self.access_of(config)),
            "redaction": self._redaction(task.connector, config)._asdict(),
            "worker": settings.converter_settings(),
            "connection": settings.connection(texts, is_operator=is_operator),
            "producer": {"client.id": f"connector-producer-{task}", **producer},
            "consumer": {
                "client.id": f"connector-consumer-{task}",
                "group.id": f"connect-{task.connector}",
                **consumer,
            },
            "topic_creation": settings.config.topic_creation_enable,
            "is_distributed": settings.config.group_id is not None,
            "flush_interval_ms": settings.config.offset_flush_interval_ms,
            "loggers": self._loggers,
        }
        if self._is_transactional(task.connector):
            own = settings.config.connector_offsets_topic(texts)
            message |= {
                "transactional_id": f"{settings.config.group_id}-{task}",
                "offsets_topics": [*([own] if own else []), settings.config.offset_storage_topic],
            }
        return message

    async def replay(self, name: str, config: Config) -> Message:
        """Replay a connector's dead letters within the time limit. Return as `run_replay`, or raise `ValueError`."""
        settings, access = self.settings, self.access_of(config)
        texts = await self.resolve(name, config)
        start: dict[str, Any] = {
            "config": texts,
            "access": asdict(access),
            "redaction": self._redaction(name, config)._asdict(),
            "worker": settings.converter_settings(),
            "connection": settings.connection(texts, is_operator=access.is_operator),
            "producer": settings.producer_settings(texts, is_operator=access.is_operator),
            "consumer": settings.consumer_settings(texts, is_operator=access.is_operator),
            "loggers": self._loggers,
        }
        for client in ("consumer", "producer"):
            settings.check_login(client, start[client])
        with trio.move_on_after(settings.config.replay_timeout_ms / 1000):
            return await run_replay(start)
        text = f"the replay was stopped after {settings.config.replay_timeout_ms} ms ({REPLAY_TIMEOUT})"
        return {"status": 500, "error": f"{text}: repeat it to continue, or use `ottla connect replay FILE`"}

    async def _handle(self, task: TaskId, message: Message) -> Message | None:
        """Handle a request or notification from a task."""
        if (topics := message.get("topics")) is not None:
            await self._on_topics(task, topics)
            return None
        if (member := message.get("member")) is not None:
            self._members_of_groups[task] = member[0], member[1]
            return None
        kind = "read_offsets" if "read_offsets" in message else "write_offsets"
        config, request = self._task_configs[task], message[kind]
        try:
            if kind == "read_offsets":
                source = await self.source_of(task.connector, config)
                return {"response": kind, "offsets": await self.storage.resume(task, source, request["cluster_id"])}
            own = await self.offsets_topic_of(task.connector, config)
            await self.storage.commit(task, request["offsets"], own, request["topic_ids"])
            return {"response": kind}
        except ConnectError as error:
            return {"response": kind, "error": str(error), "is_retriable": isinstance(error, RetriableError)}
        except (KafkaError, OSError, ValueError) as error:
            return {"response": kind, "error": f"offsets cannot be {kind[:-8]}: {error}"}

    async def _on_topics(self, task: TaskId, topics: list[str]) -> None:
        known = self.storage.statuses.topics.get(task.connector, {})
        if self.settings.config.topic_tracking_enable and (new := [t for t in topics if t not in known]):
            seen_ms = time.time_ns() // 1_000_000
            await self._write_statuses([topic_record(t, task.connector, task.task, seen_ms) for t in new])

    # statuses

    async def _report(self, subject: str | TaskId, state: State, trace: str | None) -> None:
        status = Status(
            state=state,
            worker_id=self.worker_id,
            generation=self.generation,
            trace=trace,
            version=self._version(subject.connector if isinstance(subject, TaskId) else subject),
        )
        async with self._reporting:
            self._reported[subject] = status
            await self._write_statuses([status_record(subject, status)])

    async def _write_statuses(self, records: list[StorageRecord]) -> None:
        """Write status records, retrying for as long as the brokers are unavailable."""
        while True:
            try:
                await self.storage.write_statuses(records)
                return
            except KafkaError as error:
                log.warning("retrying the write of statuses: %s", error)
                await trio.sleep(RETRY_S)

    def _version(self, name: str) -> str:
        try:
            config = self.storage.configs.connectors[name]
            with self.access_of(config).applied():
                return self.plugin_of(config).version
        except (KeyError, UnknownPlugin):
            return version_of("ottla")

    async def set_level(self, logger: str, level: str) -> None:
        """Set a log level on this worker and its tasks."""
        set_level(logger, level)
        self._loggers[logger] = level
        for run in list(self.tasks.values()):
            await run.send({"loggers": {logger: level}})


async def _first(wait: Any, scope: trio.CancelScope) -> None:
    await wait()
    scope.cancel()
