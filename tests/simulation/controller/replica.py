"""A minimal model of a replica in Kafka's replication protocol: epochs, offsets and the ISR.

A record is its leader epoch and a number. The leader treats follower fetches as acknowledgements, advances the high
watermark, and proposes the ISR. A follower truncates where its epochs diverge from the leader's.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from ottla.broker.replication.core.roles import Follower, Leader, Role

LAG_MAX_MS: Final = 600
Record = tuple[int, int]


@dataclass(slots=True)
class Progress:
    """What a leader knows of one follower."""

    end: int
    caught_up_ms: int
    broker_epoch: int


@dataclass(slots=True, kw_only=True)
class Fetch:
    follower: int
    broker_epoch: int
    leader_epoch: int
    offset: int
    last_epoch: int


@dataclass(slots=True, kw_only=True)
class Fetched:
    leader_epoch: int
    offset: int
    records: list[Record] = field(default_factory=list)
    high_watermark: int = 0
    diverging: tuple[int, int] | None = None
    """The epoch and end offset up to which the leader's and the follower's logs may agree."""


class Replica:
    """A replica. `log` survives restarts; `start` resets everything else."""

    def __init__(self, node: int, *, min_isr: int) -> None:
        self.node = node
        self.min_isr = min_isr
        self.log: list[Record] = []
        self.start()

    def start(self) -> None:
        self.role: Role | None = None
        self.high_watermark = 0
        self.progress: dict[int, Progress] = {}
        self.proposed: list[tuple[int, int]] | None = None
        self.epoch_start = 0

    def take_role(self, role: Role, now_ms: int) -> None:
        old, self.role = self.role, role
        if isinstance(role, Leader):
            if not isinstance(old, Leader) or old.leader_epoch != role.leader_epoch:
                self.progress = {node: Progress(0, now_ms, -1) for node in role.isr}
                self.epoch_start = len(self.log)
            elif old.partition_epoch > role.partition_epoch:
                self.role = old  # the response to an ISR change arrived before this older metadata
                return
            self.proposed = None

    def end_of(self, epoch: int) -> tuple[int, int]:
        """The latest epoch up to this one that the log has, and where it ends."""
        end = next((at + 1 for at in range(len(self.log) - 1, -1, -1) if self.log[at][0] <= epoch), 0)
        return (self.log[end - 1][0] if end else -1), end

    @property
    def last_epoch(self) -> int:
        return self.log[-1][0] if self.log else -1

    # Leader

    def append(self, number: int) -> int | None:
        """Take a record with acks=all; return its offset. None: not enough replicas are in sync, or no leader."""
        if not isinstance(self.role, Leader) or len(self.role.isr) < self._needed():
            return None
        self.log.append((self.role.leader_epoch, number))
        return len(self.log) - 1

    def _needed(self) -> int:
        assert isinstance(self.role, Leader)
        return min(self.min_isr, len(self.role.replicas))

    def is_acknowledged(self, offset: int) -> bool:
        return isinstance(self.role, Leader) and offset < self.high_watermark and len(self.role.isr) >= self._needed()

    def on_fetch(self, fetch: Fetch, now_ms: int) -> Fetched | None:
        role = self.role
        if (
            not isinstance(role, Leader)
            or fetch.leader_epoch != role.leader_epoch
            or fetch.follower not in role.replicas
        ):
            return None
        epoch, end = self.end_of(fetch.last_epoch)
        if fetch.offset and (epoch != fetch.last_epoch or end < fetch.offset):
            return Fetched(leader_epoch=role.leader_epoch, offset=fetch.offset, diverging=(epoch, end))
        before = self.progress.get(fetch.follower)
        has_all = fetch.offset >= len(self.log)
        caught_up_ms = now_ms if has_all or before is None else before.caught_up_ms
        self.progress[fetch.follower] = Progress(fetch.offset, caught_up_ms, fetch.broker_epoch)
        self.advance()
        return Fetched(
            leader_epoch=role.leader_epoch,
            offset=fetch.offset,
            records=self.log[fetch.offset : fetch.offset + 10],
            high_watermark=self.high_watermark,
        )

    def advance(self) -> None:
        """Advance the high watermark. Proposed ISR members count: the controller may have added them already."""
        assert isinstance(self.role, Leader)
        if len(self.role.isr) < self._needed():
            return
        counted = {*self.role.isr, *(node for node, _ in self.proposed or ())} - {self.node}
        ends = [self.progress[node].end if node in self.progress else 0 for node in counted]
        self.high_watermark = max(self.high_watermark, min((len(self.log), *ends)))

    def propose(self, now_ms: int) -> list[tuple[int, int]] | None:
        """Return the desired ISR with the observed broker epochs, or None if it is unchanged.

        A proposal is repeated until its outcome is known, because the controller may have applied it already.
        """
        role = self.role
        assert isinstance(role, Leader)
        if self.proposed is not None:
            return self.proposed
        isr = [self.node]
        for node in role.replicas:
            seen = self.progress.get(node)
            if node == self.node or seen is None:
                continue
            if node in role.isr:
                is_in = now_ms - seen.caught_up_ms <= LAG_MAX_MS
            else:
                is_in = seen.end >= max(self.high_watermark, self.epoch_start)
            isr += [node] * is_in
        if set(isr) == set(role.isr) and not role.is_recovering:
            return None
        self.proposed = [(node, -1 if node == self.node else self.progress[node].broker_epoch) for node in isr]
        return self.proposed

    def reject_proposal(self) -> None:
        """Handle a rejection by the controller."""
        self.proposed = None

    # Follower

    def fetch(self, broker_epoch: int) -> Fetch:
        assert isinstance(self.role, Follower)
        return Fetch(
            follower=self.node,
            broker_epoch=broker_epoch,
            leader_epoch=self.role.leader_epoch,
            offset=len(self.log),
            last_epoch=self.last_epoch,
        )

    def on_fetched(self, fetched: Fetched) -> None:
        role = self.role
        if not isinstance(role, Follower) or (role.leader_epoch, len(self.log)) != (
            fetched.leader_epoch,
            fetched.offset,
        ):
            return  # a stale response
        if fetched.diverging is not None:
            _, own_end = self.end_of(fetched.diverging[0])
            del self.log[min(own_end, fetched.diverging[1]) :]
            self.high_watermark = min(self.high_watermark, len(self.log))
            return
        self.log += fetched.records
        self.high_watermark = max(self.high_watermark, min(len(self.log), fetched.high_watermark))
