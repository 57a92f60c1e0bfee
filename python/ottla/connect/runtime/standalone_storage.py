"""The storage of a standalone worker, whose file of source offsets outlives any one cluster."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import anyio

from ottla._common.private_files import write_private
from ottla.connect.api import ConnectError, RetriableError
from ottla.connect.runtime.destination import Destination, open_destination
from ottla.connect.runtime.storage import ConnectorTopic, Source, Storage
from ottla.connect.worker.codec import StorageRecord, TaskId
from ottla.connect.worker.histories import Histories, History, TopicIds, incomplete
from ottla.connect.worker.offsets import Json, OffsetChanges
from ottla.connect.worker.offsets_file import MalformedOffsetsFile, read_offsets, write_offsets
from ottla.errors import ErrorCode, KafkaError

log = logging.getLogger("ottla.connect.storage")

LOOKUP_TIMEOUT_S: Final = 20.0
COMMIT_LOOKUP_TIMEOUT_S: Final = 2.0
"""It is short, because a task that stops must commit before it is killed, also if the brokers have stopped first."""


@dataclass(slots=True)
class _Writer:
    """A task that has read its offsets."""

    source: Source
    history: History
    written_topics: set[str] = field(default_factory=set)
    """The topics that it has written to since their ends were last stored."""


class StandaloneStorage(Storage):
    """Configurations and statuses in memory, and offsets by cluster in an optional file."""

    def __init__(self, offsets_file: Path | None) -> None:
        super().__init__()
        self._file = offsets_file
        self._histories = Histories()
        self._writers: dict[TaskId, _Writer] = {}
        self._saving = anyio.Lock()

    async def open(self, stack: AsyncExitStack) -> None:
        if self._file is not None and self._file.exists():
            try:
                self._histories = Histories(read_offsets(self._file.read_bytes()))
            except MalformedOffsetsFile as error:
                text = f"{self._file} holds no offsets: {error}; move it away to start without offsets"
                raise KafkaError(ErrorCode.CORRUPT_MESSAGE, text) from error

    async def catch_up(self, *, past_transactions: bool = False) -> None:
        """Do nothing, because there is no other writer."""

    async def write_configs(self, records: Sequence[StorageRecord]) -> None:
        self._replay(self.configs.replay, records)

    async def write_statuses(self, records: Sequence[StorageRecord]) -> None:
        self._replay(self.statuses.replay, records)

    def _replay(self, replay: Callable[[bytes, bytes | None], None], records: Sequence[StorageRecord]) -> None:
        for record in records:
            replay(record.key, record.value)
        self.notify()

    async def offsets_of(self, source: Source) -> list[tuple[Json, Json]]:
        async with open_destination(source.producer_settings, None, timeout_s=LOOKUP_TIMEOUT_S) as destination:
            history = await self._history_in(destination, source)
        return list(history.offsets.values())

    async def alter(self, source: Source, offsets: OffsetChanges) -> None:
        async with open_destination(source.producer_settings, None, timeout_s=LOOKUP_TIMEOUT_S) as destination:
            history = await self._history_in(destination, source)
            # The user has decided where the source continues in the cluster as it is now.
            history.ends = await destination.ends(history.topics)
        history.update(offsets)
        await self._save(source.name, history)

    async def resume(self, task: TaskId, source: Source, cluster_id: str | None) -> list[tuple[Json, Json]]:
        async with open_destination(source.producer_settings, cluster_id, timeout_s=LOOKUP_TIMEOUT_S) as destination:
            await self._verify(destination, source.name, await self._history_in(destination, source))
            history = await self._history_in(destination, source)
        self._writers[task] = _Writer(source, history)
        if history.offsets and (latest := self._histories.of(source.name)[-1]) is not history:
            log.warning(
                "%s continues at its offsets for the cluster %s. It has run against %s since, and what its source has "
                "discarded in the meantime is only there",
                source.name,
                history.cluster_id,
                latest.cluster_id,
            )
        if history.offsets:  # they may have been assigned to this cluster just now
            await self._save(source.name, history)
        return list(history.offsets.values())

    async def commit(
        self, task: TaskId, offsets: OffsetChanges, own: ConnectorTopic | None, topic_ids: TopicIds
    ) -> None:
        writer = self._writers[task]
        writer.history.add_topics(topic_ids)
        writer.written_topics.update(topic_ids)
        if writer.written_topics:
            await self._update_ends(writer)
        if self._histories.find(task.connector, writer.history.cluster_id) is not writer.history:
            raise RetriableError("the topics that the task has written to are gone, so it must start again")
        writer.history.update(offsets)
        await self._save(task.connector, writer.history)

    async def _update_ends(self, writer: _Writer) -> None:
        source, history = writer.source, writer.history
        settings, timeout_s = source.producer_settings, COMMIT_LOOKUP_TIMEOUT_S
        try:
            async with open_destination(settings, history.cluster_id, timeout_s=timeout_s) as destination:
                # New ends would hide that the cluster was restored while the task ran.
                await self._verify(destination, source.name, history)
                ends = await destination.ends(writer.written_topics)
        except (RetriableError, KafkaError, OSError):  # their messages may quote settings from a config provider
            log.warning(
                "%s: its offsets are stored, but its cluster cannot be queried. A restore or a migration that lacks "
                "its latest records would not be noticed until its next commit",
                source.name,
            )
        else:
            history.ends |= ends
            writer.written_topics.clear()

    async def _history_in(self, destination: Destination, source: Source) -> History:
        """Return a source's history in a cluster, and begin one if it has none."""
        name, cluster_id = source.name, destination.cluster_id
        if (history := self._histories.find(name, cluster_id)) is not None:
            return history
        origin = await self._origin_of(destination, source)
        if (history := self._histories.find(name, cluster_id)) is not None:  # another task was faster
            return history
        if origin is None:
            history = History(cluster_id)
            if any(other.offsets for other in self._histories.of(name)):
                log.warning(
                    "%s has no offsets for the cluster %s, so it starts as a new connector, with the data that its "
                    "source still has. Its offsets for other clusters are kept",
                    name,
                    cluster_id,
                )
        elif origin.cluster_id is None:
            history = origin
            history.cluster_id = cluster_id
            log.warning(
                "%s: its offsets in %s name no cluster, and are taken to be of %s. If they are of another one, this "
                "one gets only the later data: reset them",
                name,
                self._file,
                cluster_id,
            )
        else:
            history = History(cluster_id, dict(origin.offsets), dict(origin.ends))
            log.info("%s takes over its offsets for %s, whose topics were migrated here", name, origin.cluster_id)
        self._histories.put(name, history)
        return history

    async def _origin_of(self, destination: Destination, source: Source) -> History | None:
        """Return the history that a cluster continues, although it does not have that cluster's id."""
        histories = self._histories.of(source.name)
        existing = await destination.topic_ids({topic for history in histories for topic in history.topics})
        for history in reversed(histories):
            if history.is_copied_to(existing):
                return history
        unnamed = self._histories.find(source.name, None)
        if unnamed is not None and await destination.has_records_of(source.config):
            return unnamed
        return None

    async def _verify(self, destination: Destination, name: str, history: History) -> None:
        """Check that a cluster has the records that a history stands for. If it has none, begin a new history.

        Raises:
            ConnectError: It has only a part of them.
        """
        ends, topics = dict(history.ends), history.topics
        existing = await destination.topic_ids(topics)
        missing = history.missing_topics(existing) & topics  # another task may have added a topic meanwhile
        if missing and missing == topics:
            if self._histories.find(name, history.cluster_id) is history:
                log.warning("%s: all topics that it has written to are gone, so it starts as a new connector", name)
                self._histories.put(name, History(history.cluster_id))
            return
        if missing and history.is_inherited:
            raise ConnectError(incomplete(name, f"the topic {min(missing)} was not migrated"))
        if loss := await destination.loss({at: end for at, end in ends.items() if at.topic not in missing}):
            raise ConnectError(incomplete(name, loss))
        if missing:
            text = "%s: %d of its topics were deleted. It continues, and does not write their records again"
            log.warning(text, name, len(missing))
        history.on_verified(missing)

    async def _save(self, connector: str, latest: History) -> None:
        if self._histories.find(connector, latest.cluster_id) is latest:
            self._histories.put(connector, latest)
        if self._file is not None:
            async with self._saving:
                await anyio.to_thread.run_sync(write_private, self._file, write_offsets(self._histories.records()))
