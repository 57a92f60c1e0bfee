"""The copy of one partition: what to fetch, what to append, and when to stop.

The target's log end is the only checkpoint. Before any batch follows it, the source must show that it still has the
history up to there: by the leader epoch of the last copied batch (KIP-320), and by the last copied record.
"""

from __future__ import annotations

import math
import uuid
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ottla._common.topic_partition import TopicPartition
from ottla._native import decode_batches, mirror_batches
from ottla._protocol.messages.append_mirror_batches import MirrorAppend
from ottla._protocol.messages.describe_mirrors import DescribedMirrorPartition
from ottla._protocol.messages.fetch import PartitionData
from ottla.errors import ErrorCode

NEEDS_NEW_COPY: Final = "needs a new copy, because "
"""The start of an error that later runs keep, since the evidence for it may disappear."""
STALLED_FETCHES: Final = 5
"""After this many fetches without progress below the last stable offset, there is no batch to wait for."""
_FINAL: Final = (ErrorCode.CORRUPT_MESSAGE, ErrorCode.INCONSISTENT_TOPIC_ID)


@dataclass(slots=True, kw_only=True)
class TopicCopy:
    """What the partitions of one topic share."""

    name: str
    topic_id: uuid.UUID
    base_epoch: int
    tombstone_retention_s: float = math.inf
    """The source's `delete.retention.ms`. It is infinite unless the topic is compacted."""
    may_end_in_gap: bool = False
    """Whether an empty response proves that the source has no further batch. Kafka 3 may compact the last one away."""
    holds_delayed_jobs: bool = False
    """Whether the source moves records on, and then deletes them. That is no loss."""


class Append(NamedTuple):
    """A conditional append, and what the target must store before it."""

    request: MirrorAppend
    records: int = 0
    new_epoch: int | None = None
    raises_doubt: bool = False
    """Whether the source may have removed a tombstone from this range, for a record that the copy has."""


def aborted_in(data: PartitionData) -> list[tuple[int, int]]:
    """Return the aborted transactions that overlap a response, also those that began before it."""
    return [(each.producer_id, each.first_offset) for each in data.aborted_transactions or ()]


def _record_at(batches: bytes, offset: int) -> object | None:
    return next((r for batch in decode_batches(batches) for r in batch.records if r[0] == offset), None)


@dataclass(slots=True, eq=False)
class PartitionCopy:
    """One partition's progress. Times are seconds on the caller's monotonic clock."""

    topic: TopicCopy
    at: TopicPartition
    start: int = 0
    end: int = 0
    """The target's log end offset. All its in-sync replicas have the records below it."""
    is_resumed: bool = False
    """Whether `end` and `epochs` are current. False during an append, whose outcome may stay unknown."""
    epochs: dict[int, int] = field(default_factory=dict)
    """The first offset of each of the source's leader epochs, as the target has stored them."""
    validated_epoch: int | None = None
    """The source's current leader epoch when its history was last checked. Fetches are fenced by it."""
    target_epoch: int | None = None
    """The target's leader epoch before `end` was read. A later leader may have lost records."""
    source_start: int = 0
    source_stable: int = -1
    source_end: int = -1
    goal: int | None = None
    """The source's high watermark at the start of this pass."""
    is_fetched: bool = False
    """Whether this pass has applied a fetch, and with it the source's log start offset."""
    is_overtaken: bool = False
    """Whether another command has reached this pass's goal. On a busy partition, it may win every append."""
    follows_start: bool = True
    has_begun: bool = False
    requested_s: float = 0.0
    """When the last fetch was sent. Its response is no newer than that, however late it is processed."""
    complete_s: float = -math.inf
    """The last time at which the copy lacked no tombstone for any of its records."""
    doubts_tombstones: bool = False
    error: str | None = None
    """Why the copy has stopped."""
    retriable_error: str | None = None
    """The retriable error that delays the copy, since `delayed_since_s`."""
    delayed_since_s: float = 0.0
    retry_s: float = 0.0
    stalls: int = 0
    records: int = 0
    size_bytes: int = 0
    """The bytes that this process has appended."""
    fetched_bytes: int = 0
    fetched_offsets: int = 0

    @property
    def position(self) -> int:
        """The offset of the next fetch."""
        return max(self.end, self.source_start)

    @property
    def is_done(self) -> bool:
        is_current = self.is_overtaken or (self.is_fetched and self.is_resumed)
        return is_current and self.goal is not None and self.end >= self.goal

    @property
    def is_blocked(self) -> bool:
        """Whether an open transaction in the source holds the copy back."""
        return 0 <= self.source_stable <= self.position < self.source_end

    def stop(self, reason: str) -> None:
        self.error = self.error or reason

    @property
    def has_diverged(self) -> bool:
        """Whether an offset may name different records in the two clusters."""
        return self.error is not None and self.error.startswith(NEEDS_NEW_COPY)

    def retry(self) -> None:
        """Try a stopped copy again, since its permission may have been granted, or its batch repaired."""
        if self.error and not self.has_diverged:
            self.error, self.is_resumed, self.is_fetched = None, False, False

    def diverge(self, reason: str) -> None:
        self.stop(f"{NEEDS_NEW_COPY}{reason}. Delete the topic in the target, or --exclude it")

    def on_error(self, cluster: str, code: ErrorCode, message: str | None, now_s: float) -> None:
        """Handle an error of the `source` or the `target`: retry later, or stop."""
        text = f"{message} ({code.name})" if message and code.name not in message else message or code.name
        if cluster == "source":
            self.validated_epoch = None
        else:
            self.is_resumed = False
        if code is ErrorCode.CORRUPT_MESSAGE and cluster == "source":
            self.stop(f"the source has a corrupt batch at offset {self.position}: {text}")
        elif code.name.endswith("AUTHORIZATION_FAILED"):
            needs = "Read on the topic" if cluster == "source" else "Write on the topic and Alter on the cluster"
            self.stop(f"the {cluster} denies access: {text}. Its login needs {needs}")
        elif (cluster == "target" and code in _FINAL) or not (code.retriable or code is ErrorCode.OFFSET_OUT_OF_RANGE):
            self.stop(f"the {cluster} rejects the copy at offset {self.position}: {text}")
        else:
            self._delay(f"the {cluster}: {text}", now_s)

    def _delay(self, retriable_error: str, now_s: float) -> None:
        self.retriable_error, self.delayed_since_s = (
            retriable_error,
            self.delayed_since_s if self.retriable_error else now_s,
        )
        self.retry_s = now_s + min(1.0, 0.05 + (now_s - self.delayed_since_s) / 2)

    def resume(self, start: int, end: int, stored: DescribedMirrorPartition, age_s: float, now_s: float) -> None:
        """Continue at the target's log end. `stored` was read after it, and its progress is `age_s` old."""
        if end < self.end:
            self.complete_s = -math.inf
        if 0 <= stored.source_end_offset <= end:
            self.complete_s = max(self.complete_s, now_s - age_s)
        self.start, self.end, self.is_resumed, self.validated_epoch = start, end, True, None
        self.epochs = {each.epoch: each.start_offset for each in stored.source_epochs}
        self.has_begun = end > 0 or stored.reported_ms >= 0
        self.source_start = 0  # after a loss in the target, the skipped offsets must be reported
        if stored.error.startswith(NEEDS_NEW_COPY):
            self.stop(stored.error)

    def check_topic_id(self, topic_id: uuid.UUID | None) -> None:
        if topic_id != self.topic.topic_id:
            self.diverge("the topic was deleted and re-created in the source")

    def last_epoch(self) -> int | None:
        """Return the source's leader epoch of the last copied offset, if it is known."""
        return max((epoch for epoch, start in self.epochs.items() if start < self.end), default=None)

    def check_epoch_end(self, epoch: int, end_offset: int) -> None:
        """Check the source's response to OffsetForLeaderEpoch for `last_epoch`."""
        if epoch != (last := self.last_epoch()) or end_offset < self.end:
            shared = max(0, end_offset if last is None or epoch == last else min(end_offset, self.epochs[last]))
            self.diverge(f"it was copied up to offset {self.end}, and the source was truncated or restored at {shared}")

    def check_record(self, offset: int, source: PartitionData, target: PartitionData) -> bool:
        """Compare the record at a copied offset in both clusters. Return whether that was conclusive.

        A source that was started on a backup of its disks repeats leader epochs, so only its records differ.
        """
        made = mirror_batches(source.records or b"", offset, aborted_in(source))
        if made.next_offset <= offset or not target.records:
            return False
        try:
            there, here = _record_at(made.batches, offset), _record_at(bytes(target.records), offset)
        except ValueError:
            return False
        if there != here and ((there and here) or not (made.has_holes or self.topic.tombstone_retention_s < math.inf)):
            self.diverge(f"the source was truncated or restored, and now has another record at offset {offset}")
        return bool(there and here) or self.error is not None

    def on_out_of_range(self, source_start: int) -> range:
        """Handle a fetch outside the source's log. Return the offsets that it deleted before they were copied."""
        lost = range(self.position, source_start)
        if not lost:
            self.diverge(f"it was copied up to offset {self.position}, and the source was truncated to before that")
        self.source_start = source_start
        return lost if self.has_begun else range(0)

    def on_fetched(self, data: PartitionData, *, had_capacity: bool, now_s: float) -> Append | None:
        """Turn a response into an append, or None if the target needs none.

        `had_capacity` is false if other partitions may have used up the response's size limit.
        """
        position = self.position
        self.source_stable, self.source_end = data.last_stable_offset, data.high_watermark
        made = mirror_batches(data.records or b"", position, aborted_in(data))
        end = made.next_offset
        self.fetched_bytes += len(made.batches)
        self.fetched_offsets += end - position
        self.stalls = self.stalls + had_capacity if end == position < self.source_stable else 0
        if end == position and (made.error or (self.stalls >= STALLED_FETCHES and data.records)):
            self.stop(f"the source has a corrupt batch at offset {position}: {made.error or 'it is incomplete'}")
        elif self.stalls >= STALLED_FETCHES and self.topic.may_end_in_gap:
            end = self.source_stable
        elif self.stalls >= STALLED_FETCHES:
            self._delay(f"the source returns no batch at offset {position}", now_s)
            return None
        if made.leader_epoch >= self.topic.base_epoch:
            self.diverge(f"the source's leader epoch {made.leader_epoch} has reached those of the copy")
        if self.error:
            return None
        if end == position < self.source_end:
            end = self.end  # the source's log may start inside a batch, so wait for that batch
        if self.end == 0:
            self.complete_s = self.requested_s
        is_late = now_s - self.complete_s > self.topic.tombstone_retention_s / 2
        raises_doubt = (made.has_holes or made.next_offset < end) and is_late and not self.doubts_tombstones
        if end >= self.source_end:
            self.complete_s = self.requested_s
        start = min(end, max(self.source_start, data.log_start_offset if self.follows_start else 0))
        if end == self.end and start <= self.start:
            self.is_fetched, self.retriable_error = True, None
            self.has_begun |= position == end
            return None
        request = MirrorAppend(
            partition_index=self.at.partition,
            expected_end_offset=self.end,
            end_offset=end,
            log_start_offset=start,
            records=made.batches,
        )
        is_new = made.leader_epoch >= 0 and self.epochs.get(made.leader_epoch, math.inf) > position
        deleted = max(0, position - int.from_bytes(made.batches[:8]))  # those of the first batch below the log's start
        return Append(request, max(0, made.records - deleted), made.leader_epoch if is_new else None, raises_doubt)

    def on_stored(self, append: Append) -> None:
        """Note that the target has stored the append's epoch and doubt."""
        if append.new_epoch is not None:
            self.epochs[append.new_epoch] = self.position
        self.doubts_tombstones |= append.raises_doubt

    def on_mismatch(self, high_watermark: int) -> None:
        """Handle an append that has found another log end. The copy must resume before its next one."""
        if self.goal is not None and high_watermark >= max(self.goal, self.end + 1):
            self.end, self.is_overtaken, self.has_begun, self.retriable_error = high_watermark, True, True, None

    def on_appended(self, append: Append) -> None:
        request = append.request
        self.start, self.end = max(self.start, request.log_start_offset), request.end_offset
        self.is_resumed = self.is_fetched = self.has_begun = True
        self.retriable_error = None
        self.records += append.records
        self.size_bytes += len(request.records)
