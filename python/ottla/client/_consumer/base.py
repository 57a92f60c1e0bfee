"""The part of a consumer that manages its assignment, positions and commits."""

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
from ottla.client._names import checked_offset, checked_offsets, topic_partitions
from ottla.client._network.thread import client_thread, locked, on_client_thread
from ottla.client._records import OffsetAndMetadata
from ottla.client._security_settings import SecuritySettings
from ottla.errors import ErrorCode, KafkaError


class ConsumerBase(Client):
    """The base class of `Consumer`: everything except reading records."""

    _dead_letter_topic: str | None = None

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
        ConsumerBase._renew(self)

    def _renew(self) -> None:
        self._subscription = subscription = Subscription()
        self._scopes = PartitionScopes(lambda partition: partition in subscription.revoked)

    _role = "READ"

    def _on_opened(self) -> None:
        self._lock = client_thread().lock
        self._reader = Reader(self.network, self._tasks, self._subscription, self._scopes, self._options)

    def _on_closed(self) -> None:
        self._reader.on_event(None)

    def _on_error(self, error: Exception) -> None:
        self._reader.on_event(error)

    @property
    def _open_reader(self) -> Reader:
        _ = self.network  # raises if the client is not open
        return self._reader

    @property
    def group_id(self) -> str:
        """The consumer's group id.

        Raises:
            ValueError: The consumer has none.
        """
        if self._options.group_id is None:
            raise ValueError("this consumer has no group_id")
        return self._options.group_id

    # assignment and positions

    async def assign(self, partitions: Collection[TopicPartition]) -> None:
        """Read these partitions without group management. Partitions that stay assigned keep their positions.

        The records of a `TopicPartition(topic, index)` whose topic is a `Topic` are decoded with its types.

        Raises:
            NotFoundError: A partition does not appear within `request_timeout_ms`.
            ValueError: The consumer has subscribed.
        """
        reader, chosen = self._open_reader, topic_partitions(partitions)
        given = [partitions] if isinstance(partitions, TopicPartition) else partitions
        self._on_assigning([topic for topic, _ in given])
        await reader.assign(chosen)

    def _on_assigning(self, topics: list[str]) -> None:
        """Prepare to decode these topics, which may be `Topic`s."""

    @locked
    def assignment(self) -> list[TopicPartition]:
        """Return the currently assigned partitions, sorted."""
        return sorted(self._subscription.partitions)

    def generation_id(self) -> int:
        """Return the group generation (classic) or member epoch (KIP-848); -1 if not a member."""
        return self.identity()[0] or -1

    @locked
    def position(self, partition: TopicPartition) -> int | None:
        """Return the offset of the next record to be returned, or `None` until it is known.

        Raises:
            KeyError: The partition is not assigned.
        """
        unread = (r.offset for r in reversed(self._subscription.unread) if (r.topic, r.partition) == partition)
        return next(unread, self._subscription.state(partition).position)

    @locked
    def high_watermark(self, partition: TopicPartition) -> int:
        """Return the partition's high watermark as of the last fetch, or -1 before the first.

        Raises:
            KeyError: The partition is not assigned.
        """
        return self._subscription.state(partition).high_watermark

    @locked
    def lag(self, partition: TopicPartition) -> int | None:
        """Return the number of offsets from the position to the end as of the last fetch, or `None` if unknown.

        With `isolation_level="read_committed"`, the end is the last stable offset.

        Raises:
            KeyError: The partition is not assigned.
        """
        end_offset, position = self._subscription.state(partition).end_offset, self.position(partition)
        return None if position is None or end_offset < 0 else max(0, end_offset - position)

    @locked
    def seek(self, partition: TopicPartition, offset: int, *, leader_epoch: int = -1) -> None:
        """Continue reading a partition at `offset`.

        Args:
            partition: An assigned partition.
            offset: The next offset to read.
            leader_epoch: The leader epoch of the record before it. With that, the consumer detects that the log was
                truncated or restored since, and handles it as `auto_offset_reset` says (KIP-320).

        Raises:
            KeyError: The partition is not assigned.
            ValueError: The offset is negative or exceeds 63 bits.
        """
        (partition,) = topic_partitions([partition])
        self._subscription.seek(partition, checked_offset(offset), leader_epoch=leader_epoch)
        self._subscription.state(partition).topic_id = None  # the offset refers to the topic that exists now

    async def seek_to_time(self, timestamp_ms: int, partitions: Collection[TopicPartition] | None = None) -> None:
        """Seek to the first record at or after a timestamp, or to the end if all are older (KIP-79).

        Transaction markers do not count as records. With `read_committed`, aborted records do not either.

        Args:
            timestamp_ms: Unix milliseconds.
            partitions: The default is all assigned partitions.

        Raises:
            KafkaError: The offsets could not be looked up.
            KeyError: A partition is not assigned.
        """
        if timestamp_ms in (EARLIEST, LATEST):
            found = await self._list_offsets(timestamp_ms, partitions)
        else:
            found = await self._offsets_for_time(timestamp_ms, partitions)
        for partition, offset in found.items():
            self.seek(partition, offset)

    async def seek_to_beginning(self, partitions: Collection[TopicPartition] | None = None) -> None:
        """Seek these partitions, or all assigned ones, to their start. Raises as `seek_to_time` does."""
        await self.seek_to_time(EARLIEST, partitions)

    async def seek_to_end(self, partitions: Collection[TopicPartition] | None = None) -> None:
        """Seek these partitions, or all assigned ones, to their end. Raises as `seek_to_time` does."""
        await self.seek_to_time(LATEST, partitions)

    async def end_offsets(self, partitions: Collection[TopicPartition] | None = None) -> dict[TopicPartition, int]:
        """Look up the end of these partitions, or of all assigned ones (ListOffsets).

        Returns:
            By partition, the high watermark, or the last stable offset with `read_committed`.

        Raises:
            KafkaError: The offsets could not be looked up.
        """
        return await self._list_offsets(LATEST, partitions)

    @on_client_thread
    async def _missed_offsets(self) -> dict[TopicPartition, range]:
        resets = dict(self._subscription.out_of_range)
        starts = await self._open_reader.offsets.list_offsets(dict.fromkeys(resets, EARLIEST))
        committed = await self._open_reader.offsets.committed(self.group_id, resets)
        for at in resets:
            del self._subscription.out_of_range[at]
        # A position that was sought may precede the committed offset by a transaction's marker.
        firsts = {at: max(offset, committed[at].offset if at in committed else 0) for at, offset in resets.items()}
        return {at: missed for at, first in firsts.items() if first and (missed := range(first, starts[at].offset))}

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

    @on_client_thread
    async def _offsets_for_time(
        self, timestamp_ms: int, partitions: Collection[TopicPartition] | None
    ) -> dict[TopicPartition, int]:
        chosen = topic_partitions(self._subscription.partitions if partitions is None else partitions)
        return await self._open_reader.offsets.offsets_for_times(
            dict.fromkeys(chosen, timestamp_ms), read_committed=self._options.fetch.read_committed
        )

    @locked
    def pause(self, *partitions: TopicPartition) -> None:
        """Stop returning records of these partitions, or of all currently assigned ones, until `resume`.

        A rebalance that revokes a partition also ends its pause, even if the partition is assigned again.

        Raises:
            KeyError: A partition is not assigned.
        """
        self._subscription.set_paused(topic_partitions(partitions) or self._subscription.partitions, True)

    @locked
    def resume(self, *partitions: TopicPartition) -> None:
        """Resume these paused partitions, or all assigned ones.

        Raises:
            KeyError: A partition is not assigned.
        """
        self._subscription.set_paused(topic_partitions(partitions) or self._subscription.partitions, False)

    def partition_scope(self, partition: TopicPartition) -> AbstractContextManager[anyio.CancelScope]:
        """Return a cancel scope for work on a partition that runs concurrently with `poll`.

        When the partition is revoked, the `with` block is cancelled, and the rebalance waits until it has exited.
        """
        return self._scopes.enter(partition)

    @property
    def current_error(self) -> KafkaError | None:
        """The error that currently prevents reading, such as an unreachable broker or a missing topic, if any."""
        return self._open_reader.current_error

    # offsets

    @locked
    def positions(self) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the offset after the last returned record, by partition. This is what `commit` saves."""
        return self._subscription.positions()

    @locked
    def rewind(self, *, in_doubt: Mapping[TopicPartition, OffsetAndMetadata] | None = None) -> None:
        """Seek back to the last commit or `seek`, so that uncommitted records are returned again.

        Args:
            in_doubt: The offsets of a transaction that may or may not have committed. For these partitions, the
                consumer fetches the committed offsets from the coordinator before it continues.
        """
        self._subscription.rewind(in_doubt)

    async def commit(self, offsets: Mapping[TopicPartition, OffsetAndMetadata | int] | None = None) -> None:
        """Commit offsets for the group (OffsetCommit). Commits are sent in call order.

        Args:
            offsets: The next offset to read, by partition. The default is `positions()`, of which only the changed ones
                are sent. At most every 30 seconds all are sent, so that those of quiet partitions do not expire.

        Raises:
            FencedError: The group has evicted this member.
            KafkaError: The coordinator rejected the commit or did not respond.
            ValueError: The consumer has no `group_id`.
        """
        await self._open_reader.commit(self._to_commit(offsets))

    def commit_nowait(self, offsets: Mapping[TopicPartition, OffsetAndMetadata | int] | None = None) -> None:
        """Like `commit`, but in the background. A failure is logged."""
        self._open_reader.commit_soon(self._to_commit(offsets))

    @locked
    def _to_commit(
        self, offsets: Mapping[TopicPartition, OffsetAndMetadata | int] | None
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        _ = self.group_id  # raises if the consumer has no group id
        self._open_reader.loop = None  # closing must not commit an earlier offset
        if offsets is None:
            return self._open_reader.positions_to_commit(at_least_one=True)
        checked = checked_offsets(offsets)
        self._subscription.mark_uncommitted(checked)
        return checked

    @on_client_thread
    async def committed(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the group's committed offsets (OffsetFetch). Partitions without one are omitted.

        Raises:
            KafkaError: The coordinator rejected the request or did not respond.
            ValueError: The consumer has no `group_id`.
        """
        return await self._open_reader.offsets.committed(self.group_id, topic_partitions(partitions))

    @locked
    def identity(self) -> tuple[int, str, str | None]:
        """Return the generation or member epoch, the member id and the instance id, for `commit_transaction`."""
        return self._reader.identity() if self._was_opened else (-1, "", None)

    @locked
    def on_committed(self, offsets: Mapping[TopicPartition, OffsetAndMetadata]) -> None:
        """Record that a producer's transaction committed these offsets, so that `rewind` stops at them."""
        self._subscription.on_committed(checked_offsets(offsets))

    def _enter_transaction(self) -> None:
        """Disable automatic commits, which would include the records of an aborted transaction."""
        _ = self.group_id  # raises if the consumer has no group id
        self._open_reader.auto_commit = False

    @locked
    def _offsets_for_transaction(self) -> tuple[dict[TopicPartition, OffsetAndMetadata], tuple[int, str, str | None]]:
        """Return the positions and the identity to commit. Raise `KafkaError` if another member may own the records."""
        self._open_reader.check_membership()
        if self._subscription.has_lost_work:
            text = f"group {self.group_id!r} took partitions whose records were not committed; poll and try again"
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS, text)
        return self._open_reader.positions_to_commit(at_least_one=True), self.identity()


async def missed_offsets(consumer: ConsumerBase) -> dict[TopicPartition, range]:
    """Return the offsets that were deleted before a group's member read them, as found since the last call.

    It sends requests only after a position was out of range.

    Raises:
        KafkaError: The offsets could not be looked up. The next call tries again.
    """
    return await consumer._missed_offsets() if consumer._subscription.out_of_range else {}
