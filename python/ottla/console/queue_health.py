"""Sans-I/O health checks of job queues and other share groups."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from ottla._common.queues import dead_letter_topic
from ottla.client import JobCounts
from ottla.console.formatting import counted, duration, number, size
from ottla.console.history import Series
from ottla.console.snapshot import ClusterSnapshot, Finding, GroupState, QueueState, Severity

OLD_MS: Final = 70_000
"""The age of the oldest job from which a backlog is reported."""
RECENT_MS: Final = 10 * 60 * 1000
"""For this long after a job has died or was discarded, that is an error, and then a warning."""
RETRYING_MANY: Final = 10
NEARLY_FULL: Final = 0.9
REASON_CHARACTERS_MAX: Final = 200


def _command(snapshot: ClusterSnapshot, words: str, *arguments: str) -> str:
    separator = ["--"] if arguments[0].startswith("-") else []
    return shlex.join(["ottla", *words.split(), "-b", snapshot.servers, *separator, *arguments])


def summary(jobs: JobCounts) -> str:
    """Format the counts as `3 waiting, 2 running, 0 retrying`."""
    return f"{number(jobs.waiting)} waiting, {number(jobs.running)} running, {number(jobs.retrying)} retrying"


def of_queue(snapshot: ClusterSnapshot, queue: QueueState, now_ms: int) -> list[Finding]:
    """Explain why a queue's jobs wait, fail or are rejected. The last finding has the counts."""
    known, found = queue.description, []
    name, jobs = known.name, known.jobs
    subject = f"Queue {name}"
    if known.errors:
        why = "\n".join(f"{figure.capitalize()}: {error}." for figure, error in known.errors.items())
        found.append(Finding("warning", f"{subject} cannot be read in full", why))
    if (
        known.max_bytes is not None
        and known.used_bytes is not None
        and known.used_bytes >= NEARLY_FULL * known.max_bytes
    ):
        is_full = known.used_bytes >= known.max_bytes
        found.append(
            Finding(
                "bad" if is_full else "warning",
                f"{subject} is full, and rejects producers" if is_full else f"{subject} is nearly full",
                f"Its unfinished and delayed jobs take {size(known.used_bytes)} of {size(known.max_bytes)}.",
                "Add workers, or raise the limit:",
                _command(snapshot, "configs set topic", name, f"ottla.queue.max.bytes={2 * known.max_bytes}"),
            )
        )
    if known.dead:
        severity: Severity = "warning"
        why = f"They are in the topic {dead_letter_topic(name)}."
        if (last := queue.last_death) is not None:
            severity = "bad" if now_ms - queue.last_death_ms < RECENT_MS else "warning"
            attempts = f" after {counted(last.attempts, 'attempt')}" if last.attempts else ""
            reason = last.reason[:REASON_CHARACTERS_MAX].rstrip(".")
            why += f" The last one died {duration(now_ms - queue.last_death_ms)} ago{attempts}: {reason}."
        remedy = "The workers' logs have the errors. Fix the cause, and then retry the jobs:"
        what = f"{subject} has {counted(known.dead, 'dead job')}"
        found.append(Finding(severity, what, why, remedy, _command(snapshot, "queues redrive", name)))
    if jobs is not None:
        found += _of_jobs(subject, "job", jobs, known.workers, queue.waiting_history)
        counts = f"Jobs: {summary(jobs)}, {number(known.delayed)} delayed, {number(known.dead)} dead."
        counts += f" The oldest is {duration(jobs.oldest_age_ms)} old." if jobs.oldest_age_ms is not None else ""
        if all(finding.severity == "note" for finding in found):
            found.append(Finding("good", f"{subject} is healthy", counts))
        else:
            found.append(Finding("note", f"{subject} has {counted(known.workers or 0, 'worker')}", counts))
    return [replace(finding, queue=name) for finding in found]


def of_share_group(group: GroupState, jobs: JobCounts, members: int) -> list[Finding]:
    """Explain why the records of a share group that is no queue wait or fail."""
    return list(_of_jobs(f"Group {group.group_id}", "record", jobs, members, group.lag_history))


def _of_jobs(subject: str, noun: str, jobs: JobCounts, workers: int | None, backlog: Series) -> Iterator[Finding]:
    age_ms = jobs.oldest_age_ms or 0
    if jobs.discarded:
        yield Finding(
            "bad" if (jobs.last_discard_age_ms or 0) < RECENT_MS else "warning",
            f"{subject} has discarded {counted(jobs.discarded, noun)}",
            "They were rejected or ran out of attempts, and the group has no dead-letter topic. "
            f"The last one was discarded {duration(jobs.last_discard_age_ms)} ago.",
            "A queue retries with backoff and keeps such records: see `ottla queues create --help`.",
        )
    if jobs.dying and jobs.dead_letter_error:
        what = f"{subject} cannot write {counted(jobs.dying, 'dead letter')}"
        why = f"{jobs.dead_letter_error.rstrip('.')}."
        yield Finding("bad", what, why, "Fix the dead-letter topic. The broker keeps the records and retries.")
    if jobs.is_paused and jobs.waiting:
        why = f"It has started share.partition.max.record.locks {noun}s that are not finished: {summary(jobs)}."
        remedy = "It continues as they succeed or run out of attempts."
        yield Finding("warning", f"{subject} delivers no new {noun}s", why, remedy)
    if jobs.retrying:
        yield Finding(
            "warning" if jobs.retrying >= RETRYING_MANY else "note",
            f"{subject} retries {counted(jobs.retrying, noun)}",
            "Their handlers failed or timed out, or their workers died. Each waits longer before its next attempt.",
            "The workers' logs have the errors.",
        )
    if not jobs.waiting:
        return
    lag_text = f"{subject} has {counted(jobs.waiting, f'waiting {noun}')}, and its oldest is {duration(age_ms)} old"
    if workers == 0:
        yield Finding("bad", lag_text, "It has no workers.", "Start a worker, or delete it if it is obsolete.")
    elif age_ms > OLD_MS and jobs.waiting > jobs.running and not jobs.is_paused:
        if (trend := backlog.trend()) < 0:
            needs = duration(jobs.waiting / -trend * 1000)
            yield Finding("note", lag_text, f"It catches up by {number(-trend)} per second, and needs about {needs}.")
        elif jobs.running or jobs.retrying:
            why = f"The backlog does not shrink: {summary(jobs)}."
            yield Finding("warning", lag_text, why, "Add workers, or raise their concurrency.")
        else:
            why = "Its workers send heartbeats, but hold nothing."
            remedy = "Read their logs. An open transaction in the topic also holds back what was written after it."
            yield Finding("bad", lag_text, why, remedy)
