"""The settings of the share coordinator's state machine."""

from __future__ import annotations

from typing import NamedTuple


class ShareCoordinatorConfig(NamedTuple):
    """Kafka's `share.coordinator.` settings, without the prefix and with underscores for dots."""

    snapshot_update_records_per_snapshot: int = 500
    """The number of updates after which a share partition's state is written as a snapshot."""
    state_topic_prune_interval_ms: int = 300_000
    cold_partition_snapshot_interval_ms: int = 300_000
    """The age at which a snapshot is rewritten, so that older records can be pruned."""
