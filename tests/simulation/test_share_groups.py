"""Share groups while the leader, the share coordinator and consumers die, and writes and responses are lost.

Members acquire records of one partition and acknowledge them, or fall silent. The state machines of the partition
leader and the share coordinator are the real ones. Invariants: a record is never redelivered after a confirmed final
acknowledgement; no record exceeds the delivery limit (except for deliveries lost with a leader); and in the end each
record was accepted, rejected or delivered up to the limit.
"""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ottla.broker.share.core.acknowledgement import Acknowledgement, AcknowledgeType
from ottla.broker.share.core.coordinator.config import ShareCoordinatorConfig
from ottla.broker.share.core.partition import FetchedBatch, PersistedBatch, SharePartition, ShareSettings, StateWrite
from ottla.broker.share.core.records import RecordState
from ottla.errors import ErrorCode, KafkaError
from tests.kit.seeds import soak_seeds
from tests.kit.share_lab import ShareLab

MEMBERS = ("a", "b", "c")
LOCK_MS = 1_000
SETTINGS = ShareSettings(record_lock_duration_ms=LOCK_MS, delivery_count_limit=3, partition_max_record_locks=20)
RECORDS = 60
EVENTS = 300
EVENTS_TO_REST_MAX = 20_000
FINAL = (AcknowledgeType.ACCEPT, AcknowledgeType.REJECT)


class World:
    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.states = ShareLab(
            ShareCoordinatorConfig(snapshot_update_records_per_snapshot=self.rng.choice((1, 3, 500)))
        )
        self.states.initialize(start_offset=0)
        self.batches: list[FetchedBatch] = []
        self.epoch = 0
        self.late: list[tuple[int, StateWrite]] = []
        """Writes in flight, with the epoch of the leader that sent them."""
        self.held: dict[int, str] = {}
        """Delivered records that are not acknowledged yet."""
        self.delivered: Counter[int] = Counter()
        self.uncounted: Counter[int] = Counter()
        """Deliveries whose count may have been lost with a leader."""
        self.said: dict[int, dict[int, AcknowledgeType]] = {}
        """Final acknowledgements, by the write that their response waits for."""
        self.requested: set[int] = set()
        self.done: set[int] = set()
        """Records whose final acknowledgement was confirmed to a member."""
        self.lead()

    @property
    def end_offset(self) -> int:
        return self.batches[-1].last_offset + 1 if self.batches else 0

    def lead(self) -> None:
        """Start a new leader from the coordinator's state."""
        self.epoch += 1
        state = self.states.read(self.epoch)
        assert state.error_code is ErrorCode.NONE, state
        kept = [
            PersistedBatch(b.first_offset, b.last_offset, RecordState(b.delivery_state), b.delivery_count)
            for b in state.state_batches
        ]
        self.leader = SharePartition(SETTINGS, state.start_offset, kept)
        self.in_flight: StateWrite | None = None

    # Member actions

    def fetch(self, member: str) -> None:
        offset = self.leader.next_fetch_offset()
        read = [batch for batch in self.batches if offset is not None and batch.last_offset >= offset]
        if offset is None or not read:
            return
        for taken in self.leader.acquire(
            member,
            offset,
            read[: self.rng.randint(1, 4)],
            max_records=self.rng.randint(1, 8),
            batch_size=self.rng.choice((1, 100)),
            is_limit_strict=self.rng.random() < 0.5,
            now_ms=self.states.now_ms,
        ):
            assert taken.delivery_count <= SETTINGS.delivery_count_limit
            for at in range(taken.first_offset, taken.last_offset + 1):
                assert at not in self.done, f"{at} is back"
                self.held[at] = member
                self.delivered[at] += 1
                assert self.delivered[at] - self.uncounted[at] <= SETTINGS.delivery_count_limit, f"{at} once too often"

    def acknowledge(self, member: str, kinds: tuple[AcknowledgeType, ...]) -> None:
        mine = sorted(at for at, holder in self.held.items() if holder == member)
        said = {at: self.rng.choice(kinds) for at in mine if self.rng.random() < 0.8}
        try:
            number = self.leader.acknowledge(
                member, [Acknowledgement(at, at, (kind,)) for at, kind in said.items()], self.states.now_ms
            )
        except KafkaError:  # a lock has expired, or the leader has changed
            for at in said:
                del self.held[at]
            return
        for at, kind in said.items():
            if kind is not AcknowledgeType.RENEW:
                del self.held[at]
            if kind in FINAL and number is not None:
                self.said.setdefault(number, {})[at] = kind
                self.requested.add(at)

    # Leader actions

    def write(self) -> None:
        """Send the state to be persisted."""
        if self.in_flight is None and (write := self.leader.next_write()) is not None:
            self.in_flight = write
            self.late.append((self.epoch, write))

    def arrive(self, *, response_is_lost: bool = False) -> None:
        """A write reaches the coordinator, maybe after its leader has died."""
        if not self.late:
            return
        epoch, write = self.late.pop(0)
        response = self.states.write(
            *((b.first_offset, b.last_offset, b.state, b.delivery_count) for b in write.batches),
            start_offset=write.start_offset,
            leader_epoch=epoch,
            complete=write.delivery_complete_count,
        )
        assert response.error_code is (ErrorCode.NONE if epoch == self.epoch else ErrorCode.FENCED_LEADER_EPOCH)
        if epoch == self.epoch and write is self.in_flight:
            self.settle(is_kept=not response_is_lost)

    def settle(self, *, is_kept: bool) -> None:
        assert self.in_flight is not None
        write, self.in_flight = self.in_flight, None
        self.leader.on_written(write, is_kept=is_kept, now_ms=self.states.now_ms)
        said = self.said.pop(write.number, {})
        if is_kept:
            self.done |= said.keys()

    def advance(self, milliseconds: int) -> None:
        self.states.tick(self.states.now_ms + milliseconds)
        self.leader.on_tick(self.states.now_ms)

    # Events

    def happen(self) -> None:
        rng, member = self.rng, self.rng.choice(MEMBERS)
        match rng.randrange(7):
            case 0 if self.end_offset < RECORDS:
                size = rng.randint(1, 5)
                self.batches.append(FetchedBatch(self.end_offset, self.end_offset + size - 1))
            case 1 | 2:
                self.fetch(member)
            case 3:
                self.acknowledge(member, (*FINAL, AcknowledgeType.RELEASE, AcknowledgeType.RENEW))
            case 4:
                self.write()
            case 5:
                self.arrive()
            case _:
                self.advance(rng.choice((1, 50, LOCK_MS // 2)))

    def go_wrong(self) -> None:
        match self.rng.randrange(6):
            case 0:  # the leader dies
                self.uncounted.update(run_offsets(self.leader))
                self.said.clear()
                self.lead()
            case 1:
                self.states.begin()
            case 2:  # a member dies, and its connection with it
                member = self.rng.choice(MEMBERS)
                self.leader.release(member)
                self.held = {at: holder for at, holder in self.held.items() if holder != member}
            case 3:
                self.arrive(response_is_lost=True)
            case 4 if self.in_flight is not None and self.late:  # the state write in flight never arrives
                self.late.pop()
                self.settle(is_kept=False)
            case _:
                self.states.prune(self.states.machine.prunable())


def run_offsets(leader: SharePartition) -> list[int]:
    """Return the offsets whose latest delivery may be unknown to the share coordinator."""
    return [at for run in leader.runs() if run.member_id for at in range(run.first_offset, run.last_offset + 1)]


@pytest.mark.slow
@given(seed=st.integers(0, 2**32 - 1))
@settings(max_examples=100, deadline=None)
def test_every_record_is_finished_once(seed: int) -> None:
    simulate(seed)


@pytest.mark.soak
def test_fresh_seeds(fresh_seed: int) -> None:
    for seed in soak_seeds(fresh_seed, 2000):
        print("seed", seed)
        simulate(seed)


def simulate(seed: int) -> None:
    world = World(seed)
    for _ in range(EVENTS):
        if world.rng.random() < 0.05:
            world.go_wrong()
        else:
            world.happen()
    for _ in range(EVENTS_TO_REST_MAX):
        world.happen()
        if world.end_offset >= RECORDS and world.leader.start_offset == world.end_offset:
            break
    assert world.leader.start_offset == world.end_offset, "a client waits forever"
    limit = SETTINGS.delivery_count_limit
    lost = [at for at in range(world.end_offset) if at not in world.requested and world.delivered[at] < limit]
    assert not lost
