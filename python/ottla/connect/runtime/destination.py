"""Queries about the cluster that a source writes to, which decide whether its stored offsets count there."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager

import anyio

from ottla._common.position import Position, topic_id_text
from ottla.client import LATEST, Admin, TopicPartition
from ottla.client.lowlevel import check_positions
from ottla.connect.api import RetriableError
from ottla.connect.runtime.clients import open_admin
from ottla.connect.worker.histories import TopicIds, may_write_to
from ottla.errors import ErrorCode, KafkaError


class Destination:
    """A source's cluster. All methods may raise `KafkaError`."""

    def __init__(self, admin: Admin, cluster_id: str) -> None:
        self._admin, self._view = admin, admin.network.view
        self.cluster_id = cluster_id

    async def topic_ids(self, topics: Collection[str]) -> TopicIds:
        """Return the ids of these topics, without those that do not exist. One that the ACLs hide may exist."""
        await self._admin.network.refresh(topics)
        return {
            topic: topic_id_text(self._view.topic_id(topic))
            for topic in topics
            if self._view.errors.get(topic) is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        }

    async def ends(self, topics: Collection[str]) -> dict[TopicPartition, Position]:
        """Return the ends of those partitions of these topics that have ever had a record."""
        await self._admin.network.refresh(topics)
        views = {topic: view for topic in topics if (view := self._view.topics.get(topic))}
        partitions = [TopicPartition(topic, number) for topic, view in views.items() for number in view.partitions]
        listed = await self._admin.offsets.list_offsets(dict.fromkeys(partitions, LATEST))
        return {
            at: Position(end.offset, end.leader_epoch, topic_id_text(views[at.topic].topic_id), self.cluster_id)
            for at, end in listed.items()
            if end.offset > 0
        }

    async def has_records_of(self, config: Mapping[str, str]) -> bool:
        """Return whether a topic that a source may write to has ever had a record."""
        views = await self._admin.topics.list_topics()
        return bool(await self.ends([view.name for view in views if may_write_to(config, view.name)]))

    async def loss(self, ends: Mapping[TopicPartition, Position]) -> str | None:
        """Describe a partition that has lost records before its stored end. Call `topic_ids` first."""
        visible = {at: end for at, end in ends.items() if at.topic in self._view.topics}
        for at in visible:
            if at.partition not in self._view.topics[at.topic].partitions:
                return f"{at} does not exist"
        for at, found in (await check_positions(self._admin.network, visible)).items():
            return f"{at} was written up to offset {ends[at].offset}, and has lost those from {found.shared_offset} on"
        return None


@asynccontextmanager
async def open_destination(
    settings: Mapping[str, str], cluster_id: str | None, *, timeout_s: float
) -> AsyncIterator[Destination]:
    """Connect with a source's producer settings, because the worker's own login may not see its topics.

    Args:
        settings: The producer's settings.
        cluster_id: The cluster that they must lead to, or None for any.
        timeout_s: Upper bound for the whole block.

    Raises:
        RetriableError: The cluster did not respond in time, or it is another one.
        KafkaError: It rejected a request.
    """
    try:
        with anyio.fail_after(timeout_s):
            async with open_admin(settings) as admin:
                found = await admin.network.pin_cluster() or ""
                if cluster_id not in (None, found):
                    raise RetriableError(f"the cluster {found} has replaced {cluster_id}")
                yield Destination(admin, found)
    except TimeoutError:
        raise RetriableError(
            f"the source's cluster did not respond within {timeout_s:g} s: check its brokers"
        ) from None
    except KafkaError as error:
        if error.retriable:
            raise RetriableError(f"the source's cluster is unavailable: {error}") from error
        raise
