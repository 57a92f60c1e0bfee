"""Which jobs leave a level of a delay topic, and where they go.

A level holds each job for the same time, so its jobs become ready in the order of the log, and only the first needs a
timer. A job that is not due yet moves to the longest level that fits the rest of its delay.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, Protocol

from ottla._common.queues import DELAY_HEADER, DELAY_MS_MAX, delay_header, hold_ms, level_of
from ottla._native import murmur2
from ottla.broker.instant import Instant
from ottla.broker.queues.core.append_times import AppendTimes

Headers = tuple[tuple[str, bytes | None], ...]
NewRecord = tuple[bytes | None, bytes | None, int, Headers]

MARGIN_MS: Final = 20
"""Added to every delay. The data plane reads its clock once for many requests, so a timestamp may be slightly old."""
REJECTED_RETRY_MS: Final = 8000
"""The delay of a job that its queue has rejected."""
_NUMBER_MAX: Final = 2**62


class Record(Protocol):
    @property
    def offset(self) -> int: ...
    @property
    def timestamp_ms(self) -> int: ...
    @property
    def key(self) -> bytes | None: ...
    @property
    def value(self) -> bytes | None: ...
    @property
    def headers(self) -> Headers: ...


class Job(NamedTuple):
    due_ms: int
    """The end of the delay, in monotonic time."""
    key: bytes | None
    value: bytes | None
    headers: Headers
    partition: int | None
    timestamp_ms: int | None


class Ready(NamedTuple):
    """The jobs at the head of a level that must move now."""

    jobs: list[Job]
    next_offset: int | None
    """The offset of the first record that stays, or None if all were ready."""
    next_ms: int = 0
    """When that record becomes ready, in monotonic time."""


class Destination(NamedTuple):
    is_queue: bool
    partition: int


def take_ready(records: Iterable[Record], level: int, times: AppendTimes, now_ms: int) -> Ready:
    """Return the first records of a level that have stayed for its time, or are due."""
    jobs: list[Job] = []
    stay_ms, split_from = hold_ms(level), None
    for record in records:
        appended_ms = times.appended_ms(record.offset, record.timestamp_ms)
        if (given := record.headers) != split_from:  # neighbours often have the same headers
            split_from, (delay_ms, partition, timestamp_ms, headers) = given, _split(given)
        ready_ms = appended_ms + min(stay_ms, delay_ms + MARGIN_MS)
        if ready_ms > now_ms:
            return Ready(jobs, record.offset, ready_ms)
        jobs.append(Job(appended_ms + delay_ms, record.key, record.value, headers, partition, timestamp_ms))
    return Ready(jobs, None)


def _split(headers: Headers) -> tuple[int, int | None, int | None, Headers]:
    """Return a record's delay, partition, timestamp and own headers. Without a valid delay header it has no delay."""
    at = len(headers) - 1
    while at >= 0 and headers[at][0] != DELAY_HEADER:
        at -= 1
    if at >= 0 and (text := headers[at][1]):
        own = headers[:at] + headers[at + 1 :]
        try:
            if b"," not in text:
                return min(max(int(text), 0), DELAY_MS_MAX), None, None, own
            delay_ms, *given = map(int, text.split(b","))
            partition, timestamp_ms = (number if 0 <= number < _NUMBER_MAX else None for number in given)
            return min(max(delay_ms, 0), DELAY_MS_MAX), partition, timestamp_ms, own
        except ValueError:
            return 0, None, None, headers
    return 0, None, None, headers


def is_due(job: Job, now_ms: int) -> bool:
    return job.due_ms + MARGIN_MS <= now_ms


def route(jobs: Iterable[Job], now_ms: int, *, partitions: int, any_partition: int) -> dict[Destination, list[Job]]:
    """Group jobs by their next partition, keeping their order.

    Args:
        partitions: The queue's partition count.
        any_partition: The partition for due jobs that have neither a key nor a valid partition of their own.
    """
    due, waiting = defaultdict[int, list[Job]](list), defaultdict[int, list[Job]](list)
    for job in jobs:
        if not is_due(job, now_ms):
            waiting[level_of(max(job.due_ms - now_ms, 1))].append(job)
        elif job.partition is not None and job.partition < partitions:
            due[job.partition].append(job)
        elif job.key is None or partitions == 1:
            due[any_partition].append(job)
        else:
            due[(murmur2(job.key) & 0x7FFFFFFF) % partitions].append(job)
    by_kind = ((True, due), (False, waiting))
    return {Destination(is_queue, index): some for is_queue, groups in by_kind for index, some in groups.items()}


def records_for(to: Destination, jobs: Sequence[Job], now: Instant) -> list[NewRecord]:
    """Return the records that move jobs. A level gets the rest of each delay, so brokers' clocks are never compared."""
    now_ms, wall_ms = now.now_ms, now.wall_ms
    if to.is_queue:
        return [
            (job.key, job.value, wall_ms if job.timestamp_ms is None else job.timestamp_ms, job.headers) for job in jobs
        ]
    return [
        (key, value, wall_ms, (*headers, delay_header(max(due_ms - now_ms, 0), partition, timestamp_ms)))
        for due_ms, key, value, headers, partition, timestamp_ms in jobs
    ]


def postponed(job: Job, now_ms: int) -> Job:
    """Return a job that its queue has rejected, delayed again so that it does not block its level."""
    return job._replace(due_ms=now_ms + REJECTED_RETRY_MS)
