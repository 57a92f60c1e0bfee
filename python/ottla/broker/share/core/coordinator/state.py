"""The persisted state of a share partition: its start offset, and the delivery state of the records from there on."""

from __future__ import annotations

import base64
import heapq
import uuid
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import pairwise
from operator import itemgetter
from typing import Final, NamedTuple

from msgspec import Struct

NO_OFFSET: Final = -1
"""A start offset that is not known yet, or is to stay unchanged."""
NO_EPOCH: Final = -1
"""An epoch in a request that is not to be checked."""
NO_COUNT: Final = -1
"""An unknown count of completed deliveries."""

_ZERO_ID: Final = uuid.UUID(int=0)
_FIRST: Final = itemgetter(0)
_LAST: Final = itemgetter(1)


class SharePartition(NamedTuple):
    """A partition as consumed by one share group (Kafka's `SharePartitionKey`)."""

    group_id: str
    topic_id: uuid.UUID | None
    """None is the all-zero id."""
    partition: int

    @property
    def coordinator_key(self) -> str:
        """The key that determines its partition of `__share_group_state`."""
        topic_id = base64.urlsafe_b64encode((self.topic_id or _ZERO_ID).bytes).rstrip(b"=").decode()
        return f"{self.group_id}:{topic_id}:{self.partition}"


def is_share_partition_key(text: str) -> bool:
    """Return whether `text` is a valid `SharePartition.coordinator_key` (Kafka's `SharePartitionKey.validate`)."""
    parts = text.rsplit(":", 2)  # a group id may itself contain colons
    if len(parts) != 3 or not parts[0].strip():
        return False
    try:
        return len(base64.b64decode(parts[1] + "==", altchars=b"-_", validate=True)) == 16 and int(parts[2]) >= -(2**31)
    except ValueError:
        return False


class StateBatch(NamedTuple):
    """An inclusive range of offsets whose records are in the same state."""

    first_offset: int
    last_offset: int
    delivery_state: int
    """0 available, 2 acknowledged, 3 archiving (waiting for the dead-letter topic), 4 archived."""
    delivery_count: int


class ShareState(Struct, frozen=True, gc=False):
    """The state of a share partition (Kafka's `ShareGroupOffset`, plus the shard's bookkeeping)."""

    snapshot_epoch: int
    state_epoch: int
    leader_epoch: int
    start_offset: int
    """All earlier records are completed. -1 until the first read, when the partition leader chooses it."""
    delivery_complete_count: int
    """The number of completed records from the start offset on, or -1 if unknown."""
    batches: tuple[StateBatch, ...]
    create_timestamp_ms: int = 0
    """Unix milliseconds."""
    write_timestamp_ms: int = 0
    """Unix milliseconds. Later than the creation time if the snapshot was rewritten without changes."""
    update_count: int = 0
    """The number of updates since the snapshot."""
    leader_epoch_max: int = 0
    """The highest leader epoch seen. Leaders with a lower one are fenced."""
    state_epoch_max: int = 0
    snapshot_offset: int = 0
    """The snapshot's offset in the log."""


def combine(batches: Iterable[StateBatch], start_offset: int = NO_OFFSET) -> tuple[StateBatch, ...]:
    """Merge batches that may overlap into the fewest ordered, non-overlapping ones.

    Where batches overlap, the higher delivery count wins, then the higher state, because delivery only moves forward.
    See Kafka's `PersisterStateBatchCombiner`.

    Args:
        start_offset: Earlier offsets are dropped. -1 keeps all.
    """
    waiting = sorted(
        batch if batch.first_offset >= start_offset else batch._replace(first_offset=start_offset)
        for batch in batches
        if start_offset <= batch.last_offset
    )
    found: list[StateBatch] = []
    if all(one.last_offset < other.first_offset for one, other in pairwise(waiting)):
        for batch in waiting:
            if found and found[-1].last_offset + 1 == batch.first_offset and found[-1][2:] == batch[2:]:
                found[-1] = found[-1]._replace(last_offset=batch.last_offset)
            else:
                found.append(batch)
        return tuple(found)
    open_batches: list[tuple[int, int, int]] = []  # (-count, -state, last offset) of the batches that reach `at`
    at = next_start = 0
    while open_batches or next_start < len(waiting):
        if not open_batches:
            at = waiting[next_start].first_offset
        while next_start < len(waiting) and waiting[next_start].first_offset <= at:
            batch = waiting[next_start]
            heapq.heappush(open_batches, (-batch.delivery_count, -batch.delivery_state, batch.last_offset))
            next_start += 1
        count, state, last = open_batches[0]
        if last < at:
            heapq.heappop(open_batches)
            continue
        if next_start < len(waiting):
            last = min(last, waiting[next_start].first_offset - 1)
        before = found[-1] if found else None
        if (
            before is not None
            and before.last_offset + 1 == at
            and (before.delivery_count, before.delivery_state) == (-count, -state)
        ):
            found[-1] = before._replace(last_offset=last)
        else:
            found.append(StateBatch(at, last, -state, -count))
        at = last + 1
    return tuple(found)


def overlay(
    combined: tuple[StateBatch, ...], changes: Iterable[StateBatch], start_offset: int
) -> tuple[StateBatch, ...]:
    """Like `combine` for batches that are already combined and some more, but visit only those that change."""
    found = list(combined[bisect_left(combined, start_offset, key=_LAST) :])
    if found and found[0].first_offset < start_offset:
        found[0] = found[0]._replace(first_offset=start_offset)
    for batch in changes:
        begin = bisect_left(found, batch.first_offset - 1, key=_LAST)
        end = bisect_right(found, batch.last_offset + 1, begin, key=_FIRST)
        found[begin:end] = combine((*found[begin:end], batch), start_offset)
    return tuple(found)
