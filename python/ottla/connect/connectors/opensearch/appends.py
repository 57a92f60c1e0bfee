"""Appending to data streams, which reject a repeated id only within their current backing index."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from ottla.connect.api import TopicPartition
from ottla.connect.connectors.opensearch.bulk import Action, Outcome
from ottla.connect.connectors.opensearch.cluster import Cluster


class Appends:
    """Sends bulk requests, without the redelivered records that a data stream has from before its rollover."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._in_doubt: set[TopicPartition] = set()
        """The partitions whose next records may have been written already."""

    def on_opened(self, partitions: Iterable[TopicPartition]) -> None:
        self._in_doubt.update(partitions)

    async def bulk(self, batch: Sequence[Action]) -> list[Outcome]:
        if not (appends := [sent for sent in batch if sent.operation == "create" and sent.id]):
            return await self._cluster.bulk(batch)
        doubted, written = [sent for sent in appends if sent.record.origin in self._in_doubt], set[int]()
        for stream in {sent.index for sent in doubted}:
            own = [sent for sent in doubted if sent.index == stream]
            found = await self._cluster.appended(stream, [sent.id or "" for sent in own])
            written.update(id(sent) for sent in own if sent.id in found)
        self._in_doubt.update(sent.record.origin for sent in appends)  # in case the request fails
        rest = [sent for sent in batch if id(sent) not in written]
        outcomes = await self._cluster.bulk(rest) if rest else []
        # The doubt ends with a batch that has a new record, and no old one. A rejected record is never found.
        rejected = {id(sent) for each in outcomes for sent, _ in each.rejected}
        passed = {sent.record.origin for sent in appends if id(sent) not in rejected}
        self._in_doubt -= passed - {sent.record.origin for sent in doubted if id(sent) in written}
        return outcomes
