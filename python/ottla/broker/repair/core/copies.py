"""Which of a replica's corrupt offsets another replica can supply."""

from __future__ import annotations

from collections.abc import Iterator

from ottla._protocol.messages.read_replica import ReplicaLog


def shared_end_offset(own: ReplicaLog, peer: ReplicaLog) -> int:
    """Return the offset below which both logs have the same history.

    One leader wrote all records of an epoch, and a follower appends only to a prefix of its leader's log. So two logs
    that have the same epoch at one offset are equal up to there (KIP-101).
    """
    if not own.epochs:
        # The log predates epochs, or has lost them. Only committed records are then certain to belong in it.
        return peer.high_watermark
    of_peer = dict(_epoch_ranges(peer))
    shared = (_overlap(offsets, of_peer[epoch]) for epoch, offsets in _epoch_ranges(own) if epoch in of_peer)
    return max((offsets.stop for offsets in shared if offsets), default=0)


def copyable(own: ReplicaLog, peer: ReplicaLog) -> list[range]:
    """Return the corrupt offsets of `own` that `peer` has intact and from the same history, in ascending order."""
    same = range(peer.start_offset, min(peer.end_offset, shared_end_offset(own, peer)))
    intact = [_overlap(offsets, same) for offsets in _intact_ranges(peer)]
    found = (_overlap(wanted, offsets) for wanted in _corrupt_ranges(own) for offsets in intact)
    return [offsets for offsets in found if offsets]


def why_no_copy(own: ReplicaLog, peer: ReplicaLog, offsets: range) -> str:
    """Say why a peer cannot supply the start of these offsets, as the end of a sentence about that peer."""
    first = offsets.start
    if first < peer.start_offset:
        return f"starts at offset {peer.start_offset}"
    if first >= peer.end_offset:
        return f"ends at offset {peer.end_offset}"
    if first >= shared_end_offset(own, peer):
        return "has records of another leader epoch there"
    return "is damaged there too"


def _overlap(one: range, other: range) -> range:
    return range(max(one.start, other.start), min(one.stop, other.stop))


def _epoch_ranges(log: ReplicaLog) -> Iterator[tuple[int, range]]:
    ends = [*(entry.start_offset for entry in log.epochs[1:]), log.end_offset]
    for entry, end_offset in zip(log.epochs, ends, strict=False):
        yield entry.leader_epoch, range(entry.start_offset, min(end_offset, log.end_offset))


def _corrupt_ranges(log: ReplicaLog) -> Iterator[range]:
    return (range(each.first_offset, each.end_offset) for each in log.corrupt)


def _intact_ranges(log: ReplicaLog) -> Iterator[range]:
    first_offset = log.start_offset
    for corrupt in _corrupt_ranges(log):
        yield range(first_offset, corrupt.start)
        first_offset = corrupt.stop
    yield range(first_offset, log.end_offset)
