"""The group coordinator of this broker: groups and their offsets, in the shards of `__consumer_offsets`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from ottla._common.topics import CONSUMER_OFFSETS, SYNC_ENABLE
from ottla._native import DataPlane
from ottla._protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from ottla.broker.clock import now_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.config.group import ASSIGN_ALL, GROUP_KEYS
from ottla.broker.config.group_overrides import GROUP_RESOURCE, group_settings
from ottla.broker.config.keys.modern_group import CONSUMER_ASSIGNORS
from ottla.broker.coordinator.coordinated_topic import CoordinatedTopic, internal_replication_factor
from ottla.broker.coordinator.core.shard import Instant, Outcome, coordinator_error
from ottla.broker.coordinator.runtime import CoordinatorRuntime
from ottla.broker.groups.commit_grants import CommitGrants
from ottla.broker.groups.core.config import (
    ConsumerGroupConfig,
    GroupConfig,
    MigrationPolicy,
    ShareGroupConfig,
    StreamsGroupConfig,
)
from ottla.broker.groups.heartbeat_cache import HeartbeatCache
from ottla.broker.metadata.core.image import EMPTY_IMAGE, MetadataImage
from ottla.broker.metadata.core.loss_points import LOSS_POINTS
from ottla.broker.metadata.runtime import Published
from ottla.broker.observability.event_log import EventLog
from ottla.broker.tasks import start_unless_stopped
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.broker.batching import RequestBatch
    from ottla.broker.groups.core.events import StatesInitializing
    from ottla.broker.groups.core.machine import GroupMachine
    from ottla.broker.groups.core.topic_metadata import Topics
    from ottla.broker.groups.streams.core.records import Topic

log = EventLog("group_coordinator")
NEWCOMERS_WAIT_MS: Final = 10
"""How long a group's first rebalance waits for new members to rejoin with their member id.

That takes one round trip. A client that has died delays the group only once.
"""
TARGETS_QUIET_MS: Final = 2
"""Quiet period that batches members which start together. It delays the response to a single member by this much."""
CODECS: Final = ("none", "gzip", "snappy", "lz4", "zstd")
"""Codec names, indexed by `offsets.topic.compression.codec`."""

FOLLOWER_SILENCE_MS: Final = 1_500
"""How long after its fetch should have returned a follower counts as silent."""


class GroupCoordinator:
    """The group coordinator of this broker."""

    def __init__(
        self,
        plane: DataPlane,
        *,
        node_id: int,
        image: Callable[[], MetadataImage],
        create_topics: Callable[[CreateTopicsRequest], Awaitable[CreateTopicsResponse]],
        config: BrokerConfig,
        is_alone: Callable[[], bool],
        request_batch: RequestBatch | None = None,
    ) -> None:
        """Initialize with no shards.

        Args:
            image: Returns the current metadata.
            create_topics: Creates topics and waits until they are served.
            config: The initial broker configuration; `on_published` updates it.
            is_alone: Returns whether this is a single-broker cluster that cannot grow, so topics have one replica.
            request_batch: Combines the writes of requests that arrive together.
        """
        self._plane = plane
        self._config = config
        self._image = image
        self._group_config = group_config(config, EMPTY_IMAGE)
        self._topics: Topics | None = None
        """The state machines' view of the topics; None until the first state machine is created."""
        self._is_alone = is_alone
        self.serves_consumer_groups = _serves_consumer_groups(config)
        """Whether the configuration allows the protocol of KIP-848."""
        self.serves_streams_groups = _serves_streams_groups(config)
        """Whether the configuration allows the protocol of KIP-1071."""
        self._create_topics = create_topics
        self._nursery: trio.Nursery | None = None
        self.initialize_states: Callable[[int, StatesInitializing], None] | None = None
        """Initializes share partition state at the share coordinator; None if share groups are not set up."""
        self.on_lost: Callable[[str, int, range, str], None] = lambda _topic, _index, _lost, _group_id: None
        """Called for offsets that a group had passed, and that their log has lost."""
        self._has_loss_points = False
        self.runtime: CoordinatorRuntime[GroupMachine] = CoordinatorRuntime(
            CONSUMER_OFFSETS,
            self._new_machine,
            write_timeout_ms=config.integer("offsets.commit.timeout.ms"),
            on_decided=self._dispatch_effects,
            on_stopped=self._on_stopped,
            before_tick=self._before_tick,
            request_batch=request_batch,
        )
        self.heartbeat_cache = HeartbeatCache(plane, self.runtime)
        self.topic = CoordinatedTopic(
            CONSUMER_OFFSETS,
            self.runtime,
            plane=plane,
            node_id=node_id,
            image=image,
            create_topics=create_topics,
        )
        self.commit_grants = CommitGrants(
            self.heartbeat_cache, self.topic.gate, timeout_ms=config.integer("offsets.commit.timeout.ms")
        )

    def _new_machine(self) -> GroupMachine:
        # Imported lazily: it would take a fifth of the startup time, and a new broker has no groups.
        from ottla.broker.groups.core.machine import GroupMachine
        from ottla.broker.groups.core.topic_metadata import Topics

        if self._topics is None:
            self._topics = Topics(self._image())
        return GroupMachine(self._group_config, self._topics)

    def _dispatch_effects(self, partition: int, machine: GroupMachine) -> None:
        changed = machine.table.take_changed()
        if changed:
            self.heartbeat_cache.withdraw_groups(partition, changed)
        for initializing in machine.share_heartbeats.take_initializations():
            if self.initialize_states is not None:
                self.initialize_states(partition, initializing)
        if (missing := machine.streams_heartbeats.take_topics()) and self._nursery is not None:
            start_unless_stopped(self._nursery, self._create_internal_topics, missing)

    async def _create_internal_topics(self, missing: list[Topic]) -> None:
        """Create the internal topics of a Kafka Streams application. On failure, its next heartbeat retries."""
        request = CreateTopicsRequest(
            topics=tuple(
                CreatableTopic(
                    name=topic.name,
                    num_partitions=topic.partitions,
                    replication_factor=topic.replication_factor or -1,
                    # The committed offsets claim that these topics have the results. Of two values, the last wins.
                    configs=(
                        CreatableTopicConfig(name=SYNC_ENABLE, value="true"),
                        *(CreatableTopicConfig(name=each.key, value=each.value) for each in topic.topic_configs),
                    ),
                )
                for topic in missing
            ),
            timeout_ms=30_000,
        )
        with suppress(KafkaError):
            response = await self._create_topics(request)
            for result in response.topics:
                if result.error_code not in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
                    log.warning("internal_topic_rejected", topic=result.name, error=result.error_code.name)

    def _on_stopped(self, partition: int) -> None:
        self.heartbeat_cache.withdraw_partition(partition)

    def _before_tick(self, partition: int) -> None:
        self.heartbeat_cache.report_heartbeats(partition)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            await self.runtime.run(task_status=task_status)

    def on_published(self, published: Published) -> None:
        """Apply new metadata after its partitions are served: leadership, topic changes and settings."""
        before, after = published.delta.base, published.image
        has_group_configs = any(resource.type == GROUP_RESOURCE for resource in published.delta.changed_configs)
        self._configure(published.config, after, has_group_configs=has_group_configs)
        self._follow_topics(after)
        if before.features != after.features:
            self.heartbeat_cache.withdraw_all()
        if before.topics is after.topics and not published.is_retry:
            return
        codec = CODECS[self._config.integer("offsets.topic.compression.codec")]
        epochs = {partition: self.topic.leader_epoch(partition) for partition in self.runtime.partitions()}
        self.topic.follow(published, compression=codec)
        has_new_points = any(resource.type == LOSS_POINTS for resource in published.delta.changed_configs)
        self._has_loss_points |= has_new_points
        for partition in self.runtime.partitions() if self._has_loss_points else ():
            if has_new_points or epochs.get(partition) != self.topic.leader_epoch(partition):
                self.runtime.command(partition, self._lower_lost)
        deleted = {t.name: topic_id for topic_id, t in before.topics.items() if topic_id not in after.topics}
        if deleted:
            for partition in self.runtime.partitions():
                self.runtime.command(partition, lambda machine, _: machine.on_topics_deleted(deleted))
        created = {t.name: topic_id for topic_id, t in after.topics.items() if topic_id not in before.topics}
        if created and before.topics:  # the first image is not a change
            for partition in self.runtime.partitions():
                self.runtime.command(partition, lambda machine, _: machine.share_states.on_topics_created(created))

    def _lower_lost(self, machine: GroupMachine, now: Instant) -> Outcome:
        from ottla.broker.groups.core.lost_offsets import lower_lost

        outcome, lowered = lower_lost(machine.table.offsets, self._image(), now.wall_ms)
        for each in lowered:
            self.on_lost(*each)
        return outcome

    def _configure(self, config: BrokerConfig, image: MetadataImage, *, has_group_configs: bool) -> None:
        if config is self._config and not has_group_configs:
            return
        self._config = config
        self.heartbeat_cache.withdraw_all()
        self.serves_consumer_groups = _serves_consumer_groups(config)
        self.serves_streams_groups = _serves_streams_groups(config)
        changed = group_config(config, image)
        if changed != self._group_config:
            self._group_config = changed
            self.runtime.for_each_machine(lambda machine: machine.configure(changed))
            self.heartbeat_cache.withdraw_all()

    def _follow_topics(self, image: MetadataImage) -> None:
        """Notify the groups of created, deleted and changed topics."""
        before = self._topics
        if before is None or (image.topics is before.image.topics and image.brokers is before.image.brokers):
            return
        topics = self._topics = type(before)(image, before)
        self.runtime.for_each_machine(lambda machine: machine.follow(topics))
        self.heartbeat_cache.withdraw_all()

    # Routing

    def partition_for(self, group_id: str) -> int:
        """Return the group's partition. Raise `KafkaError` (NOT_COORDINATOR) if the topic does not exist yet."""
        return self.topic.partition_for(group_id)

    def check_leadership(self, partition: int) -> None:
        """Raise `KafkaError` (NOT_COORDINATOR) if another broker may lead this offsets partition by now.

        An isolated broker does not learn that it was replaced. Its writes time out, but its reads would return stale
        offsets. Its successor was in the ISR and has stopped fetching from it, which this check notices.
        """
        since_ms = now_ms() - self._config.integer("replica.fetch.wait.max.ms") - FOLLOWER_SILENCE_MS
        try:
            followers = self._plane.replicas(CONSUMER_OFFSETS, partition)
        except KeyError:
            return  # the read itself fails
        for node_id, _, caught_up_ms, is_in_isr in followers:
            if is_in_isr and caught_up_ms < since_ms:
                raise KafkaError(ErrorCode.NOT_COORDINATOR, f"broker {node_id} may have become the coordinator")

    def begin_verification(
        self, partition: int, producer_id: int, producer_epoch: int, *, supports_epoch_bump: bool
    ) -> int:
        """Begin verifying a producer's transaction in an offsets partition. See `Partition.begin_verification`.

        Raises:
            KafkaError: NOT_COORDINATOR or INVALID_PRODUCER_EPOCH.
        """
        native = self._plane.partition(CONSUMER_OFFSETS, partition)
        if native is None:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        try:
            return native.begin_verification(
                producer_id, producer_epoch, supports_epoch_bump=supports_epoch_bump, now_ms=now_ms()
            )
        except KafkaError as error:
            raise KafkaError(coordinator_error(error.code), error.message) from error

    async def ensure_topic(self) -> None:
        """Create `__consumer_offsets` unless it exists. On failure, raise `KafkaError` (COORDINATOR_NOT_AVAILABLE)."""
        if self.topic.exists:
            return
        config = self._config
        await self.topic.ensure(
            partitions=config.integer("offsets.topic.num.partitions"),
            replication_factor=internal_replication_factor(
                config, "offsets.topic.replication.factor", is_alone=self._is_alone()
            ),
            configs={
                "cleanup.policy": "compact",
                "compression.type": "producer",
                "segment.bytes": str(config.integer("offsets.topic.segment.bytes")),
            },
        )


def _serves_streams_groups(config: BrokerConfig) -> bool:
    return "streams" in config.names("group.coordinator.rebalance.protocols")


def _serves_consumer_groups(config: BrokerConfig) -> bool:
    return "consumer" in config.names("group.coordinator.rebalance.protocols")


_CONSUMER_KEYS: Final = {
    "session_timeout_ms": (
        "group.consumer.session.timeout.ms",
        "group.consumer.min.session.timeout.ms",
        "group.consumer.max.session.timeout.ms",
    ),
    "heartbeat_interval_ms": (
        "group.consumer.heartbeat.interval.ms",
        "group.consumer.min.heartbeat.interval.ms",
        "group.consumer.max.heartbeat.interval.ms",
    ),
    "assignment_interval_ms": (
        "group.consumer.assignment.interval.ms",
        "group.consumer.min.assignment.interval.ms",
        "group.consumer.max.assignment.interval.ms",
    ),
}
_SHARE_KEYS: Final = {
    "session_timeout_ms": (
        "group.share.session.timeout.ms",
        "group.share.min.session.timeout.ms",
        "group.share.max.session.timeout.ms",
    ),
    "heartbeat_interval_ms": (
        "group.share.heartbeat.interval.ms",
        "group.share.min.heartbeat.interval.ms",
        "group.share.max.heartbeat.interval.ms",
    ),
    "assignment_interval_ms": (
        "group.share.assignment.interval.ms",
        "group.share.min.assignment.interval.ms",
        "group.share.max.assignment.interval.ms",
    ),
}
_STREAMS_KEYS: Final = {
    "session_timeout_ms": (
        "group.streams.session.timeout.ms",
        "group.streams.min.session.timeout.ms",
        "group.streams.max.session.timeout.ms",
    ),
    "heartbeat_interval_ms": (
        "group.streams.heartbeat.interval.ms",
        "group.streams.min.heartbeat.interval.ms",
        "group.streams.max.heartbeat.interval.ms",
    ),
}
"""Settings that a group can override: for each field, the broker keys of its default, minimum and maximum."""


def _share_group_config(config: BrokerConfig, texts: Mapping[str, str]) -> ShareGroupConfig:
    assigns_all = GROUP_KEYS[ASSIGN_ALL].parse(texts.get(ASSIGN_ALL, "false"))
    return ShareGroupConfig(**group_settings(config, _SHARE_KEYS, texts), assigns_all=assigns_all)


def group_config(config: BrokerConfig, image: MetadataImage) -> GroupConfig:
    """Build the state machine's settings from the broker configuration and the per-group overrides."""
    of_groups = {resource.name: texts for resource, texts in image.configs.items() if resource.type == GROUP_RESOURCE}
    return GroupConfig(
        group_min_session_timeout_ms=config.integer("group.min.session.timeout.ms"),
        group_max_session_timeout_ms=config.integer("group.max.session.timeout.ms"),
        group_initial_rebalance_delay_ms=config.integer("group.initial.rebalance.delay.ms"),
        newcomers_wait_ms=NEWCOMERS_WAIT_MS,
        group_max_size=config.integer("group.max.size"),
        offset_metadata_max_bytes=config.integer("offset.metadata.max.bytes"),
        offsets_retention_ms=config.integer("offsets.retention.minutes") * 60_000,
        offsets_retention_check_interval_ms=config.integer("offsets.retention.check.interval.ms"),
        consumer_defaults=ConsumerGroupConfig(**group_settings(config, _CONSUMER_KEYS, {})),
        consumer_overrides={
            name: ConsumerGroupConfig(**group_settings(config, _CONSUMER_KEYS, texts))
            for name, texts in of_groups.items()
        },
        consumer_group_max_size=config.integer("group.consumer.max.size"),
        targets_quiet_ms=TARGETS_QUIET_MS,
        consumer_assignors=tuple(CONSUMER_ASSIGNORS[name] for name in config.names("group.consumer.assignors")),
        migration_policy=MigrationPolicy(config.string("group.consumer.migration.policy").lower()),
        consumer_regex_refresh_interval_ms=config.integer("group.consumer.regex.refresh.interval.ms"),
        share_defaults=_share_group_config(config, {}),
        share_overrides={name: _share_group_config(config, texts) for name, texts in of_groups.items()},
        streams_defaults=streams_group_config(config, {}),
        streams_overrides={name: streams_group_config(config, texts) for name, texts in of_groups.items()},
        streams_group_max_size=config.integer("group.streams.max.size"),
        streams_acceptable_recovery_lag=config.integer("group.streams.acceptable.recovery.lag"),
        streams_task_offset_interval_ms=config.integer("group.streams.task.offset.interval.ms"),
        share_group_max_size=config.integer("group.share.max.size"),
        share_initialize_retry_interval_ms=config.integer("group.share.initialize.retry.interval.ms"),
    )


def streams_group_config(config: BrokerConfig, texts: Mapping[str, str]) -> StreamsGroupConfig:
    replicas = int(texts.get("streams.num.standby.replicas", config.integer("group.streams.num.standby.replicas")))
    return StreamsGroupConfig(
        **group_settings(config, _STREAMS_KEYS, texts),
        standby_replicas=min(replicas, config.integer("group.streams.max.standby.replicas")),
    )
