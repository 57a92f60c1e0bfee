"""The sans-I/O parts of job queues against models."""

from __future__ import annotations

from collections import deque
from typing import Any, NamedTuple

from hypothesis import given, settings
from hypothesis import strategies as st

from ottla._common.queues import DELAY_HEADER, DELAY_MS_MAX, DELAY_PARTITIONS, DELAY_STEP_MS, delay_header, level_of
from ottla.broker.instant import Instant
from ottla.broker.queues.core import levels, usage
from ottla.broker.queues.core.append_times import SPANS_MAX, AppendTimes
from ottla.broker.queues.core.usage import JobCount, Progress

HOUR_MS = 3_600_000


class Record(NamedTuple):
    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: levels.Headers


class Level:
    """A partition whose leader has its own wall clock."""

    def __init__(self, skew_ms: int) -> None:
        self.records: deque[Record] = deque()
        self.times, self.end_offset, self.skew_ms = AppendTimes(), 0, skew_ms

    def append(self, key: bytes | None, value: bytes | None, headers: levels.Headers, now_ms: int) -> None:
        self.records.append(Record(self.end_offset, now_ms - self.skew_ms, key, value, headers))
        self.end_offset += 1
        self.times = self.times.observed(self.end_offset, skew_ms=self.skew_ms, now_ms=now_ms, tolerance_ms=5)


delays_ms = st.one_of(st.integers(1, 5_000), st.integers(1, DELAY_MS_MAX))
skews_ms = st.integers(-100 * HOUR_MS, 100 * HOUR_MS)


@settings(max_examples=50)
@given(st.lists(st.tuples(st.integers(0, 3_000), delays_ms, st.booleans()), max_size=6), st.randoms())
def test_every_job_is_released_once_and_on_time_whatever_the_wall_clocks(sends: Any, random: Any) -> None:
    topic = [Level(random.randint(-HOUR_MS, HOUR_MS)) for _ in range(DELAY_PARTITIONS)]
    unsent, due_ms, released_ms, copies = deque(enumerate(sends)), dict[bytes, int](), dict[bytes, int](), 0
    now_ms = next_send_ms = 0
    while unsent or any(level.records for level in topic):
        if unsent and now_ms >= next_send_ms:
            number, (pause_ms, delay_ms, is_foreign) = unsent.popleft()
            due_ms[value := b"%d" % number], next_send_ms = now_ms + delay_ms, now_ms + pause_ms
            headers = ("own", None), delay_header(delay_ms, 1, None)
            topic[0 if is_foreign else level_of(delay_ms)].append(None, value, headers, now_ms)
        wakeups_ms = [next_send_ms] if unsent else []
        for index, level in enumerate(topic):
            if not level.records:
                continue
            ready = levels.take_ready(level.records, index, level.times, now_ms)
            wakeups_ms.append(now_ms if ready.jobs else ready.next_ms)
            for _ in ready.jobs:
                level.records.popleft()
            for to, jobs in levels.route(ready.jobs, now_ms, partitions=2, any_partition=0).items():
                for key, job, _, own in levels.records_for(to, jobs, Instant(now_ms, 0)):
                    copies += 1
                    if to.is_queue:
                        assert (job in released_ms, to.partition, own) == (False, 1, (("own", None),))
                        released_ms[job or b""] = now_ms
                    else:
                        topic[to.partition].append(key, job, own, now_ms)
        now_ms = min(wakeups_ms, default=now_ms)
    assert released_ms.keys() == due_ms.keys()
    assert all(0 <= released_ms[job] - due <= DELAY_STEP_MS + 2 * levels.MARGIN_MS for job, due in due_ms.items())
    assert copies <= len(sends) * (DELAY_PARTITIONS + 3)


@given(st.lists(st.tuples(st.integers(0, 10_000), st.none() | skews_ms, st.booleans(), st.integers(0, 2_000))))
def test_no_record_seems_older_than_it_is(events: Any) -> None:
    """The leader's clock changes at most once between two observations, each of which comes after some delay."""
    times, now_ms, skew_ms, has_changed = AppendTimes().observed(0, skew_ms=0, now_ms=0, tolerance_ms=250), 0, 0, False
    appended: list[tuple[int, int]] = []
    for pause_ms, new_skew_ms, is_observed, latency_ms in [*events, (0, None, True, 0)]:
        if new_skew_ms is not None and not has_changed:
            skew_ms, has_changed = new_skew_ms, True
        now_ms += pause_ms
        appended.append((now_ms, now_ms - skew_ms))
        if is_observed:
            now_ms, has_changed = now_ms + latency_ms, False
            times = times.observed(len(appended), skew_ms=now_ms - appended[-1][1], now_ms=now_ms, tolerance_ms=250)
    assert len(times.spans) <= SPANS_MAX
    start = len(appended) // 3
    for offset, (true_ms, timestamp_ms) in enumerate(appended[start:], start):
        assert true_ms <= times.within(start, len(appended)).appended_ms(offset, timestamp_ms) <= now_ms


def test_more_clock_changes_than_spans_keep_the_large_ones_apart() -> None:
    times, skews = AppendTimes(), [HOUR_MS * (offset < 50) + 300 * (offset % 2) for offset in range(100)]
    for offset, skew_ms in enumerate(skews):
        times = times.observed(offset + 1, skew_ms=skew_ms, now_ms=offset * 1000, tolerance_ms=250)
    assert len(times.spans) == SPANS_MAX
    errors_ms = [times.appended_ms(at, at * 1000 - skew_ms) - at * 1000 for at, skew_ms in enumerate(skews)]
    assert (min(errors_ms), max(errors_ms)) == (0, 300)


def test_records_that_replace_truncated_ones_are_observed_again() -> None:
    times = AppendTimes().observed(10, skew_ms=0, now_ms=1000, tolerance_ms=5).within(0, 8)
    assert times.observed(10, skew_ms=0, now_ms=HOUR_MS, tolerance_ms=5).appended_ms(9, HOUR_MS) == HOUR_MS


@given(st.none() | st.binary(max_size=8) | st.text("0123456789,-", max_size=60).map(str.encode))
def test_any_delay_header_gives_a_job_that_can_be_written(text: bytes | None) -> None:
    level = Level(0)
    level.append(b"key", b"value", ((DELAY_HEADER, text),), 0)
    (job,) = levels.take_ready(level.records, 0, level.times, 0).jobs
    assert 0 <= job.due_ms <= DELAY_MS_MAX
    assert job.timestamp_ms is None or 0 <= job.timestamp_ms < 2**63
    (to,) = levels.route([job], DELAY_MS_MAX + 1000, partitions=3, any_partition=0)
    assert to.is_queue
    assert 0 <= to.partition < 3


@given(
    st.lists(st.booleans(), max_size=60), st.lists(st.tuples(st.integers(0, 9), st.integers(0, 15))), st.integers(1, 9)
)
def test_the_count_of_jobs_equals_a_full_scan(is_job: list[bool], moves: Any, read_size: int) -> None:
    def read(start: int, end: int) -> tuple[int, int]:
        return min(start + read_size, end), sum(is_job[start : min(start + read_size, end)])

    counter, start, end = JobCount(), 0, 0
    for deleted, added in moves:
        end = min(end + added, len(is_job))
        start = min(start + deleted, end)
        assert counter.count(start, end, read) == sum(is_job[start:end])


def test_finished_jobs_after_a_held_one_do_not_fill_the_queue() -> None:
    sizes = {"first_offset": 0, "end_offset": 10_000, "size_bytes": 1_000_000}
    assert usage.unfinished_bytes(Progress(), **sizes) == 1_000_000
    assert usage.unfinished_bytes(Progress(0, 9_999), **sizes) == 100
    assert usage.unfinished_bytes(Progress(9_000), **sizes) == 100_000
    assert usage.trusted(Progress(9_000, 5), 4_000) == Progress(4_000)
