"""Which appends are synced to disk before the high watermark passes them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ottla._common.terminal import printable
from ottla._common.topics import SHARE_GROUP_STATE, SYNC_ENABLE, SYNC_REQUIRED_BY, TRANSACTION_STATE, is_service_topic
from ottla.broker.config.bucket import is_diskless
from ottla.broker.config.effective import BrokerConfig, topic_setting
from ottla.broker.config.mirror import is_read_only
from ottla.broker.config.queues import delay_target, queue_group
from ottla.broker.config.topic import TOPIC_KEYS

SKIP_SYNCS: Final = "ottla.unsafe.skip.syncs"
"""The key with which a test broker treats every topic as unsynced, whatever the topic's configuration says."""
SYNC_TRANSACTIONS: Final = "ottla.sync.transactions"
"""Not a setting: it makes the data plane sync transactional batches and markers, also in an unsynced topic."""
USER_CHARACTERS_MAX: Final = 300
"""The most of `ottla.sync.required.by` that a warning shows, or that a Metadata request can store with a topic."""


def is_synced(overrides: Mapping[str, str], config: BrokerConfig) -> bool:
    """Return whether a topic with these overrides is configured to be synced on this broker."""
    return bool(topic_setting(TOPIC_KEYS[SYNC_ENABLE], overrides, config)[0])


def can_lose_tail(overrides: Mapping[str, str], config: BrokerConfig) -> bool:
    """Return whether a power failure can take records below a topic's high watermark."""
    return not (_needs_syncs(overrides, config) or is_diskless(overrides))


def _needs_syncs(overrides: Mapping[str, str], config: BrokerConfig) -> bool:
    # A promotion tells the operator that the source may go, so a read-only copy is synced whatever its setting.
    return is_synced(overrides, config) or is_read_only(overrides)


def sync_required_by(topic: str, overrides: Mapping[str, str]) -> str:
    """Return what relies on a topic's syncs, as in `the queue emails`, or "" if nothing is known to."""
    if queue_group(overrides):
        return f"the queue {topic}"
    if queue := delay_target(overrides):
        return f"the queue {queue}"
    if topic == TRANSACTION_STATE:
        return "the transaction coordinator"
    if topic == SHARE_GROUP_STATE:
        return "the share coordinator"
    if user := overrides.get(SYNC_REQUIRED_BY):
        # The topic's creator chose this text, and a line break in it could pass for advice of `ottla why`.
        return printable(user[:USER_CHARACTERS_MAX])[:USER_CHARACTERS_MAX]
    return "the schema registry or Connect" if is_service_topic(topic) else ""


def native_sync_settings(
    overrides: Mapping[str, str], transaction_state: Mapping[str, str], config: BrokerConfig
) -> dict[str, str]:
    """Return the data plane's sync settings for a topic. `transaction_state` has the overrides of that topic."""
    if config.boolean(SKIP_SYNCS) or is_diskless(overrides):  # the bucket has a diskless topic's records
        return {SYNC_ENABLE: "false", SYNC_TRANSACTIONS: "false"}
    # A commit that survives a power failure must find its records, and a completed transaction its markers. A
    # diskless state topic is as durable as a synced one.
    is_state_durable = is_synced(transaction_state, config) or is_diskless(transaction_state)
    return {
        SYNC_ENABLE: str(_needs_syncs(overrides, config)).lower(),
        SYNC_TRANSACTIONS: str(is_state_durable).lower(),
    }
