"""Runs and their indexes agree with the state of each offset."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from ottla.broker.share.core.acknowledgement import Acknowledgement
from ottla.broker.share.core.records import RecordState, Run, Runs

START, SIZE = 100, 30

states = st.sampled_from((RecordState.AVAILABLE, RecordState.ACQUIRED, RecordState.ARCHIVED))


@st.composite
def runs_of_states(draw: st.DrawFn) -> Runs:
    runs = Runs(START)
    for offset in range(START, START + SIZE):
        runs.put(Run(offset, offset, draw(states), draw(st.integers(0, 1))))
    return runs


@st.composite
def ascending_ranges(draw: st.DrawFn) -> list[tuple[int, int]]:
    edges = draw(st.lists(st.integers(START, START + SIZE - 1), unique=True, max_size=SIZE).map(sorted))
    if draw(st.booleans()):
        return [(edge, edge) for edge in edges]
    return list(zip(edges[::2], edges[1::2], strict=False))


@given(runs_of_states(), ascending_ranges(), st.data())
def test_runs_match_their_offsets(runs: Runs, ranges: Sequence[tuple[int, int]], data: st.DataObject) -> None:
    def by_offset() -> dict[int, Run]:
        return {at: run.cut(at, at) for run in runs for at in range(run.first_offset, run.last_offset + 1)}

    expected = by_offset()
    for first, last in ranges:
        run = Run(first, last, data.draw(states), deadline_ms=data.draw(st.integers(0, 1)))
        runs.put(run)
        expected |= {at: run.cut(at, at) for at in range(first, last + 1)}
    runs.evict_before(data.draw(st.integers(START, START + SIZE)))
    expected = {at: run for at, run in expected.items() if at >= runs.start_offset}
    assert by_offset() == expected
    assert all(before.cut(0, 0) != after.cut(0, 0) for before, after in pairwise(runs))
    assert runs.counts == [sum(run.state is state for run in expected.values()) for state in RecordState]
    for at in expected:
        assert runs.next_free(at) == next((run for run in runs if run.is_free and run.last_offset >= at), None)


@given(st.lists(st.integers(0, 4), min_size=1, max_size=20), st.integers(0, 30))
def test_parts_and_counts_match_the_acknowledgement_types(types: list[int], start_offset: int) -> None:
    one = Acknowledgement(5, 4 + len(types), types)
    parts = list(one.parts())
    assert [kind for first, last, kind in parts for _ in range(first, last + 1)] == types
    assert (parts[0][0], parts[-1][1]) == (5, one.last_offset)
    assert all(before[1] + 1 == after[0] for before, after in pairwise(parts))
    expected = [kind for offset, kind in enumerate(types, 5) if offset >= start_offset]
    counted = [kind for kind, count in one.counts(start_offset) for _ in range(count)]
    assert sorted(counted) == sorted(expected)
