"""The settings of the group coordinator, named after Kafka's."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from msgspec import Struct

SEVEN_DAYS_MS = 7 * 24 * 60 * 60 * 1000


class MigrationPolicy(StrEnum):
    """`group.consumer.migration.policy`."""

    DISABLED = "disabled"
    UPGRADE = "upgrade"
    DOWNGRADE = "downgrade"
    BIDIRECTIONAL = "bidirectional"

    @property
    def may_upgrade(self) -> bool:
        return self in (MigrationPolicy.UPGRADE, MigrationPolicy.BIDIRECTIONAL)

    @property
    def may_downgrade(self) -> bool:
        return self in (MigrationPolicy.DOWNGRADE, MigrationPolicy.BIDIRECTIONAL)


class ConsumerGroupConfig(Struct, frozen=True, kw_only=True):
    """The settings that can be overridden per consumer group."""

    session_timeout_ms: int = 45_000
    heartbeat_interval_ms: int = 5_000
    assignment_interval_ms: int = 1_000
    """Minimum time between two computations of the target assignment."""


class ShareGroupConfig(ConsumerGroupConfig, frozen=True, kw_only=True):
    """The settings that can be overridden per share group: those of a consumer group, and one more."""

    assigns_all: bool = False
    """`ottla.share.assign.all.partitions`."""


class StreamsGroupConfig(Struct, frozen=True, kw_only=True):
    """The settings that can be overridden per streams group."""

    session_timeout_ms: int = 45_000
    heartbeat_interval_ms: int = 5_000
    standby_replicas: int = 0


class GroupConfig(Struct, frozen=True, kw_only=True):
    """The immutable settings of the state machine. A dynamic change replaces the whole object.

    The defaults are Kafka's, except for the initial rebalance delay: Kafka's 3 s only slow down a development broker.
    """

    group_min_session_timeout_ms: int = 6_000
    group_max_session_timeout_ms: int = 1_800_000
    group_initial_rebalance_delay_ms: int = 0
    group_max_size: int = 2**31 - 1
    offset_metadata_max_bytes: int = 4096
    offsets_retention_ms: int = SEVEN_DAYS_MS
    """`offsets.retention.minutes`."""
    offsets_retention_check_interval_ms: int = 600_000
    new_member_join_timeout_ms: int = 300_000
    """How long the first JoinGroup of a member may stay parked. Not configurable in Kafka either."""
    newcomers_wait_ms: int = 0
    """How long, after the initial delay, a group's first generation waits for clients that received a member id and
    have not rejoined with it. Kafka has no such setting.
    """
    consumer_defaults: ConsumerGroupConfig = ConsumerGroupConfig()
    """The broker's `group.consumer.*` settings."""
    consumer_overrides: Mapping[str, ConsumerGroupConfig] = {}
    """The settings of groups with overrides, by group id."""
    consumer_group_max_size: int = 2**31 - 1
    targets_quiet_ms: int = 0
    """The quiet period before a consumer group computes its target assignment. Kafka has no such setting."""
    consumer_assignors: tuple[str, ...] = ("uniform", "range")
    """The first is the default."""
    consumer_regex_refresh_interval_ms: int = 600_000
    migration_policy: MigrationPolicy = MigrationPolicy.BIDIRECTIONAL
    share_defaults: ShareGroupConfig = ShareGroupConfig()
    """The broker's `group.share.*` settings."""
    share_overrides: Mapping[str, ShareGroupConfig] = {}
    """The settings of groups with overrides, by group id."""
    share_group_max_size: int = 200
    share_initialize_retry_interval_ms: int = 30_000
    """How long to wait for the share coordinator to initialize a partition before retrying."""
    streams_defaults: StreamsGroupConfig = StreamsGroupConfig()
    """The broker's `group.streams.*` settings."""
    streams_overrides: Mapping[str, StreamsGroupConfig] = {}
    """The settings of groups with overrides, by group id."""
    streams_group_max_size: int = 2**31 - 1
    streams_acceptable_recovery_lag: int = 10_000
    streams_task_offset_interval_ms: int = 60_000

    def streams_group(self, group_id: str) -> StreamsGroupConfig:
        return self.streams_overrides.get(group_id, self.streams_defaults)

    def consumer_group(self, group_id: str) -> ConsumerGroupConfig:
        return self.consumer_overrides.get(group_id, self.consumer_defaults)

    def share_group(self, group_id: str) -> ShareGroupConfig:
        return self.share_overrides.get(group_id, self.share_defaults)
