"""Keeps a source's offsets from passing records that a power failure has taken from an unsynced topic.

See docs/decisions/stored-pointers.md.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from typing import Final

import trio

from ottla._common.position import restores_of
from ottla.client.lowlevel import Network, SyncWatch
from ottla.connect.api import ConnectError, Json, RetriableError
from ottla.connect.runtime.destination import open_destination
from ottla.connect.worker.histories import end_notes, incomplete, noted_ends
from ottla.errors import KafkaError

log = logging.getLogger("ottla.connect.source")

CHECK_INTERVAL_S: Final = 10.0
LOOKUP_TIMEOUT_S: Final = 20.0
COMMIT_TIMEOUT_S: Final = 2.0
"""It is short, because a task that stops must finish before it is killed, also if the brokers have stopped first."""


class UnsyncedTopics:
    """Those of a source task's topics that are not synced. If there are none, commits cost no request."""

    def __init__(self, network: Network, settings: Mapping[str, str], *, connector: str, notes_ends: bool) -> None:
        """Watch no topic yet.

        Args:
            network: The connections of the task's producer.
            settings: That producer's settings.
            connector: The connector's name.
            notes_ends: Whether the ends of the topics go with the offsets. A standalone worker stores them itself.
        """
        self._network, self._settings, self._connector, self._notes_ends = network, settings, connector, notes_ends
        self._syncs = SyncWatch(network, f"the connector {connector}")
        self._histories: dict[str, int] = {}
        """By topic, the `_history` at its first record from this task."""
        self._unchecked: list[str] = []

    async def verify(self, offsets: Collection[tuple[Json, Json]]) -> None:
        """Check that the cluster has the records that these stored offsets stand for, or raise `ConnectError`."""
        if not (ends := noted_ends(offsets)):
            return
        async with open_destination(self._settings, None, timeout_s=LOOKUP_TIMEOUT_S) as destination:
            ids = await destination.topic_ids({at.topic for at in ends})
            kept = {at: end for at, end in ends.items() if at.topic in ids and end.is_in_topic(ids[at.topic])}
            if loss := await destination.loss(kept):
                raise ConnectError(incomplete(self._connector, loss))

    def on_sent(self, topics: Collection[str]) -> None:
        for topic in topics:
            if topic not in self._histories:
                self._histories[topic] = self._history(topic)
                self._unchecked.append(topic)

    async def check_new(self) -> None:
        """Find out whether the topics that have just got their first records are synced."""
        if self._unchecked:
            new, self._unchecked = self._unchecked, []
            await self._syncs.check(new)

    def _history(self, topic: str) -> int:
        """Return a number that grows with each power failure that may have cost a topic records."""
        view = self._network.view.topics.get(topic)
        return 0 if view is None else sum(restores_of(each.leader_epoch) for each in view.partitions.values())

    async def watch(self) -> None:
        """Check the topics until cancelled, also while the source is idle. Raises as `before_commit` does."""
        while True:
            await trio.sleep(CHECK_INTERVAL_S)
            await self._syncs.check(self._histories)
            if self._syncs.unsynced:
                with trio.move_on_after(COMMIT_TIMEOUT_S):
                    await self._refresh()
                self._check_histories()

    async def before_commit(self) -> list[tuple[Json, Json]] | None:
        """Return what to store with the offsets of the acknowledged records, or None if they must wait.

        They wait while the cluster does not respond, because it may be losing those records just now.

        Raises:
            RetriableError: There was a power failure. The task must start again at its last committed offsets.
        """
        if not self._syncs.unsynced:
            return []
        notes = None
        with trio.move_on_after(COMMIT_TIMEOUT_S):
            # The ends come first. Were they read after a failure that is not noticed, they would hide its loss.
            found = await self._end_notes()
            if await self._refresh():
                notes = found
        self._check_histories()
        if notes is None:
            log.warning("%s: its cluster cannot be queried, so its offsets are not committed yet", self._connector)
        return notes

    async def _end_notes(self) -> list[tuple[Json, Json]] | None:
        if not self._notes_ends:
            return []
        try:
            async with open_destination(self._settings, None, timeout_s=COMMIT_TIMEOUT_S) as destination:
                return end_notes(await destination.ends(set(self._syncs.unsynced)))
        except (RetriableError, KafkaError):
            return None

    async def _refresh(self) -> bool:
        """Fetch the leader epochs. Return False if they are not known."""
        try:
            await self._network.refresh(topics := set(self._syncs.unsynced))
        except KafkaError:
            return False
        views = filter(None, map(self._network.view.topics.get, topics))
        return all(partition.leader_id >= 0 for view in views for partition in view.partitions.values())

    def _check_histories(self) -> None:
        for topic in sorted(self._syncs.unsynced):
            if self._history(topic) > self._histories[topic]:
                raise RetriableError(
                    f"{topic} is not synced, and may have lost acknowledged records in a power failure: the task must "
                    "start again at its last committed offsets"
                )
