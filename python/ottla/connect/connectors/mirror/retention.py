"""Retention in the target: the replacement of the size limit during a copy, and the checks at its end."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Final

from ottla.client import EARLIEST, LATEST, ResourceType, TopicPartition
from ottla.connect.connectors.mirror.clusters import Clusters, offsets_of
from ottla.connect.connectors.mirror.settings import POLICY, RETENTION, SIZE_LIMIT, TIME_LIMIT, limit, policies
from ottla.errors import KafkaError

log = logging.getLogger("ottla.connect.mirror")

MARKER_BYTES: Final = 1024
"""Space for the commit marker that may be written after a partition was measured."""
END: Final = 2**63 - 1


class Retention:
    """Applies the source's `retention.bytes` to copies, which `Clusters.sync_topics` leaves without that limit.

    All partitions are named as in the source. All methods can raise KafkaError.
    """

    def __init__(self, clusters: Clusters, on_notice: Callable[[str], None]) -> None:
        self._clusters, self._on_notice = clusters, on_notice
        self._noticed: set[str] = set()
        self._has_runs = False

    def _notice(self, text: str) -> None:
        if text not in self._noticed:
            self._noticed.add(text)
            self._on_notice(text)

    def _remote(self, partition: TopicPartition) -> TopicPartition:
        return TopicPartition(self._clusters.config.remote(partition.topic), partition.partition)

    def _limits(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, int]:
        """Return the source's size limits that the target does not apply."""
        clusters = self._clusters
        if not clusters.config.syncs(SIZE_LIMIT):
            return {}
        found = {p: limit(clusters.settings[p.topic].source, SIZE_LIMIT) for p in partitions}
        return {partition: int(size) for partition, size in found.items() if size < math.inf}

    async def _sizes(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, float]:
        """Return the bytes of each copy. The size is infinite if it is unknown, as for records in a bucket."""
        target, sizes = self._clusters.target, dict.fromkeys(partitions, math.inf)
        by_leader: dict[int, dict[TopicPartition, TopicPartition]] = {}
        await target.network.refresh({self._remote(partition).topic for partition in partitions})
        for partition in partitions:
            settings, remote = self._clusters.settings[partition.topic].target, self._remote(partition)
            is_local = "true" not in (settings.get("remote.storage.enable"), settings.get("diskless.enable"))
            if is_local and (leader := target.network.view.leader(remote)) is not None:
                by_leader.setdefault(leader, {})[remote] = partition
        for leader, led in by_leader.items():
            with suppress(KafkaError):  # this needs the permission to describe the cluster
                replicas = await target.replicas.log_dirs(leader, led)
                sizes |= {led[replica.partition]: replica.size_bytes for replica in replicas if not replica.is_future}
        return sizes

    async def trim(self, partitions: Collection[TopicPartition]) -> None:
        """Delete the records of each copy that exceed the source's size limit, if the source has deleted them."""
        clusters, runs = self._clusters, self._clusters.runs
        # A user who excludes one of these settings may want the target to retain more than the source.
        if not all(map(clusters.config.syncs, RETENTION)) or not (limits := self._limits(partitions)):
            return
        try:
            if not self._has_runs:  # a restarted MirrorSource knows only the runs that it has copied since
                await clusters.read_runs()
                self._has_runs = True
            sizes = await self._sizes(limits)
            for topic in {p.topic for p in limits if sizes[p] == math.inf}:
                self._notice(
                    f"{clusters.config.remote(topic)} may grow beyond {SIZE_LIMIT}: its size is unknown, because it is "
                    "tiered or diskless, has no leader, or the target's login lacks Describe for the cluster"
                )
            limits = {
                p: size for p, size in limits.items() if sizes[p] < math.inf and runs.ids(p) == clusters.ids[p.topic]
            }
            # A size includes the deleted records of the first segment, so the limit must hold without that segment.
            kept = {p: limits[p] + int(clusters.settings[p.topic].target.get("segment.bytes") or 0) for p in limits}
            large = {self._remote(p): p for p in limits if sizes[p] > kept[p]}
            starts = await offsets_of(clusters.source, large.values(), EARLIEST)
            firsts, ends = [await offsets_of(clusters.target, large, which) for which in (EARLIEST, LATEST)]
            offsets = {}
            for remote, p in large.items():
                # This estimate keeps a mistaken deletion in the source from emptying the copy.
                within_limit = ends[remote] - math.ceil((ends[remote] - firsts[remote]) * kept[p] / sizes[p])
                if (offset := min(runs.translate(p, starts[p]), within_limit)) > firsts[remote]:
                    offsets[remote] = offset
                    log.info("%s exceeds the source's %s: deleting the offsets below %d", remote, SIZE_LIMIT, offset)
            if offsets:
                await clusters.target.topics.delete_records(offsets)
        except KafkaError as error:
            self._notice(
                f"the copy grows beyond {SIZE_LIMIT}, because its old records cannot be deleted: {error}. "
                f"The target's login needs Delete for the topics, and Read for {clusters.config.runs_topic}"
            )

    async def apply_size_limits(self, partitions: Collection[TopicPartition]) -> None:
        """Give the finished copies the source's size limit, or the lowest one under which they lose no record."""
        limits, needed = self._limits(partitions), dict[str, float]()
        for partition, size in (await self._sizes(limits)).items():
            needed[partition.topic] = max(needed.get(partition.topic, limits[partition]), size + MARKER_BYTES)
        for topic, wanted in {partition.topic: size for partition, size in limits.items()}.items():
            remote = self._clusters.config.remote(topic)
            value = str(-1 if needed[topic] == math.inf else needed[topic])
            await self._clusters.target.configs.alter(ResourceType.TOPIC, remote, {SIZE_LIMIT: value})
            if needed[topic] > wanted:
                reason = "the size of the copy is unknown" if value == "-1" else "the copy needs that much"
                self._notice(
                    f"{remote}: {SIZE_LIMIT} is {value} in the target instead of {wanted}, because {reason}. "
                    "Lower it with `ottla configs set` when the oldest records may be deleted"
                )

    async def losses(self, partitions: Collection[TopicPartition]) -> list[str]:
        """Describe the records of the source that the target has deleted, or that its own settings will delete."""
        clusters, found = self._clusters, []
        starts = await offsets_of(clusters.source, partitions, EARLIEST)
        firsts = await offsets_of(clusters.target, [self._remote(partition) for partition in partitions], EARLIEST)
        unexpired = await self._first_unexpired(partitions)
        for partition in partitions:
            (source, target), remote = clusters.settings[partition.topic], self._remote(partition)
            copied = partial(clusters.runs.count_before, partition)
            count = copied(firsts[remote], upstream_min=unexpired[partition])
            expired = copied(END, upstream_min=starts[partition]) - copied(END, upstream_min=unexpired[partition])
            if expired and limit(target, TIME_LIMIT) < math.inf:
                self._notice(
                    f"{expired} records of {remote} are older than {TIME_LIMIT}={source[TIME_LIMIT]}, so the target "
                    f"may delete them before the source does. To keep them, raise {TIME_LIMIT} in both clusters now"
                )
            if name := await self._stricter_setting(partition):
                found.append(
                    f"{remote.topic} has {name}={target[name]} in the target and {source[name]} in the source, so the "
                    "target deletes records that the source retains: change it there, or remove it from "
                    "--exclude-configs"
                )
            if count and "delete" in policies(target):
                found.append(
                    f"the target has deleted {count} records of {remote} that the source still has. To copy them "
                    "again, delete the topic in the target and run the command again"
                )
        return list(dict.fromkeys(found))

    async def _first_unexpired(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, int]:
        """Return the offset of each source partition's first record that is within its time limit, or `END`."""
        now_ms, settings = time.time() * 1000, self._clusters.settings
        since = {p: int(max(0, now_ms - limit(settings[p.topic].source, TIME_LIMIT))) or EARLIEST for p in partitions}
        found = await self._clusters.source.offsets.list_offsets(since)
        return {partition: END if at.offset < 0 else at.offset for partition, at in found.items()}

    async def _stricter_setting(self, partition: TopicPartition) -> str | None:
        """Return the setting under which the target deletes more of this partition than the source does."""
        source, target = self._clusters.settings[partition.topic]
        if "compact" in policies(target) - policies(source):
            return POLICY
        name, size_max = None, limit(target, SIZE_LIMIT)
        if size_max < math.inf:
            size = (await self._sizes([partition]))[partition]
            name = SIZE_LIMIT if size_max < (size if size < math.inf else limit(source, SIZE_LIMIT)) else None
        if (age_ms := limit(target, TIME_LIMIT)) < limit(source, TIME_LIMIT):
            oldest = (await self._clusters.source.offsets.list_offsets({partition: 0}))[partition]
            if 0 <= oldest.timestamp_ms < time.time() * 1000 - age_ms:
                name = TIME_LIMIT
        return POLICY if name and "delete" not in policies(source) else name
