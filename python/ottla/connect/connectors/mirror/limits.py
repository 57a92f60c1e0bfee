"""Temporary changes of a target topic's settings, for records that the source accepted under other settings."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import anyio

from ottla.client import Producer, ResourceType
from ottla.connect.connectors.mirror.clusters import Clusters
from ottla.errors import ErrorCode, KafkaError

AFTER: Final = "message.timestamp.after.max.ms"
BEFORE: Final = "message.timestamp.before.max.ms"
BATCH_BYTES: Final = "max.message.bytes"
UNLIMITED: Final = str(2**63 - 1)
UNCOMPACTED: Final = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}
CLOCK_SKEW_MS: Final = 60_000
PROPAGATION_S: Final = 0.5
"""The time that brokers get to apply new settings. A write that comes too early is aborted and repeated."""


def _size_of(record: Any) -> int:
    """Return an upper bound for the uncompressed size of a batch with only this record."""
    headers = sum(4 * len(name) + len(value or b"") + 10 for name, value in record.headers) if record.headers else 0
    return len(record.key or b"") + len(record.value or b"") + headers + 128


def required_settings(settings: Mapping[str, str | None], records: Sequence[Any], now_ms: int) -> dict[str, str]:
    """Return the changes that a topic with these settings needs in order to accept the records."""
    changes: dict[str, str] = {}
    if "compact" in (settings.get("cleanup.policy") or "") and any(record.key is None for record in records):
        changes |= UNCOMPACTED
    if timestamps := [record.timestamp_ms for record in records if record.timestamp_ms >= 0]:
        for key, distance_ms in ((AFTER, max(timestamps) - now_ms), (BEFORE, now_ms - min(timestamps))):
            if (limit := settings.get(key) or UNLIMITED) != UNLIMITED and distance_ms > int(limit) - CLOCK_SKEW_MS:
                changes[key] = UNLIMITED
    # How well the copy compresses is unknown, and a record that does not compress grows slightly.
    if (size_bytes := max(map(_size_of, records)) * 101 // 100) > int(settings.get(BATCH_BYTES) or UNLIMITED):
        changes[BATCH_BYTES] = str(min(2 * size_bytes, 2**31 - 1))
    return changes


class TargetLimits:
    """Relaxes and restores settings. The original values are stored in the runs topic first, to survive a crash."""

    def __init__(self, clusters: Clusters, producer: Producer, on_notice: Callable[[str], None]) -> None:
        self._clusters, self._producer, self._on_notice = clusters, producer, on_notice
        self._effective: dict[str, dict[str, str | None]] = {}
        self._overrides: dict[str, dict[str, str | None]] = {}
        self._noticed: set[str] = set()

    async def relax_for(self, records: Sequence[Any]) -> bool:
        """Make the target's topics accept these records. Return whether any topic's settings are relaxed."""
        configs, saved = self._clusters.target.configs, self._clusters.saved_settings
        by_topic: dict[str, list[Any]] = {}
        for record in records:
            by_topic.setdefault(record.topic, []).append(record)
        for topic, of_topic in by_topic.items():
            if topic not in self._effective:
                entries = await configs.describe(
                    ResourceType.TOPIC, topic, keys=[AFTER, BEFORE, BATCH_BYTES, *UNCOMPACTED]
                )
                self._effective[topic] = {entry.name: entry.value for entry in entries}
                self._overrides[topic] = {entry.name: entry.value for entry in entries if "TOPIC" in entry.source.name}
            if changes := required_settings(self._effective[topic], of_topic, time.time_ns() // 1_000_000):
                originals = {key: self._overrides[topic].get(key) for key in changes}
                await self._save(topic, originals | {"id": self._clusters.ids[topic].target} | saved.get(topic, {}))
                await configs.alter(ResourceType.TOPIC, topic, changes)
                self._effective[topic] |= changes
                text = f"{topic} has records that the target may reject: {', '.join(changes)} changed during the copy"
                if text not in self._noticed:
                    self._noticed.add(text)
                    self._on_notice(text)
                await anyio.sleep(PROPAGATION_S)
        return any(saved.values())

    async def restore(self) -> None:
        """Undo all changes, except in a topic that was deleted since."""
        target = self._clusters.target
        self._effective.clear()
        for topic, saved in list(self._clusters.saved_settings.items()):
            if not saved:
                continue
            try:
                (view,) = await target.topics.describe(topic)
                if saved["id"] in (None, str(view.topic_id)):
                    originals = {key: value for key, value in saved.items() if key != "id"}
                    await target.configs.alter(ResourceType.TOPIC, topic, originals)
            except KafkaError as error:
                if error.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                    raise
            await self._save(topic, {})

    async def _save(self, topic: str, originals: dict[str, str | None]) -> None:
        key, value = json.dumps(topic).encode(), json.dumps(originals).encode() if originals else None
        async with self._producer.transaction():
            await self._producer.send(self._clusters.config.runs_topic, value, key=key)
        self._clusters.saved_settings[topic] = originals
