"""The operations of the REST API: validate, write, and return the resulting state."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

import trio

from ottla.client import Admin, OffsetAndMetadata, TopicPartition
from ottla.connect.api import ConnectError
from ottla.connect.errors import RestError, bad_request, not_found
from ottla.connect.plugins import UnknownPlugin
from ottla.connect.runtime.clients import open_admin
from ottla.connect.runtime.storage import Source
from ottla.connect.runtime.worker import Worker
from ottla.connect.secrets import check_submission, json_without_provided, masked, with_stored_secrets, without_provided
from ottla.connect.settings import USER, read_config
from ottla.connect.tasks import resolved
from ottla.connect.validation import reject_invalid
from ottla.connect.worker.codec import TaskId
from ottla.connect.worker.configs import (
    Config,
    TargetState,
    connector_records,
    deletion_records,
    restart_record,
    target_record,
    task_records,
)
from ottla.connect.worker.statuses import State, Status, topic_record
from ottla.errors import ErrorCode, KafkaError

Json = dict[str, Any]
Offsets = Sequence[tuple[Mapping[str, Any], Mapping[str, Any] | None]]
VALIDATION_TIMEOUT_S: Final = 60.0


class Operations:
    """The REST operations. Writes are serialized. Any method may raise `RestError` or `KafkaError`."""

    def __init__(self, worker: Worker) -> None:
        self._worker, self._storage = worker, worker.storage
        self._lock = trio.Lock()

    @property
    def names(self) -> list[str]:
        return list(self._storage.configs.connectors)

    def config(self, name: str) -> Config:
        found = self._storage.configs.connectors.get(name)
        if found is None:
            raise not_found(name)
        return found

    def info(self, name: str, tasks: int | None = None) -> Json:
        """Return `{name, config, tasks, type}`."""
        config = self.config(name)
        count = len(self._storage.configs.tasks.get(name, ())) if tasks is None else tasks
        return {
            "name": name,
            "config": self._masked(config),
            "tasks": [{"connector": name, "task": number} for number in range(count)],
            "type": self.type_of(config),
        }

    def _masked(self, config: Config) -> dict[str, str]:
        return self._worker.access_of(config).call(masked, config)

    def type_of(self, config: Config) -> str:
        try:
            return self._worker.plugin_of(config).kind
        except UnknownPlugin:
            return "unknown"

    # statuses

    def status(self, name: str) -> Json:
        status = self._storage.statuses.connectors.get(name)
        if status is None:
            raise RestError(404, f"No status found for connector {name}")
        return {
            "name": name,
            "connector": _state(status),
            "tasks": [{"id": task.task} | _state(found) for task, found in self._storage.statuses.tasks_of(name)],
            "type": self.type_of(self._storage.configs.connectors.get(name, {})),
        }

    def task_status(self, name: str, number: int) -> Json:
        status = self._storage.statuses.tasks.get(TaskId(name, number))
        if status is None:
            raise RestError(404, f"No status found for task {name}-{number}")
        return {"id": number} | _state(status)

    async def set_target(self, name: str, target: TargetState) -> None:
        async with self._lock:
            if name not in self._storage.configs.connectors:
                raise RestError(404, f"Unknown connector {name}")
            first = task_records(name, []) if target is TargetState.STOPPED else []
            await self._storage.write_configs([*first, target_record(name, target)])

    async def restart(self, name: str, *, include_tasks: bool, only_failed: bool) -> Json | None:
        """Request a restart. Return the expected status, or None for a plain restart of the connector instance."""
        if name not in self._storage.configs.connectors:
            raise RestError(404, f"Unknown connector: {name}")
        response = None
        if include_tasks or only_failed:
            response = self.status(name)

            def restarts(part: Json) -> bool:
                return part["state"] in ("FAILED", *(() if only_failed else ("RUNNING",)))

            for part in (response["connector"], *(response["tasks"] if include_tasks else ())):
                if restarts(part):
                    part["state"] = State.RESTARTING.value
                    part.pop("trace", None)
        record = restart_record(name, include_tasks=include_tasks, only_failed=only_failed)
        await self._storage.write_configs([record])
        return response

    async def restart_task(self, name: str, number: int) -> None:
        tasks = self._storage.configs.tasks.get(name, ())
        if name not in self._storage.configs.connectors:
            raise RestError(404, f"Unknown connector: {name}")
        if number >= len(tasks):
            raise RestError(404, f"Unknown task: {name}-{number}")
        if run := self._worker.tasks.get(TaskId(name, number)):
            await run.restart()

    # configurations

    async def create(self, name: str, config: Config, target: TargetState | None, *, user: str | None = None) -> Json:
        async with self._lock:
            if name in self._storage.configs.connectors:
                raise RestError(409, f"Connector {name} already exists")
            check_submission(config, {}, user)
            config = with_stored_secrets(config, {})
            await self._check(config)
            await self._storage.write_configs(connector_records(name, config, target))
            return self.info(name, tasks=0)

    async def put(self, name: str, config: Config, *, user: str | None = None) -> tuple[bool, Json]:
        """Create or update a connector. Return whether it is new, and its info. For `user`, see `check_submission`."""
        async with self._lock:
            old = self._storage.configs.connectors.get(name)
            check_submission(config, old or {}, user)
            config = with_stored_secrets(config, old or {})
            await self._check(config)
            await self._storage.write_configs(connector_records(name, config))
            return old is None, self.info(name)

    async def patch(self, name: str, changes: Mapping[str, str | None], *, user: str | None = None) -> Json:
        merged = {**self._masked(self.config(name)), **changes}
        return (await self.put(name, {k: v for k, v in merged.items() if v is not None}, user=user))[1]

    async def _check(self, config: Config) -> None:
        with trio.move_on_after(VALIDATION_TIMEOUT_S):
            await trio.to_thread.run_sync(
                reject_invalid,
                config,
                self._worker.settings.texts,
                self._worker.settings.config.is_exactly_once,
                abandon_on_cancel=True,
            )
            if config.get(USER):
                try:
                    texts = await trio.to_thread.run_sync(resolved, config, self._worker.settings.texts)
                    await self._worker.logins.check(texts)
                except ValueError as error:
                    raise bad_request(f"Connector configuration is invalid: {error}") from None
            return
        raise RestError(500, "the validation of the connector's configuration timed out")

    async def delete(self, name: str) -> None:
        async with self._lock:
            self.config(name)
            await self._storage.write_configs(deletion_records(name))

    def tasks(self, name: str) -> list[Json]:
        # Show the config provider reference instead of the task's value, which may be part of a provided list.
        stored = self.config(name)
        references = {key: text for key, text in self._masked(stored).items() if "${" in stored[key]}
        shown = [self._masked(config) for config in self._storage.configs.tasks.get(name, ())]
        shown = [{key: references.get(key, text) for key, text in config.items()} for config in shown]
        return [{"id": {"connector": name, "task": i}, "config": config} for i, config in enumerate(shown)]

    # topics

    async def topics(self, name: str) -> Json:
        if not self._worker.settings.config.topic_tracking_enable:
            raise RestError(403, "Topic tracking is disabled.")
        topics = list(self._storage.statuses.topics.get(name, {}))
        return {name: {"topics": await self._without_provided(name, topics)}}

    async def _without_provided(self, name: str, content: list[Any]) -> Any:
        config = self._storage.configs.connectors.get(name, {})
        if not any("${" in text for text in config.values()) and not self._worker.has_used_providers(name):
            return content
        return json_without_provided(content, await self._worker.refresh_provided(name))

    async def reset_topics(self, name: str) -> None:
        settings = self._worker.settings.config
        if not (settings.topic_tracking_enable and settings.topic_tracking_allow_reset):
            raise RestError(403, "Topic tracking reset is disabled.")
        topics = list(self._storage.statuses.topics.get(name, {}))
        await self._storage.write_statuses([topic_record(topic, name, 0, None) for topic in topics])

    # offsets

    def _is_sink(self, name: str) -> bool:
        return self._worker.plugin_of(self.config(name)).kind == "sink"

    def _group(self, name: str) -> str:
        return self.config(name).get("consumer.override.group.id", f"connect-{name}")

    async def _admin(self, name: str) -> Admin:
        """Create a client with a sink's own login: the connector chooses its group, so the worker's would be abused."""
        config, worker = self.config(name), self._worker
        try:
            texts, is_operator = await worker.resolve(name, config), worker.access_of(config).is_operator
            settings = worker.settings.consumer_settings(texts, is_operator=is_operator)
            worker.settings.check_login("consumer", settings)
            return open_admin(settings)
        except (ValueError, OSError) as error:
            raise RestError(500, without_provided(str(error), worker.provided(name))) from error

    @asynccontextmanager
    async def _source(self, name: str) -> AsyncIterator[Source]:
        """Yield a source for the storage. Errors may quote its client settings, so provided values are hidden."""
        try:
            yield await self._worker.source_of(name, self.config(name))
        except (ConnectError, KafkaError, OSError, ValueError) as error:
            reason = without_provided(str(error), self._worker.provided(name))
            raise RestError(500, f"the offsets of {name} cannot be accessed: {reason}") from error

    async def offsets(self, name: str) -> Json:
        if not self._is_sink(name):
            async with self._source(name) as source:
                found = [{"partition": p, "offset": o} for p, o in await self._storage.offsets_of(source)]
            return {"offsets": await self._without_provided(name, found)}
        async with await self._admin(name) as admin:
            committed = await admin.offsets.committed(self._group(name), None)
        found = [
            {
                "partition": {"kafka_topic": place.topic, "kafka_partition": place.partition},
                "offset": {"kafka_offset": at.offset},
            }
            for place, at in sorted(committed.items())
        ]
        return {"offsets": await self._without_provided(name, found)}

    def _check_stopped(self, name: str) -> None:
        self.config(name)
        configs, statuses = self._storage.configs, self._storage.statuses
        if configs.target(name) is not TargetState.STOPPED or statuses.tasks_of(name):
            raise bad_request("Connectors must be in the STOPPED state before their offsets can be modified.")

    async def alter_offsets(self, name: str, offsets: Offsets) -> str:
        async with self._lock:
            self._check_stopped(name)
            if self._is_sink(name):
                await self._alter_sink(name, offsets)
            else:
                await self._alter_source(name, offsets)
        return "The offsets for this connector have been altered successfully"

    async def reset_offsets(self, name: str) -> str:
        async with self._lock:
            self._check_stopped(name)
            if not self._is_sink(name):
                async with self._source(name) as source:
                    known = await self._storage.offsets_of(source)
                await self._alter_source(name, [(partition, None) for partition, _ in known])
            else:
                async with await self._admin(name) as admin:
                    try:
                        await admin.groups.delete(self._group(name))
                    except KafkaError as error:
                        if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:
                            raise
        return "The offsets for this connector have been reset successfully"

    async def _alter_source(self, name: str, offsets: Offsets) -> None:
        config, worker = self.config(name), self._worker

        def check(texts: Mapping[str, str]) -> None:
            connector = worker.plugin_of(config).load()
            made = connector(read_config(connector.config_type, texts))
            for partition, offset in offsets:
                made.check_offset(partition, offset)

        try:
            await trio.to_thread.run_sync(worker.access_of(config).call, check, await worker.resolve(name, config))
        except Exception as error:
            reason = without_provided(str(error), worker.provided(name))
            raise RestError(500, f"the connector rejected the offsets: {reason}") from error
        async with self._source(name) as source:
            await self._storage.alter(source, offsets)

    async def _alter_sink(self, name: str, offsets: Offsets) -> None:
        setting: dict[TopicPartition, OffsetAndMetadata] = {}
        dropped: list[TopicPartition] = []
        for partition, offset in offsets:
            place = _kafka_partition(partition)
            if offset is None:
                dropped.append(place)
            else:
                setting[place] = OffsetAndMetadata(_number(offset, "kafka_offset"))
        async with await self._admin(name) as admin:
            try:
                await admin.topics.describe({place.topic for place in setting})
                if setting:
                    await admin.groups.set_offsets(self._group(name), setting)
                if dropped:
                    await admin.groups.delete_offsets(self._group(name), dropped)
            except KafkaError as error:
                raise RestError(500, f"Failed to alter consumer group offsets for connector {name}: {error}") from error


def _kafka_partition(partition: Mapping[str, Any]) -> TopicPartition:
    if partition.keys() != {"kafka_topic", "kafka_partition"}:
        raise bad_request(
            f"The partition of a sink has the keys kafka_topic and kafka_partition, and not {json.dumps(partition)}"
        )
    return TopicPartition(str(partition["kafka_topic"]), _number(partition, "kafka_partition"))


def _number(value: Mapping[str, Any], key: str) -> int:
    """Return a non-negative integer, given as a number or a string."""
    text = str(value.get(key))
    if value.keys() < {key} or not text.isdecimal():
        raise bad_request(f"{key} must be a non-negative integer, not {json.dumps(value.get(key))}")
    return int(text)


def _state(status: Status) -> Json:
    found = {"state": status.state.value, "worker_id": status.worker_id, "version": status.version}
    return found | ({"trace": status.trace} if status.trace is not None else {})
