"""The client's core under any order of calls: nothing is skipped, repeated or reordered."""

from __future__ import annotations

import struct
from typing import Any

import pyarrow as pa
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from ottla._native import FetchedRecords, RecordSlice, build_batch
from ottla._protocol.header import encode_response_frame
from ottla._protocol.messages.sync_group import SyncGroupRequest, SyncGroupResponse
from ottla._protocol.versions import ApiKey
from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.client._consumer.core.progress import Progress
from ottla.client._consumer.core.subscription import OffsetReset, Subscription
from ottla.client._network.core.wire import Wire

PARTITIONS = [TopicPartition("a", 0), TopicPartition("a", 1), TopicPartition("b", 0)]
partitions = st.sampled_from(PARTITIONS)
blobs = st.none() | st.binary(max_size=8)


class Consuming(RuleBasedStateMachine):
    """The model tracks each partition's next offset, and the offset that a rewind returns to."""

    def __init__(self) -> None:
        super().__init__()
        self.subscription = Subscription()
        self.subscription.assign(PARTITIONS)
        self.next: dict[TopicPartition, int] = {}
        self.safe: dict[TopicPartition, int] = {}
        self.in_flight: list[tuple[TopicPartition, int]] = []
        self.routed: dict[TopicPartition, int] = {}
        self.stored: dict[TopicPartition, int] = {}
        """The offsets that the coordinator has."""
        self.commits: list[tuple[dict[TopicPartition, OffsetAndMetadata], dict[TopicPartition, int]]] = []
        """The commits in flight, each with the offsets that the coordinator must have after it."""
        for at in PARTITIONS:
            self.seek(at, 0)
        self.fetch(responses=True)

    def fetch_offsets(self) -> dict[TopicPartition, int]:
        return {at: state.fetch_offset for at, state in self.subscription.partitions.items() if state.is_fetchable}

    @invariant()
    def the_sets_of_changes_agree_with_a_scan(self) -> None:
        states, before, self.routed = self.subscription.partitions, self.routed, self.fetch_offsets()
        changed = {at for at in PARTITIONS if before.get(at) != self.routed.get(at)}
        assert changed <= self.subscription.take_touched().keys()
        assert self.subscription.buffered == {at: state for at, state in states.items() if state.buffered is not None}
        assert self.subscription.lacks_positions() == any(state.lacks_position for state in states.values())

    @rule(at=partitions, offset=st.integers(0, 8))
    def seek(self, at: TopicPartition, offset: int) -> None:
        self.subscription.seek(at, offset)
        self.next[at] = self.safe[at] = offset

    @rule(responses=st.booleans())
    def fetch(self, responses: bool) -> None:
        self.in_flight += self.fetch_offsets().items()
        while responses and self.in_flight:
            at, offset = self.in_flight.pop(0)
            data = build_batch([(None, b"v", 0, [])] * 4, base_offset=offset - offset % 4)
            self.subscription.on_fetched(
                at, FetchedRecords(*at, data, offset, []), fetch_offset=offset, high_watermark=99
            )

    @rule(count=st.integers(1, 9), kept=st.integers(0, 9), raw=st.booleans())
    def take(self, count: int, kept: int, raw: bool) -> None:
        subscription = self.subscription
        records = subscription.take_slice(records_max=count).records() if raw else subscription.take(records_max=count)
        assert len(records) <= count
        assert not raw or len({record.topic for record in records}) <= 1
        subscription.put_back(records[kept:])
        for record in records[:kept]:
            at = TopicPartition(record.topic, record.partition)
            assert (record.offset, subscription.partitions[at].paused) == (self.next[at], False)
            self.next[at] += 1

    @precondition(lambda self: self.subscription.unread)
    @rule()
    def iterate(self) -> None:
        record = self.subscription.unread.pop()
        self.next[TopicPartition(record.topic, record.partition)] += 1

    @rule(at=partitions, paused=st.booleans())
    def pause(self, at: TopicPartition, paused: bool) -> None:
        self.subscription.set_paused([at], paused)

    @rule()
    def begin_commit(self) -> None:
        self.commits.append((self.subscription.take_uncommitted(), dict(self.next)))

    @rule(at=partitions, offset=st.integers(0, 8))
    def begin_commit_of_another_offset(self, at: TopicPartition, offset: int) -> None:
        self.subscription.mark_uncommitted([at])
        self.commits.append(({at: OffsetAndMetadata(offset)}, {at: offset}))

    @precondition(lambda self: self.commits)
    @rule(is_stored=st.booleans(), is_confirmed=st.booleans())
    def end_commit(self, is_stored: bool, is_confirmed: bool) -> None:
        offsets, expected = self.commits.pop(0)
        if is_stored:
            self.stored |= {at: one.offset for at, one in offsets.items()}
            assert expected.items() <= self.stored.items()
        if is_stored and is_confirmed:
            self.subscription.on_committed(offsets)
            self.safe |= {at: one.offset for at, one in offsets.items()}

    @rule(is_committed=st.booleans(), is_known=st.booleans())
    def end_transaction(self, is_committed: bool, is_known: bool) -> None:
        while self.commits:
            self.end_commit(is_stored=True, is_confirmed=True)
        offsets = self.subscription.take_uncommitted()
        if is_committed:
            self.stored |= {at: one.offset for at, one in offsets.items()}
            assert self.stored == self.next
        if is_committed and is_known:
            self.subscription.on_committed(offsets)
        else:
            self.subscription.rewind(None if is_known else offsets)
        for at in self.subscription.without_position():
            self.subscription.on_committed_found(at, offsets[at] if is_committed else None, OffsetReset.LATEST)
        self.next = self.next if is_committed else self.safe
        self.safe = dict(self.next)

    @rule(at=partitions)
    def lose_and_regain(self, at: TopicPartition) -> None:
        self.subscription.has_lost_work = False
        has_taken = self.subscription.partitions[at].taken_offset >= 0
        self.subscription.revoke([at])
        assert self.subscription.has_lost_work == (self.next[at] > self.safe[at] and has_taken)
        self.subscription.assign(PARTITIONS)
        self.subscription.on_committed_found(at, OffsetAndMetadata(self.safe[at]), OffsetReset.NONE)
        self.next[at] = self.safe[at]

    @invariant()
    def positions_follow_the_returned_records(self) -> None:
        assert {at: one.offset for at, one in self.subscription.positions().items()} == self.next


TestConsuming = Consuming.TestCase


def test_a_commit_covers_what_an_iteration_returned_after_the_last_one() -> None:
    model = Consuming()
    model.take(4, kept=1, raw=False)
    for _ in range(4):
        model.begin_commit()
        model.end_commit(is_stored=True, is_confirmed=True)
        if model.subscription.unread:
            model.iterate()
    assert model.stored[PARTITIONS[0]] == 4


def test_a_late_commit_that_overwrites_a_transactions_offset_is_corrected() -> None:
    model = Consuming()
    model.begin_commit()
    late, model.commits = model.commits, []
    model.take(4, kept=4, raw=False)
    model.end_transaction(is_committed=True, is_known=True)
    model.subscription.on_committed(late[0][0])
    assert {at: one.offset for at, one in model.subscription.take_uncommitted().items()} == {PARTITIONS[0]: 4}


def test_a_rewind_drops_unread_records_that_are_committed() -> None:
    model = Consuming()
    model.take(4, kept=0, raw=False)
    model.begin_commit_of_another_offset(PARTITIONS[0], 4)
    model.end_transaction(is_committed=False, is_known=True)
    assert model.subscription.positions()[PARTITIONS[0]].offset == 4


@given(st.permutations(range(0, 16, 2)))
def test_progress_never_passes_an_unfinished_record(order: list[int]) -> None:
    progress = Progress()
    for offset in sorted(order):
        progress.begin(offset)
    for done, offset in enumerate(order, 1):
        progress.end(offset)
        assert progress.first_unhandled == min(order[done:], default=None)


@given(st.lists(st.integers(0, 40_000), max_size=5), st.integers(50, 50_000))
def test_responses_survive_any_chunking(sizes: list[int], piece: int) -> None:
    wire, stream, found = Wire(client_id="c"), b"", []
    sent = [SyncGroupResponse(assignment=bytes([size % 251]) * size) for size in sizes]
    for response in sent:
        number, _ = wire.request(ApiKey.SYNC_GROUP, 3, SyncGroupRequest())
        frame = encode_response_frame(ApiKey.SYNC_GROUP, 3, response, correlation_id=number)
        stream += struct.pack(">i", len(frame)) + frame
    while stream:
        capacity = wire.free_space()
        count = min(piece, len(capacity), len(stream))
        capacity[:count], stream = stream[:count], stream[count:]
        found += [response for _, response in wire.on_received(count)]
    assert found == sent


@given(
    st.lists(
        st.tuples(blobs, blobs, st.integers(0, 2**40), st.lists(st.tuples(st.text(max_size=3), blobs), max_size=2)),
        min_size=1,
    ),
    st.integers(0, 9),
)
def test_arrow_columns_hold_what_was_written(rows: list[Any], cut: int) -> None:
    before, after = FetchedRecords("t", 3, build_batch(rows), 0, []).take_slice(len(rows)).split(offset=cut)
    assert len(before) == min(cut, len(rows))
    batch = pa.record_batch(RecordSlice([before, *after.records()]))
    batch.validate(full=True)
    assert batch["timestamp"].cast("int64").to_pylist() == [row[2] for row in rows]
    assert batch.drop_columns("timestamp").to_pylist() == [
        {
            "key": key,
            "value": value,
            "offset": i,
            "partition": 3,
            "headers": [{"key": k, "value": v} for k, v in headers],
        }
        for i, (key, value, _, headers) in enumerate(rows)
    ]


def test_after_a_reset_no_unfinished_record_is_committed() -> None:
    progress = Progress()
    for offset in (1, 14, 0, 1):
        progress.begin(offset)
    for offset in (1, 1, 14):
        progress.end(offset)
    assert progress.first_unhandled == 0
    progress.end(0)
    assert progress.first_unhandled is None
    for offset in (10, 11, 11):
        progress.begin(offset)
    assert progress.first_unhandled == 10
