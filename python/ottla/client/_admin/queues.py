"""Administration of job queues."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, overload

from ottla._common import queues
from ottla._common.queues import BACKOFF_MS, GROUP_OPTIONS, MAX_BACKOFF_MS, MAX_BYTES
from ottla._common.topics import SYNC_ENABLE, SYNC_REQUIRED_BY, check_topic_name
from ottla._protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from ottla._protocol.versions import ApiKey
from ottla.client._admin.arguments import checks_names, for_each, names_of
from ottla.client._admin.configs import ResourceType
from ottla.client._admin.group_descriptions import SHARE
from ottla.client._admin.queue_descriptions import QueueDescription, describe_queue, queue_bytes
from ottla.client._admin.redrive import Redriven, latest_letters, redrive
from ottla.client._admin.service_topics import create_service_topic
from ottla.client._admin.topics import NewTopic
from ottla.client._producer.dead_letters import DEAD_LETTER_TOPIC
from ottla.client._results import check
from ottla.errors import AuthorizationError, ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import ConsumerRecord
    from ottla.client._admin.parts import AdminParts
    from ottla.client._base import Client

REPLICAS: Final = 3
_DEAD_LETTERS: Final = "errors.deadletterqueue.topic.name"
_SAFE_GROUP: Final = {
    "share.auto.offset.reset": "earliest",
    "share.isolation.level": "read_committed",
    "errors.deadletterqueue.copy.record.enable": "true",
    "ottla.deadletterqueue.copy.headers.enable": "true",
    "ottla.share.assign.all.partitions": "true",
}
_DEAD_LETTER_CONFIGS: Final = {
    **DEAD_LETTER_TOPIC,
    "errors.deadletterqueue.group.enable": "true",
    "cleanup.policy": "delete",
    "retention.bytes": "-1",
    "retention.ms": "-1",
    "unclean.leader.election.enable": "false",
}


@checks_names
class QueuesClient:
    """`admin.queues`: job queues, which only Ottla's brokers have.

    A queue `NAME` consists of the topic `NAME`, the share group `NAME`, the topic `NAME.delayed` for jobs that are not
    due yet, and the dead-letter topic `dlq.NAME`.
    """

    def __init__(self, admin: AdminParts, client: Client) -> None:
        self._admin, self._client, self._network = admin, client, admin.network

    async def create(
        self,
        name: str,
        *,
        partitions: int = 1,
        replication_factor: int | None = None,
        max_attempts: int | None = None,
        backoff_ms: int = BACKOFF_MS,
        max_backoff_ms: int = MAX_BACKOFF_MS,
        lock_duration_ms: int | None = None,
        max_bytes: int = MAX_BYTES,
        if_not_exists: bool = False,
        convert: bool = False,
        validate_only: bool = False,
    ) -> bool:
        """Create a queue. If this is interrupted, calling it again completes the queue.

        Args:
            name: The name of the queue, of its topic and of its share group.
            partitions: Any number of workers share one partition. More partitions spread the load over brokers.
            replication_factor: By default 3, or the number of brokers if that is lower. With 3 or more, at least two
                replicas must be in sync.
            max_attempts: The number of deliveries after which a job becomes a dead letter. The brokers' default is 5.
            backoff_ms: The wait before a job's second attempt. It doubles with each attempt, and has jitter.
            max_backoff_ms: The value at which the wait stops doubling.
            lock_duration_ms: The time after which the jobs of a dead worker are redelivered. The brokers' default is
                30 s. A live worker renews its locks, so this does not limit how long a job may run.
            max_bytes: The size of unfinished and delayed jobs at which the queue rejects producers. The default
                is 10 GiB, and -1 means no limit.
            if_not_exists: Leave an existing queue as it is, instead of raising. That needs only `Describe` on it.
            convert: Turn an existing topic of this name into the queue. Its records become jobs.
            validate_only: Check the request without applying it.

        Returns:
            Whether the queue was created.

        Raises:
            KafkaError: `TOPIC_ALREADY_EXISTS` if the queue exists, or a topic or another type of group has one of its
                names. `INVALID_CONFIG` if a value is out of the brokers' bounds, or the brokers have no queues.
        """
        delayed, dead = queues.delay_topic(name), queues.dead_letter_topic(name)
        for topic in name, delayed:
            check_topic_name(topic)
        await self._network.refresh([name, delayed, dead])
        found = {topic for topic in (name, delayed, dead) if topic in self._network.view.topics}
        try:
            marks = await self._topic_settings(found & {name, delayed})
        except AuthorizationError:
            if if_not_exists and {name, delayed} <= found:
                return False
            raise
        is_queue = bool(marks.get(name, {}).get(queues.QUEUE_GROUP))
        if delayed in found and marks[delayed].get(queues.DELAY_TARGET) != name:
            raise KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"the queue {name} needs the name of the topic {delayed}")
        of_letters = {**_DEAD_LETTER_CONFIGS, SYNC_ENABLE: "true", SYNC_REQUIRED_BY: f"the queue {name}"}
        letters = NewTopic(name=dead, partitions=1, configs=of_letters)
        replicas, is_repaired = replication_factor, False
        if name in found:
            replicas = replicas or len(self._network.view.topics[name].partitions[0].replicas)
        lacks_letters = self._network.view.errors.get(dead) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        if is_queue and lacks_letters and not validate_only:
            with suppress(AuthorizationError):  # a sender can do without it
                is_repaired = await self._create_topic(letters, replicas)
        if is_queue and delayed in found:
            if if_not_exists or is_repaired:
                return is_repaired
            raise KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"the queue {name} already exists")
        if name in found and not (is_queue or convert):
            text = f"{name} is a topic, not a queue: `ottla queues create {name} --convert` makes its records jobs"
            raise KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, text)

        if not is_queue:
            configs = queues.queue_configs(name, max_bytes=max_bytes)
            values = zip(
                GROUP_OPTIONS.values(), (max_attempts, backoff_ms, max_backoff_ms, lock_duration_ms), strict=True
            )
            settings = {**_SAFE_GROUP, **{key: None if value is None else str(value) for key, value in values}}
            topic_of_jobs = NewTopic(name=name, partitions=partitions, configs=configs)
            await self._validate(topic_of_jobs, settings, exists=name in found)
        if validate_only:
            missing = [
                NewTopic(name=topic, partitions=1, replication_factor=replicas or 1)
                for topic in (name, delayed, dead)
                if topic not in found
            ]
            await self._admin.topics.create(missing, validate_only=True)
            return False
        if not is_queue:
            if dead in found or not await self._create_topic(letters, replicas):
                await self._admin.configs.alter(ResourceType.TOPIC, dead, letters.configs)
            # The group comes before its topic, so that no worker can start at the end or discard a job.
            await self._admin.configs.alter(ResourceType.GROUP, name, {**settings, _DEAD_LETTERS: dead})
            if name in found:
                await self._admin.configs.alter(ResourceType.TOPIC, name, configs)
            elif not await self._create_topic(topic_of_jobs, replicas):
                # Another caller has created the queue meanwhile, or a producer the topic.
                await self._admin.configs.alter(ResourceType.TOPIC, name, configs)
        configs = queues.delay_topic_configs(name)
        is_new = await self._create_topic(
            NewTopic(name=delayed, partitions=queues.DELAY_PARTITIONS, configs=configs), replicas
        )
        await self._network.refresh_until_known([name, delayed], auto_create=False, timeout_ms=30_000)
        return is_new

    async def _validate(self, topic: NewTopic, settings: Mapping[str, str | None], *, exists: bool) -> None:
        """Check all settings before anything is created."""
        name = topic.name
        try:
            if exists:
                await self._admin.configs.alter(ResourceType.TOPIC, name, topic.configs, validate_only=True)
            else:
                await self._admin.topics.create([replace(topic, replication_factor=1)], validate_only=True)
        except KafkaError as error:
            if error.code is ErrorCode.INVALID_CONFIG and "Unknown topic config name: ottla." in str(error):
                raise KafkaError(error.code, "these brokers have no job queues, which need Ottla's") from error
            if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                raise
        await self._admin.configs.alter(ResourceType.GROUP, name, settings, validate_only=True)
        for group in await self._admin.groups.list_groups():
            if group.group_id == name and group.kind.lower() != SHARE:
                text = f"the queue needs the name of the {group.kind.lower()} group {name}: choose another name"
                raise KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"{text}, or delete that group")

    async def _create_topic(self, topic: NewTopic, replicas: int | None) -> bool:
        """Create a topic, or return False if it exists."""
        try:
            if replicas is None:
                await create_service_topic(self._admin, replace(topic, replication_factor=REPLICAS))
            else:
                await self._admin.topics.create([replace(topic, replication_factor=replicas)])
        except KafkaError as error:
            if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                raise
            return False
        return True

    async def _topic_settings(self, names: Collection[str], *, skip_failed: bool = False) -> dict[str, dict[str, str]]:
        """Return the queue settings of several topics. `skip_failed` omits those that it may not read."""
        keys = (queues.QUEUE_GROUP, queues.QUEUE_MAX_BYTES, queues.DELAY_TARGET)
        resources = tuple(
            DescribeConfigsResource(resource_type=ResourceType.TOPIC, resource_name=name, configuration_keys=keys)
            for name in sorted(names)
        )

        async def once() -> dict[str, dict[str, str]]:
            response = await self._network.send_any(
                ApiKey.DESCRIBE_CONFIGS, DescribeConfigsRequest(resources=resources)
            )
            for result in () if skip_failed else response.results:
                check(result, f"topic {result.resource_name!r}")
            return {
                result.resource_name: {c.name: c.value or "" for c in result.configs}
                for result in response.results
                if result.error_code is not ErrorCode.TOPIC_AUTHORIZATION_FAILED
            }

        return await self._network.retrying(once) if resources else {}

    async def _settings(self, name: str) -> dict[str, str]:
        """Return the topic settings of a queue. Raises `KafkaError` if there is no such queue."""
        await self._admin.topics.describe([name])
        settings = (await self._topic_settings([name]))[name]
        if not settings.get(queues.QUEUE_GROUP):
            text = f"{name} is a topic, not a queue: `ottla queues create {name} --convert` makes its records jobs"
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, text)
        return settings

    async def list_queues(self) -> list[str]:
        """Return the sorted names of the queues whose topics this client may describe.

        Raises:
            ConnectionLost: No broker responded.
        """
        return await self.among({topic.name for topic in await self._admin.topics.list_topics()})

    async def among(self, topics: str | Collection[str]) -> list[str]:
        """Like `list_queues`, given the names of all topics. Only those with a delay or dead-letter topic are checked.

        Raises:
            ConnectionLost: No broker responded.
        """
        topics = set(names_of(topics, "queues.among"))
        likely = [
            name for name in topics if queues.delay_topic(name) in topics or queues.dead_letter_topic(name) in topics
        ]
        settings = await self._topic_settings(likely, skip_failed=True)
        # Without DescribeConfigs, as for most workers, a delay topic is the only sign of a queue.
        guessed = [name for name in likely if name not in settings and queues.delay_topic(name) in topics]
        return sorted([*guessed, *(name for name, found in settings.items() if found.get(queues.QUEUE_GROUP))])

    @overload
    async def describe(self, name: str, *, timeout_ms: int = 10_000) -> QueueDescription: ...  # type: ignore[overload-overlap]
    @overload
    async def describe(self, name: Collection[str], *, timeout_ms: int = 10_000) -> list[QueueDescription]: ...
    async def describe(
        self, name: str | Collection[str], *, timeout_ms: int = 10_000
    ) -> QueueDescription | list[QueueDescription]:
        """Count a queue's jobs. The figures are read one after another, so a job that moves may count twice.

        Args:
            name: The queue, or several.
            timeout_ms: How long to wait for the figures. Those that are missing then are `None`.

        Returns:
            The figures that could be read, and the errors of the others. For several queues, a list in their order.

        Raises:
            KafkaError: `UNKNOWN_TOPIC_OR_PARTITION` or `INVALID_TOPIC_EXCEPTION` if there is no such queue.
        """
        found = await for_each(name, "queues.describe", partial(self._describe, timeout_ms=timeout_ms))
        return found[0] if isinstance(name, str) else found

    async def _describe(self, name: str, *, timeout_ms: int) -> QueueDescription:
        try:
            settings, errors = await self._settings(name), {}
        except AuthorizationError as error:
            await self._network.refresh(topics := {name, queues.delay_topic(name)})
            if not topics <= self._network.view.topics.keys():
                raise
            settings, errors = {queues.QUEUE_GROUP: name}, {"max_bytes": str(error)}
        found = await describe_queue(self._admin, name, settings, timeout_ms)
        return replace(found, errors={**found.errors, **errors})

    async def dead_letters(self, name: str, *, max_records: int = 20) -> list[ConsumerRecord]:
        """Read a queue's latest dead letters, without moving them. Reading stops early at 16 MiB.

        Returns:
            Records of `dlq.NAME`, oldest first. Their headers `__dlq.errors.*` have the reason and the attempts.

        Raises:
            KafkaError: The dead-letter topic cannot be read.
        """
        return await latest_letters(self._admin, name, max_records) if max_records > 0 else []

    async def redrive(self, name: str, *, only: tuple[int, int] | None = None) -> Redriven:
        """Move a queue's dead letters back into it, with their keys, values and headers, for a new round of attempts.

        It moves the letters that exist when it starts, until the queue is full. They are written in transactions with
        the progress, so an interrupted call can be repeated and moves each letter once. Other groups that read the
        topic see them too.

        Args:
            name: The queue.
            only: The partition and the offset of one dead letter, to move only that.

        Returns:
            How many letters were moved, and which could not be.

        Raises:
            KafkaError: There is no such queue or letter, `only` does not fit, or another redrive has taken over.
        """
        max_bytes = int((await self._settings(name)).get(queues.QUEUE_MAX_BYTES) or -1)

        async def free_bytes() -> float:
            return math.inf if max_bytes < 0 else max_bytes - await queue_bytes(self._admin, name)

        return await redrive(self._admin, self._client, str(name), only, free_bytes)

    async def delete(self, names: str | Collection[str]) -> None:
        """Delete one or more queues with their waiting, delayed and dead jobs. A group with members is kept.

        Raises:
            KafkaError: There is no such queue, or a topic could not be deleted. `errors` has the error of each such
                queue, by name. The others were deleted.
        """
        await for_each(names, "queues.delete", self._delete)

    async def _delete(self, name: str) -> None:
        group = (await self._settings(name))[queues.QUEUE_GROUP]
        await self._network.refresh([dead := queues.dead_letter_topic(name)])
        if dead in self._network.view.topics:
            await self._admin.topics.delete([dead])
        # This is the last topic, so that an interrupted deletion can be repeated. The controller adds the delay topic.
        await self._admin.topics.delete([name])
        if group == name:
            keys = [*_SAFE_GROUP, *GROUP_OPTIONS.values(), _DEAD_LETTERS]
            await self._admin.configs.alter(ResourceType.GROUP, name, dict.fromkeys(keys))
        for group_id in name, queues.redrive_group(name):
            with suppress(KafkaError):
                await self._admin.groups.delete(group_id)
