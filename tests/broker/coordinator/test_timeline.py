"""The committed view, the latest view, and rollback."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from ottla.broker.coordinator.core.timeline import Timeline, TimelineDict


def test_a_change_is_visible_immediately_but_committed_only_below_the_high_watermark() -> None:
    timeline = Timeline()
    d: TimelineDict[str, int] = TimelineDict(timeline)
    d.put("a", 1, offset=0)
    d.put("a", 2, offset=1)
    assert (d.get("a"), d.get_committed("a")) == (2, None)
    timeline.commit(1)
    assert (d.get("a"), d.get_committed("a")) == (2, 1)
    timeline.commit(2)
    assert dict(d.committed_items()) == {"a": 2}


def test_rollback_restores_removed_entries() -> None:
    timeline = Timeline()
    d: TimelineDict[str, int] = TimelineDict(timeline)
    d.put("a", 1, offset=0)
    timeline.commit(1)
    d.remove("a", offset=1)
    d.put("b", 2, offset=2)
    timeline.rollback(1)
    assert dict(d.items()) == {"a": 1}
    assert not d.is_blank


@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("put"), st.integers(0, 3), st.integers()),
            st.tuples(st.just("remove"), st.integers(0, 3), st.just(0)),
            st.tuples(st.just("commit"), st.integers(0, 5), st.just(0)),
            st.tuples(st.just("rollback"), st.integers(0, 5), st.just(0)),
        )
    )
)
def test_both_views_equal_replaying_the_log_up_to_their_offset(steps: list[tuple[str, int, int]]) -> None:
    timeline = Timeline()
    d: TimelineDict[int, int] = TimelineDict(timeline)
    log: list[tuple[int, int | None]] = []
    high_watermark = 0

    def replayed(end: int) -> dict[int, int]:
        state: dict[int, int] = {}
        for key, value in log[:end]:
            if value is None:
                state.pop(key, None)
            else:
                state[key] = value
        return state

    for step, number, value in steps:
        match step:
            case "put":
                d.put(number, value, offset=len(log))
                log.append((number, value))
            case "remove":
                d.remove(number, offset=len(log))
                log.append((number, None))
            case "commit":
                high_watermark = min(len(log), high_watermark + number)
                timeline.commit(high_watermark)
            case "rollback":
                end = max(high_watermark, len(log) - number)
                timeline.rollback(end)
                del log[end:]
        assert dict(d.items()) == replayed(len(log))
        assert dict(d.committed_items()) == replayed(high_watermark)
        assert d.has_committed == bool(replayed(high_watermark))


def test_keys_that_are_set_together_are_committed_and_rolled_back_together() -> None:
    timeline = Timeline()
    values: TimelineDict[str, int] = TimelineDict(timeline)
    values.put_all({"a": 1, "b": 1}, offset=0)
    values.put_all({"b": 2, "c": 2}, offset=2)
    assert dict(values.committed_items()) == {}
    timeline.commit(2)
    assert (dict(values.committed_items()), values.get("b")) == ({"a": 1, "b": 1}, 2)
    timeline.rollback(2)
    assert [values.get(key) for key in "abc"] == [1, 1, None]
