"""x"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import AbstractContextManager

import anyio

from ottla._common.topic_partition import TopicPartition
from ottla.client._admin.offsets import EARLIEST, LATEST
from ottla.client._base import Client
from ottla.client._consumer.core.subscription import Subscription
from ottla.client._consumer.partition_scopes import PartitionScopes
from ottla.client._consumer.reader import Reader, ReaderOptions
from ottla.client._names import checked_offset, topic_names, topic_partitions
from ottla.client._network.thread import client_thread, locked, on_client_thread
from ottla.client._records import OffsetAndMetadata
from ottla.client._security_settings import SecuritySettings
from ottla.errors import ErrorCode, KafkaError


class ConsumerBase(Client):
    """x"""

    def __init__(
        self,
        servers: object,
        client_id: str,
        request_timeout_ms: int,
        security: SecuritySettings,
        options: ReaderOptions,
    ) -> None:
        super().__init__(servers, client_id, request_timeout_ms, security)
        self._options = options
        self._subscription = subscription = Subscription()
        self._scopes = PartitionScopes(lambda partition: partition in subscription.revoked)

    def _on_opened(self) -> None:
        self._lock = client_thread().lock
        self._reader = Reader(self.network, self._tasks, self._subscription, self._scopes, self._options)

    def _on_closed(self) -> None:
        self._reader.on_news(None)

    def _on_error(self, error: Exception) -> None:
        self._reader.on_news(error)

    @property
    def _open_reader(self) -> Reader:
        _ = self.network  # raises outside of the block
        return self._reader

    @property
    def group_id(self) -> str:
        """Raises ValueError if there is none."""
        if self._options.group_id is None:
            raise ValueError("this consumer has no group_id")
        return self._options.group_id

    # what to read

    async def subscribe(self, topics: str | Collection[str]) -> None:
        """Share a topic, or several, with the other members of the group. Takes effect in the next `poll`."""
        if self._options.group_id is None:
            raise ValueError("subscribe needs a group_id; use assign to read without a group")
        reader, names = self._open_reader, sorted(set(topic_names(topics)))
        with self._lock:
            reader.subscribe(names)

    async def assign(self, partitions: Collection[TopicPartition]) -> None:
        """Read these partitions without a group's help; those that stay read on where they are.

        Raises: NotFoundError if one does not appear within `request_timeout_ms`.
        """
        await self._open_reader.assign(topic_partitions(partitions))

    @locked
    def assignment(self) -> list[TopicPartition]:
        return sorted(self._subscription.partitions)

    def generation_id(self) -> int:
        """The group's generation, or the member's epoch, in which this member got its partitions; -1: none."""
        return self.identity()[0] or -1

    @locked
    def position(self, partition: TopicPartition) -> int | None:
        """The next offset to be handed out; None until it is known. Raises KeyError if not assigned."""
        unread = (r.offset for r in reversed(self._subscription.unread) if (r.topic, r.partition) == partition)
        return next(unread, self._subscription.state(partition).position)

    @locked
    def high_watermark(self, partition: TopicPartition) -> int:
        """As of the last fetch; -1 before it. Raises KeyError if not assigned."""
        return self._subscription.state(partition).high_watermark

    @locked
    def lag(self, partition: TopicPartition) -> int | None:
        """How many offsets are ahead of the position, as of the last fetch; None until that is known.

        With isolation_level="read_committed" those of open transactions do not count. Raises KeyError if not assigned.
        """
        end_offset, position = self._subscription.state(partition).end_offset, self.position(partition)
        return None if position is None or end_offset < 0 else max(0, end_offset - position)

    @locked
    def seek(self, partition: TopicPartition, offset: int) -> None:
        """Read on from `offset`. Raises KeyError if not assigned, ValueError if no record can have that offset."""
        self._subscription.seek(partition, checked_offset(offset))

    async def seek_to_time(self, timestamp_ms: int, partitions: Collection[TopicPartition] | None = None) -> None:
        """Read on from the first records that are as young (Unix time), or from the end where none is."""
        found = await self._list_offsets(timestamp_ms, partitions)
        found |= await self._list_offsets(LATEST, [at for at, offset in found.items() if offset < 0])
        for partition, offset in found.items():
            self.seek(partition, offset)

    async def seek_to_beginning(self, partitions: Collection[TopicPartition] | None = None) -> None:
        await self.seek_to_time(EARLIEST, partitions)

    async def seek_to_end(self, partitions: Collection[TopicPartition] | None = None) -> None:
        await self.seek_to_time(LATEST, partitions)

    async def end_offsets(self, partitions: Collection[TopicPartition] | None = None) -> dict[TopicPartition, int]:
        """The first offset that this consumer cannot read yet, of these partitions or of all that are assigned."""
        return await self._list_offsets(LATEST, partitions)

    @on_client_thread
    async def _list_offsets(
        self, timestamp_ms: int, partitions: Collection[TopicPartition] | None
    ) -> dict[TopicPartition, int]:
        chosen = topic_partitions(self._subscription.partitions if partitions is None else partitions)
        timestamps = dict.fromkeys(chosen, timestamp_ms)
        found = await self._open_reader.offsets.list_offsets(
            timestamps, read_committed=self._options.fetch.read_committed
        )
        return {at: listed.offset for at, listed in found.items()}

    @locked
    def pause(self, *partitions: TopicPartition) -> None:
        """Hand out nothing of these partitions, or of all that are assigned now, until `resume`."""
        self._subscription.set_paused(topic_partitions(partitions) or self._subscription.partitions, True)

    @locked
    def resume(self, *partitions: TopicPartition) -> None:
        self._subscription.set_paused(topic_partitions(partitions) or self._subscription.partitions, False)

    def partition_scope(self, partition: TopicPartition) -> AbstractContextManager[anyio.CancelScope]:
        """`with consumer.partition_scope(partition): ...` around work on a partition's records beside `poll`.

        When another member is to have the partition, the block is cancelled, and the other one waits until it is left.
        """
        return self._scopes.enter(partition)

    @property
    def trouble(self) -> KafkaError | None:
        """What keeps the consumer from reading now: brokers that are away, a missing topic, a partition's error."""
        return self._open_reader.trouble

    # offsets

    @locked
    def positions(self) -> dict[TopicPartition, OffsetAndMetadata]:
        """What `commit` commits: behind the last record handed out, where a position is known."""
        return self._subscription.positions()

    @locked
    def rewind(self, *, in_doubt: Mapping[TopicPartition, OffsetAndMetadata] | None = None) -> None:
        """Read once more what was handed out and not committed.

        Args:
            in_doubt: The offsets of a transaction that may have been committed; the consumer asks the coordinator.
        """
        self._subscription.rewind(in_doubt)

    async def commit(self, offsets: Mapping[TopicPartition, OffsetAndMetadata | int] | None = None) -> None:
        """Commit these offsets, or all positions. Raises KafkaError (also when the member was fenced)."""
        await self._open_reader.commit(self._to_commit(offsets))

    def commit_nowait(self, offsets: Mapping[TopicPartition, OffsetAndMetadata | int] | None = None) -> None:
        """Commit in the background, in order with other commits. A failure is logged."""
        self._open_reader.commit_soon(self._to_commit(offsets))

    def _to_commit(
        self, offsets: Mapping[TopicPartition, OffsetAndMetadata | int] | None
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        _ = self.group_id  # raises without one
        if offsets is None:
            return self.positions()
        return {
            at: offset if isinstance(offset, OffsetAndMetadata) else OffsetAndMetadata(checked_offset(offset))
            for at, offset in zip(topic_partitions(offsets), offsets.values(), strict=True)
        }

    @on_client_thread
    async def committed(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, OffsetAndMetadata]:
        """The group's committed offsets; partitions without one are absent."""
        return await self._open_reader.offsets.committed(self.group_id, topic_partitions(partitions))

    @locked
    def identity(self) -> tuple[int, str, str | None]:
        """Generation or epoch, member id and instance id, as the coordinator knows this consumer."""
        return self._reader.identity() if self._was_opened else (-1, "", None)

    @locked
    def on_committed(self, offsets: Mapping[TopicPartition, OffsetAndMetadata]) -> None:
        """These offsets were committed in a producer's transaction."""
        self._subscription.on_committed(offsets)

    def _enter_transaction(self) -> None:
        """From now on only transactions commit: an automatic commit would count records of an aborted one."""
        _ = self.group_id  # raises without one
        self._open_reader.auto_commit = False

    @locked
    def _offsets_for_transaction(self) -> tuple[dict[TopicPartition, OffsetAndMetadata], tuple[int, str, str | None]]:
        """Raises KafkaError if another member may process the same records."""
        self._open_reader.check_membership()
        if self._subscription.has_lost_work:
            text = f"group {self.group_id!r} took partitions whose records were not committed; poll and try again"
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS, text)
        return self.positions(), self.identity()
