"""Clients for the source and target clusters: topic synchronization, consumption and offset translation."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from typing import Any, Final, NamedTuple

from ottla._common.position import Position
from ottla.client import (
    EARLIEST,
    LATEST,
    Admin,
    Consumer,
    NewTopic,
    OffsetAndMetadata,
    ResourceType,
    TopicPartition,
    TopicView,
)
from ottla.client.lowlevel import CONSUMER, check_positions, create_service_topic, create_synced
from ottla.connect.api import ConnectError
from ottla.connect.connectors.mirror.config import MirrorConfig, matches
from ottla.connect.connectors.mirror.offsets import OffsetMap, TopicIds
from ottla.connect.connectors.mirror.settings import SIZE_LIMIT, Settings, changes_for, limit, values_of
from ottla.connect.runtime.clients import connection_settings, open_admin
from ottla.errors import ErrorCode, KafkaError

log = logging.getLogger("ottla.connect.mirror")

COMPACTED: Final = {"cleanup.policy": "compact"}


class TopicReplaced(ConnectError):
    """A source topic was deleted or re-created while it was being read."""


class Checkpoint(NamedTuple):
    """A group's committed offset in both clusters."""

    upstream: int
    downstream: OffsetAndMetadata


class Both(NamedTuple):
    """The effective settings of a topic and of its copy."""

    source: Settings
    target: Settings


@contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except KafkaError as error:
        if error.code not in (ErrorCode.INVALID_CONFIG, ErrorCode.POLICY_VIOLATION):
            raise
        remedy = "config.properties.exclude can exclude a setting"
        raise KafkaError(error.code, f"{error} ({remedy})") from error


def deleted_text(partition: TopicPartition, offsets: range) -> str:
    return f"the source deleted offsets {offsets[0]} to {offsets[-1]} of {partition} before they were copied"


def id_of(view: TopicView | None) -> str | None:
    return None if view is None or view.topic_id is None else str(view.topic_id)


async def offsets_of(admin: Admin, partitions: Collection[TopicPartition], which: int) -> dict[TopicPartition, int]:
    """Return the EARLIEST or LATEST offsets. LATEST includes open transactions."""
    return {p: at.offset for p, at in (await admin.offsets.list_offsets(dict.fromkeys(partitions, which))).items()}


class Clusters:
    """The source and target clusters of a mirror. All methods can raise KafkaError."""

    def __init__(self, config: MirrorConfig) -> None:
        self.config, self.runs = config, OffsetMap()
        self.ids: dict[str, TopicIds] = {}
        """By source topic. `partitions` updates the source's ids, and `sync_topics` the target's."""
        self.settings: dict[str, Both] = {}
        """By source topic, as of the last time that `sync_topics` copied them."""
        self._assigned_ids: dict[str, str | None] = {}

    async def open_source(self, stack: AsyncExitStack) -> None:
        settings = {name: text for name, text in self.config.source_cluster.items() if name in CONSUMER}
        settings["bootstrap.servers"] = self.config.source_cluster_bootstrap_servers
        # Set the protocol explicitly, so that the target's credentials in OTTLA_CLIENT_CONFIG are not used.
        settings.setdefault("security.protocol", "PLAINTEXT")
        settings.pop("group.id", None)
        fixed = {"isolation.level": "read_committed", "auto.offset.reset": "none", "allow.auto.create.topics": "false"}
        self.source = await stack.enter_async_context(open_admin(settings))
        self.consumer = await stack.enter_async_context(Consumer(settings | fixed))

    async def open_target(self, stack: AsyncExitStack, settings: Mapping[str, str]) -> None:
        common = connection_settings(settings)
        self.target = await stack.enter_async_context(Admin(common))
        reader = Consumer(common, isolation_level="read_committed", auto_offset_reset="earliest")
        self._runs_reader = await stack.enter_async_context(reader)

    async def make_topic(self, name: str, partitions: int, configs: Mapping[str, str]) -> None:
        """Create a topic in the target, unless it exists."""
        topic = NewTopic(
            name=name, partitions=partitions, replication_factor=self.config.replication_factor, configs=configs
        )
        try:
            with _explained():
                await create_synced(partial(create_service_topic, self.target), topic, "a mirror connector")
        except KafkaError as error:
            if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                raise

    async def partitions(self) -> list[TopicPartition]:
        """Return the source partitions to replicate, in order."""
        views = [view for view in await self.source.topics.list_topics() if self.config.copies(view.name)]
        self.ids |= {view.name: self.ids.get(view.name, TopicIds())._replace(source=id_of(view)) for view in views}
        return [TopicPartition(view.name, number) for view in views for number in sorted(view.partitions)]

    async def sync_topics(self, partitions: Collection[TopicPartition]) -> None:
        """Create these partitions in the target, and copy the settings of their topics."""
        existing = {view.name: len(view.partitions) for view in await self.target.topics.list_topics()}
        for topic, last in dict(sorted(partitions)).items():
            remote = self.config.remote(topic)
            if remote not in existing:
                source = await self.source.configs.describe(ResourceType.TOPIC, topic)
                await self.make_topic(remote, last + 1, self._included(changes_for(source, [], is_new=True)))
                continue
            if existing[remote] > last + 1:
                text = "%s has %d partitions in the source, but %s has %d: producers would map keys differently"
                log.warning(text, topic, last + 1, remote, existing[remote])
            if existing[remote] <= last:
                try:
                    await self.target.topics.set_partition_count(remote, last + 1)
                except KafkaError as error:
                    # that code means another task added the partitions
                    if error.code is not ErrorCode.INVALID_PARTITIONS:
                        raise
        topics = {self.config.remote(partition.topic): partition.topic for partition in partitions}
        for view in await self.target.network.retrying(partial(self.target.topics.describe, topics.keys())):
            self.ids[topics[view.name]] = self.ids[topics[view.name]]._replace(target=id_of(view))
            if self.config.sync_topic_configs_enabled or view.name not in existing:
                await self._sync_settings(topics[view.name], is_new=view.name not in existing)

    async def _sync_settings(self, topic: str, *, is_new: bool) -> None:
        remote, configs = self.config.remote(topic), self.target.configs
        source = await self.source.configs.describe(ResourceType.TOPIC, topic)
        target = await self.target.network.retrying(partial(configs.describe, ResourceType.TOPIC, remote))
        if changes := self._included(changes_for(source, target, is_new=is_new)):
            with _explained():
                await configs.alter(ResourceType.TOPIC, remote, changes)
        here, there = values_of(source), values_of(target) | changes
        if topic not in self.settings and limit(here, SIZE_LIMIT) < limit(there, SIZE_LIMIT):
            text = "%s does not get retention.bytes=%s, under which it could delete records that the source retains"
            log.info(text, remote, here[SIZE_LIMIT])
        self.settings[topic] = Both(here, there)

    def _included(self, settings: Mapping[str, str]) -> dict[str, str]:
        return {
            name: text for name, text in settings.items() if not matches(self.config.config_properties_exclude, name)
        }

    async def assign(self, positions: Mapping[TopicPartition, Position | None]) -> dict[TopicPartition, range]:
        """Assign these partitions, and seek new ones to their positions (None for the earliest).

        Returns:
            The offsets that are skipped because the source has deleted them.

        Raises:
            ConnectError: A position is not in the history of its source partition.
        """
        kept = [p for p in self.consumer.positions() if self._assigned_ids[p.topic] == self.ids[p.topic].source]
        new = {partition: at for partition, at in positions.items() if partition not in kept}
        remedy = "Exclude the topic, or delete its copy and reset the offsets to copy it again"
        for found in (await check_positions(self.source.network, {p: at for p, at in new.items() if at})).values():
            raise ConnectError(f"in the source, {found.reason}. {remedy}")
        starts, ends = await offsets_of(self.source, new, EARLIEST), await offsets_of(self.source, new, LATEST)
        deleted = {}
        for partition, offset in sorted((partition, at.offset) for partition, at in new.items() if at):
            if offset > ends[partition]:
                raise ConnectError(
                    f"{partition} ends at {ends[partition]} in the source, and was copied up to {offset}: "
                    f"it was truncated or re-created. {remedy}"
                )
            if offset < starts[partition]:
                deleted[partition] = range(offset, starts[partition])
        await self.consumer.assign(kept)  # discards the state of re-created topics
        await self.consumer.assign(list(positions))
        self._assigned_ids = {partition.topic: self.ids[partition.topic].source for partition in positions}
        for partition, stored in new.items():
            at = Position(starts[partition]) if stored is None or partition in deleted else stored
            self.consumer.seek(partition, at.offset, leader_epoch=at.leader_epoch)
        return deleted

    async def poll(self, records_max: int) -> list[Any]:
        """Return the next records of the assigned partitions.

        The consumer fetches by topic name, so the ids are checked after each fetch.

        Raises:
            TopicReplaced: The assignment was dropped, with the fetched records. Call `partitions` and `assign` again.
        """
        try:
            records = await self.consumer.poll(200, max_records=records_max)
        except KafkaError:
            await self.check_ids()
            raise
        if records:
            await self.check_ids({record.topic for record in records})
        return records

    async def check_ids(self, topics: Collection[str] | None = None) -> None:
        """Raise `TopicReplaced` if one of these topics (default: all assigned) is not the one that was assigned."""
        topics, view = self._assigned_ids.keys() if topics is None else topics, self.source.network.view
        try:
            await self.source.network.refresh(topics)
            if replaced := sorted(t for t in topics if id_of(view.topics.get(t)) != self._assigned_ids[t]):
                raise TopicReplaced(f"{', '.join(replaced)} was deleted or re-created in the source during the copy")
        except (KafkaError, TopicReplaced):
            await self.consumer.assign([])  # the consumer's positions are past records that will not be copied
            raise

    async def read_runs(self) -> None:
        """Bring `runs` up to date with its topic."""
        reader, partition = self._runs_reader, TopicPartition(self.config.runs_topic, 0)
        if not reader.assignment():
            await self.make_topic(partition.topic, 1, COMPACTED)
            await reader.assign([partition])
        end = (await offsets_of(self.target, [partition], LATEST))[partition]
        while (reader.position(partition) or 0) < end:
            for record in await reader.poll(100):
                if record.key and record.value:
                    self.runs.replay(record.key, record.value)

    async def checkpoints(self) -> dict[str, dict[TopicPartition, Checkpoint]]:
        """Return the translated offsets of each group, by target partition."""
        config, found = self.config, dict[str, dict[TopicPartition, Checkpoint]]()
        existing = {(v.name, n): id_of(v) for v in await self.target.topics.list_topics() for n in v.partitions}
        for listed in await self.source.groups.list_groups():
            group = listed.group_id
            if (
                listed.kind.lower() == "share"
                or matches(config.groups_exclude, group)
                or not matches(config.groups, group)
            ):
                continue
            for partition, at in (await self.source.offsets.committed(group, None)).items():
                remote = TopicPartition(config.remote(partition.topic), partition.partition)
                if config.copies(partition.topic) and remote in existing:
                    is_same = self.runs.ids(partition).target in (None, existing[remote])
                    offset = self.runs.translate(partition, at.offset) if is_same else 0
                    downstream = OffsetAndMetadata(offset, metadata=at.metadata)
                    found.setdefault(group, {})[remote] = Checkpoint(at.offset, downstream)
        return found

    async def sync_group(self, group: str, checkpoints: Mapping[TopicPartition, Checkpoint]) -> bool:
        """Commit the offsets in the target, never backwards. Return False if the group has active members there."""
        there = await self.target.offsets.committed(group, None)
        ahead = {p: at for p, (_, at) in checkpoints.items() if p not in there or at.offset > there[p].offset}
        try:
            if ahead:
                await self.target.groups.set_offsets(group, ahead)
        except KafkaError as error:
            if error.code is not ErrorCode.UNKNOWN_MEMBER_ID:
                raise
            return False
        return True
