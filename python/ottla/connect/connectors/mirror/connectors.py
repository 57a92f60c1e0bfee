"""The three MirrorMaker 2 connectors (KIP-382), with its formats for source offsets, checkpoints and heartbeats."""

from __future__ import annotations

import logging
import struct
import time
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any, Final, TypeVar

import anyio

from ottla.client import Producer
from ottla.connect.api import (
    ConnectError,
    Connector,
    Header,
    Json,
    Position,
    RetriableError,
    Setting,
    SourceRecord,
    SourceTask,
    TopicPartition,
)
from ottla.connect.connectors.mirror.clusters import COMPACTED, Checkpoint, Clusters, TopicReplaced, deleted_text
from ottla.connect.connectors.mirror.config import MirrorConfig
from ottla.connect.connectors.mirror.retention import Retention
from ottla.connect.connectors.mirror.settings import PRODUCER_DEFAULTS
from ottla.errors import KafkaError

log = logging.getLogger("ottla.connect.mirror")

RAW: Final = "org.apache.kafka.connect.converters.ByteArrayConverter"
IDLE_S: Final = 0.2
C = TypeVar("C", bound=MirrorConfig)


def _string(text: str) -> bytes:
    return struct.pack(">h", len(data := text.encode())) + data


class _MirrorTask(SourceTask[C]):
    _due = float("-inf")

    async def start(self) -> None:
        self._clusters = Clusters(self.config)
        await self._clusters.open_source(self.context.resources)
        if self.context.client_settings is not None:
            await self._clusters.open_target(self.context.resources, self.context.client_settings)

    async def poll(self) -> Sequence[SourceRecord]:
        try:
            return await self._poll()
        except KafkaError as error:
            if error.retriable:
                raise RetriableError(str(error)) from error
            raise

    async def _poll(self) -> Sequence[SourceRecord]:
        raise NotImplementedError


@dataclass(frozen=True, kw_only=True)
class MirrorSourceConfig(MirrorConfig):
    task_count: Annotated[int, Setting("Set by the connector for its tasks.", importance="LOW")] = 1


class MirrorSourceTask(_MirrorTask[MirrorSourceConfig]):
    async def start(self) -> None:
        await super().start()
        # A separate producer writes the source-to-target offset mappings, so that they bypass the connector's
        # transforms.
        if self.context.client_settings is not None:
            self._producer = await self.context.resources.enter_async_context(Producer(self.context.client_settings))
        self._names: dict[tuple[str, int], tuple[str, Json]] = {}
        """The remote topic and the source partition of each partition that is read."""
        self._retention = Retention(self._clusters, partial(log.warning, "%s"))

    async def _refresh(self) -> None:
        config, clusters, offsets = self.config, self._clusters, {}
        partitions = await clusters.partitions()
        if self.context.client_settings is not None:
            await clusters.make_topic(config.runs_topic, 1, COMPACTED)
            await clusters.sync_topics(partitions)
        for partition in partitions:
            if (zlib.crc32(partition.topic.encode()) + partition.partition) % config.task_count == self.context.task:
                name = {
                    "cluster": config.source_cluster_alias,
                    "partition": partition.partition,
                    "topic": partition.topic,
                }
                self._names[partition] = config.remote(partition.topic), name
                stored, topic_id = self.context.offset(name), clusters.ids[partition.topic].source
                last = stored.get("offset")
                if stored.get("topic_id") not in (None, topic_id):
                    log.warning("%s was re-created in the source, and is copied from its beginning", partition)
                    last = None
                offsets[partition] = None if last is None else Position(last + 1, stored.get("leader_epoch", -1))
        for partition, deleted in (await clusters.assign(offsets)).items():
            log.error("%s", deleted_text(partition, deleted))
        if self.context.client_settings is not None:
            await self._retention.trim(offsets)
        self._due = anyio.current_time() + config.refresh_topics_interval_seconds

    async def _poll(self) -> Sequence[SourceRecord]:
        if anyio.current_time() >= self._due:
            await self._refresh()
        due, self._due = self._due, float("-inf")  # a failed poll may have dropped the assignment
        try:
            records = await self._clusters.poll(2_000)
        except TopicReplaced:
            return []
        self._due = due
        return [self._copy(record) for record in records]

    def _copy(self, record: Any) -> SourceRecord:
        remote, name = self._names[record.topic, record.partition]
        return SourceRecord(
            topic=remote,
            partition=record.partition,
            key=record.key,
            value=record.value,
            headers=tuple(Header(*header) for header in record.headers),
            timestamp_ms=record.timestamp_ms if record.timestamp_ms >= 0 else None,
            source_partition=name,
            source_offset={
                "offset": record.offset,
                "leader_epoch": record.leader_epoch,
                "topic_id": self._clusters.ids[record.topic].source,
            },
        )

    async def on_offsets_assigned(self, written: Sequence[tuple[SourceRecord, int]]) -> None:
        ids = self._clusters.ids
        copied = (
            (
                TopicPartition(topic, r.source_partition["partition"]),
                r.source_offset["offset"],
                at,
            )
            for r, at in written
            if r.source_offset is not None
            and r.source_offset["topic_id"] == ids[topic := r.source_partition["topic"]].source
        )
        runs = self._clusters.runs.on_copied(copied, ids)
        await (await self._producer.send_many(runs, topic=self.config.runs_topic)).wait()


class MirrorSource(Connector[MirrorSourceConfig]):
    """Copies topics from another Kafka cluster, with their partitions and settings."""

    config_type = MirrorSourceConfig
    task_type = MirrorSourceTask
    converter = RAW
    exactly_once = True
    producer_defaults = PRODUCER_DEFAULTS

    def task_configs(self, tasks_max: int) -> Sequence[Mapping[str, str]]:
        return [{"task.count": str(tasks_max)}] * tasks_max

    def check_offset(self, partition: Json, offset: Json | None) -> None:
        if offset is not None and (
            partition.keys() != {"cluster", "topic", "partition"} or type(offset.get("offset")) is not int
        ):
            raise ConnectError("a partition needs cluster, topic and partition; an offset needs an integer offset")


@dataclass(frozen=True, kw_only=True)
class MirrorCheckpointConfig(MirrorConfig):
    emit_checkpoints_interval_seconds: Annotated[int, Setting("How often offsets are translated.", minimum=1)] = 60
    sync_group_offsets_enabled: Annotated[bool, Setting("Commit the translated offsets for inactive groups.")] = False
    sync_group_offsets_interval_seconds: Annotated[
        int, Setting("How often group offsets are synced. The shorter of the two intervals applies.", minimum=1)
    ] = 60


class MirrorCheckpointTask(_MirrorTask[MirrorCheckpointConfig]):
    _emitted: Mapping[str, Mapping[TopicPartition, Checkpoint]] = {}

    async def _poll(self) -> Sequence[SourceRecord]:
        if anyio.current_time() < self._due or self.context.client_settings is None:
            await anyio.sleep(IDLE_S)
            return []
        config, clusters = self.config, self._clusters
        topic = config.replication_policy_separator.join([config.source_cluster_alias, "checkpoints", "internal"])
        await clusters.make_topic(topic, 1, COMPACTED)
        await clusters.read_runs()
        found, records = await clusters.checkpoints(), []
        for group, checkpoints in found.items():
            if config.sync_group_offsets_enabled:
                await clusters.sync_group(group, checkpoints)
            for partition, (upstream, at) in checkpoints.items() - self._emitted.get(group, {}).items():
                key = _string(group) + _string(partition.topic) + struct.pack(">i", partition.partition)
                value = struct.pack(">hqq", 0, upstream, at.offset) + _string(at.metadata)
                records.append(SourceRecord(topic=topic, partition=0, key=key, value=value))
        interval_s = min(config.emit_checkpoints_interval_seconds, config.sync_group_offsets_interval_seconds)
        self._emitted, self._due = found, anyio.current_time() + interval_s
        return records


class MirrorCheckpoint(Connector[MirrorCheckpointConfig]):
    """Translates the offsets of another cluster's consumer groups."""

    config_type = MirrorCheckpointConfig
    task_type = MirrorCheckpointTask
    converter = RAW


@dataclass(frozen=True, kw_only=True)
class MirrorHeartbeatConfig:
    source_cluster_alias: Annotated[str, Setting("The name of the other cluster.")] = "source"
    target_cluster_alias: Annotated[str, Setting("The name of the worker's cluster.")] = "target"
    emit_heartbeats_interval_seconds: Annotated[int, Setting("The time between heartbeats.", minimum=1)] = 1


class MirrorHeartbeatTask(SourceTask[MirrorHeartbeatConfig]):
    _due = float("-inf")

    async def poll(self) -> Sequence[SourceRecord]:
        if anyio.current_time() < self._due:
            await anyio.sleep(IDLE_S)
            return []
        self._due = anyio.current_time() + self.config.emit_heartbeats_interval_seconds
        key = _string(self.config.source_cluster_alias) + _string(self.config.target_cluster_alias)
        return [SourceRecord(topic="heartbeats", key=key, value=struct.pack(">hq", 0, time.time_ns() // 1_000_000))]


class MirrorHeartbeat(Connector[MirrorHeartbeatConfig]):
    """Writes the current time to the topic `heartbeats`, so that replication latency can be measured."""

    config_type = MirrorHeartbeatConfig
    task_type = MirrorHeartbeatTask
    converter = RAW
