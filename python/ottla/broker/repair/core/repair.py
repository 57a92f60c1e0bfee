"""The repair of one replica: whom to query, what to accept, and when to try again.

A round queries the other replicas in turn until one has some of the corrupt offsets. Those are copied in one piece of
bounded size, and a new round begins, so the pieces of one range may come from different replicas. After a round that
finds nothing, the repair backs off. It never ends while offsets are corrupt.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeAlias

from ottla._common.backoff import backoff
from ottla._protocol.messages.read_replica import ReadReplicaResponse, ReplicaLog
from ottla.broker.repair.core.copies import copyable, why_no_copy

PIECE_BYTES: Final = 64 << 20
"""The size at which a copy is put into the log. It bounds the memory, and each piece rewrites a segment."""
BACKOFF_MS_MIN: Final = 100
BACKOFF_MS_MAX: Final = 30_000


@dataclass(frozen=True, slots=True)
class Peers:
    """The other replicas of the partition."""

    live: tuple[int, ...]
    """Those that can be queried, in the order of preference."""
    down: tuple[int, ...]
    partition_epoch: int
    """It changes with the leader and the ISR, for example when a peer has been repaired."""


@dataclass(frozen=True, slots=True)
class Read:
    """Send ReadReplica for these offsets, and call `on_response` or `on_failure`. No offsets only describe the log."""

    peer_id: int
    offsets: range


@dataclass(frozen=True, slots=True)
class Fill:
    """Put the batches into the log, and call `on_filled` or `on_failure`."""

    peer_id: int
    offsets: range
    batches: bytearray


@dataclass(frozen=True, slots=True)
class Wait:
    """Call `next_step` again at this time, or when the log or the peers have changed."""

    until_ms: int


Step: TypeAlias = Read | Fill | Wait


@dataclass(slots=True)
class _Piece:
    """A copy in progress from the first of the round's remaining peers."""

    offsets: range
    next_offset: int
    source: ReplicaLog
    batches: bytearray = field(default_factory=bytearray)


class Repair:
    def __init__(self) -> None:
        self._known: tuple[object, ...] = ()
        """The peers and the corrupt offsets that the current round began with."""
        self._remaining: list[int] = []
        self._piece: _Piece | None = None
        self._delays_ms: Iterator[float] = backoff(BACKOFF_MS_MIN, BACKOFF_MS_MAX)
        self._retry_ms: int | None = None
        self._outcomes: dict[int, Callable[[range], str]] = {}
        """By peer, a function that says why it has not supplied some offsets."""
        self._without_copy: set[int] = set()
        """The peers whose logs, as described in the current round, have no copy."""
        self.is_stuck = False
        """Whether a whole round has found no copy, and none has been found since."""

    def next_step(self, own: ReplicaLog, peers: Peers, now_ms: int) -> Step:
        """Decide what to do for `own`, the current state of a log that has corrupt offsets."""
        if self._piece is not None:
            if (step := self._continue(self._piece, own)) is not None:
                return step
            self._piece = None
        if (known := (peers, own.corrupt)) != self._known:
            self._known = known
            self._delays_ms = backoff(BACKOFF_MS_MIN, BACKOFF_MS_MAX)
            self._begin_round(peers)
        elif self._retry_ms is not None and now_ms >= self._retry_ms:
            self._begin_round(peers)
        if self._remaining:
            return Read(self._remaining[0], range(0))
        if self._retry_ms is None:
            self._retry_ms = now_ms + int(next(self._delays_ms))
            self.is_stuck = True
        return Wait(self._retry_ms)

    def _begin_round(self, peers: Peers) -> None:
        self._remaining = list(peers.live)
        self._retry_ms = None
        self._without_copy = set()
        self._outcomes = {peer_id: self._outcomes[peer_id] for peer_id in peers.live if peer_id in self._outcomes}
        self._outcomes |= dict.fromkeys(peers.down, lambda _: "is down")

    def _continue(self, piece: _Piece, own: ReplicaLog) -> Step | None:
        """Return the next step of a copy, or None if the log has been truncated or has deleted its offsets."""
        if not _covers(copyable(own, piece.source), piece.offsets):
            return None
        if piece.next_offset < piece.offsets.stop and len(piece.batches) < PIECE_BYTES:
            return Read(self._remaining[0], range(piece.next_offset, piece.offsets.stop))
        return Fill(self._remaining[0], range(piece.offsets.start, piece.next_offset), piece.batches)

    def on_response(self, own: ReplicaLog, response: ReadReplicaResponse) -> None:
        """Handle the response to a `Read`."""
        if response.log is None:
            self.on_failure(f"responded with {response.error_message or response.error_code.name}")
        elif self._piece is None:
            self._on_described(own, response.log)
        else:
            self._on_read(self._piece, own, response.log, response)

    def _on_described(self, own: ReplicaLog, peer: ReplicaLog) -> None:
        if found := copyable(own, peer):
            self._piece = _Piece(found[0], found[0].start, peer)
            self.is_stuck = False
        else:
            peer_id = self._remaining.pop(0)
            self._outcomes[peer_id] = partial(why_no_copy, own, peer)
            self._without_copy.add(peer_id)

    def _on_read(self, piece: _Piece, own: ReplicaLog, peer: ReplicaLog, response: ReadReplicaResponse) -> None:
        # The peer may have been truncated since its last response, or have found corruption as it read.
        read = range(piece.next_offset, response.next_offset)
        if read and read.stop <= piece.offsets.stop and _covers(copyable(own, peer), read):
            piece.batches += response.records
            piece.next_offset = read.stop
        else:
            self._on_unusable(piece, own, peer)

    def _on_unusable(self, piece: _Piece, own: ReplicaLog, peer: ReplicaLog) -> None:
        if _covers(copyable(own, peer), piece.offsets):
            self.on_failure("did not return the offsets that it has")
        elif piece.next_offset > piece.offsets.start:
            piece.offsets = range(piece.offsets.start, piece.next_offset)  # what it has returned is still a copy
        else:
            self._piece = None
            self._on_described(own, peer)

    def on_filled(self) -> None:
        """Handle a `Fill` that has put its batches into the log."""
        self._piece = None
        self._known = ()

    def on_failure(self, reason: str) -> None:
        """Handle a failed `Read` or `Fill`. `reason` is the end of a sentence about the peer."""
        self._piece = None
        self._outcomes[self._remaining.pop(0)] = lambda _: reason

    def abandon_piece(self) -> None:
        """Release the memory of a copy in progress. The next step queries the same peer again."""
        self._piece = None

    def is_lost_everywhere(self, peers: Peers) -> bool:
        """Return whether every peer has shown that it has no copy. One that is down or silent may still have one."""
        return self._without_copy.issuperset((*peers.live, *peers.down))

    def why_stuck(self, offsets: range) -> str:
        """Say for each peer why it has not supplied these offsets."""
        reasons = (f"broker {peer_id} {self._outcomes[peer_id](offsets)}" for peer_id in sorted(self._outcomes))
        return ", ".join(reasons) or "the partition has no other replica"


def _covers(ranges: list[range], offsets: range) -> bool:
    return any(each.start <= offsets.start and offsets.stop <= each.stop for each in ranges)
