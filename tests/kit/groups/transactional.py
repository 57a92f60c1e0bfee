"""A group shard on a log that supports transactional offset commits and their markers."""

from __future__ import annotations

from collections.abc import Iterable

from ottla._protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
)
from ottla.broker.coordinator.core.shard import (
    Batch,
    CoordinatorRecord,
    LoadedRecord,
    Outcome,
    Producer,
    Reply,
    Shard,
    TransactionEnd,
    TransactionMarker,
    Write,
)
from ottla.broker.groups.core.config import GroupConfig
from ottla.broker.groups.core.machine import GroupMachine
from ottla.errors import ErrorCode
from tests.kit.groups.cached_heartbeats import CachedHeartbeats
from tests.kit.groups.context import GROUP, WRITE_TIMEOUT_MS, GroupContext
from tests.kit.groups.grants import Grants

Logged = LoadedRecord | TransactionMarker


class TransactionalContext(GroupContext):
    """As `GroupContext`; `entries` is the log as a loader reads it."""

    def __init__(self, entries: Iterable[Logged] = (), *, config: GroupConfig | None = None) -> None:
        super().__init__(config=config)
        self.entries: list[Logged] = list(entries)
        self.log = [CoordinatorRecord(b"", b"")] * len(self.entries)
        self.high_watermark = len(self.entries)
        self.machine = GroupMachine(self.config)
        self.cached = CachedHeartbeats(self.machine)
        self.grants = Grants(self.machine, GROUP)
        self.shard = Shard(self.machine, write_timeout_ms=WRITE_TIMEOUT_MS)
        self.shard.load(self.entries, end_offset=len(self.entries), high_watermark=len(self.entries))
        self._take(self.shard.finish_loading(self.now))

    def _append(self, batch: Batch) -> None:
        # Store each entry in the form that loading the log yields: as bytes, with the producer id.
        if batch.marker is not None:
            end = batch.marker
            self.entries.append(TransactionMarker(batch.base_offset, end.producer_id, end.commit))
            self.log.append(CoordinatorRecord(b"", b""))
            self.batch_ends.append(len(self.log))
            return
        super()._append(batch)
        producer_id = -1 if batch.producer is None else batch.producer.producer_id
        self.entries += [
            LoadedRecord(offset, r.key, r.value, producer_id)
            for offset, r in enumerate(batch.records, batch.base_offset)
        ]

    def restarted(self) -> TransactionalContext:
        """Return a new coordinator that has loaded the committed records."""
        other = TransactionalContext(self.entries[: self.high_watermark], config=self.config)
        other.wall_ms = self.wall_ms
        return other

    def lose_uncommitted(self, error: ErrorCode = ErrorCode.KAFKA_STORAGE_ERROR) -> None:
        del self.entries[self.high_watermark :]
        super().lose_uncommitted(error)

    def begin_txn_commit(
        self,
        producer_id: int,
        offsets: dict[tuple[str, int], int],
        *,
        group_id: str = GROUP,
        member_id: str = "",
        generation_id: int = -1,
        instance_id: str | None = None,
        metadata: str | None = "",
        version: int = 5,
    ) -> int:
        caller = self.caller(version=version)
        request = TxnOffsetCommitRequest(
            transactional_id=f"tx{producer_id}",
            group_id=group_id,
            producer_id=producer_id,
            producer_epoch=0,
            generation_id=generation_id,
            member_id=member_id,
            group_instance_id=instance_id,
            topics=tuple(
                TxnOffsetCommitRequestTopic(
                    name=topic,
                    partitions=(
                        TxnOffsetCommitRequestPartition(
                            partition_index=partition, committed_offset=offset, committed_metadata=metadata
                        ),
                    ),
                )
                for (topic, partition), offset in offsets.items()
            ),
        )
        producer = Producer(producer_id, 0)
        self.run(self.machine.transactional_offsets.commit(request, caller, producer, self.now))
        return caller.token

    def txn_commit(self, producer_id: int, offsets: dict[tuple[str, int], int], **options: object) -> set[ErrorCode]:
        """Commit in a transaction; returns the errors of the partitions."""
        response = self.reply_to(self.begin_txn_commit(producer_id, offsets, **options))  # type: ignore[arg-type]
        assert isinstance(response, TxnOffsetCommitResponse)
        return {p.error_code for t in response.topics for p in t.partitions}

    def begin_end(self, producer_id: int, *, commit: bool) -> int:
        """Append the producer's marker, and return the token of the waiting request."""
        token = self.caller(version=0).token
        end = TransactionEnd(producer_id, 0, commit, coordinator_epoch=0, transaction_version=0)
        self.run(Outcome(writes=[Write((), (Reply(token),), marker=end)]))
        return token

    def end(self, producer_id: int, *, commit: bool) -> None:
        assert self.reply_to(self.begin_end(producer_id, commit=commit)) is None
