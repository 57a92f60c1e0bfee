"""Retention in the target: the replacement of the size limit."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Collection
from contextlib import suppress

from ottla.client import EARLIEST, LATEST, TopicPartition
from ottla.connect.connectors.mirror.clusters import Clusters, offsets_of
from ottla.connect.connectors.mirror.settings import RETENTION, SIZE_LIMIT, limit
from ottla.errors import KafkaError

log = logging.getLogger("ottla.connect.mirror")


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
