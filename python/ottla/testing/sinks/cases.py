"""The cases of the contract test."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final, Literal
from unittest import SkipTest

from ottla.testing.inspector import Inspector
from ottla.testing.sinks.proxy import Mode, Proxy
from ottla.testing.sinks.rig import SinkRig
from ottla.testing.sinks.tasks import Task
from ottla.testing.sinks.trial import KEYS, PARTITIONS, Kind, Sent, Trial

ROUND: Final = 12
"""The number of records in a small backlog."""
FROZEN_S: Final = 1.2
"""The least time for which a task is frozen. It stands for the session timeout."""
THAWED_S: Final = 3.0
"""The time that a thawed task gets to do harm, unless it ends by itself."""


def _proxy(trial: Trial) -> Proxy:
    if trial.proxy is None:
        raise SkipTest("the rig has no address")
    return trial.proxy


def _warm_up(trial: Trial) -> None:
    """Deliver a round, so that the task is connected and has committed offsets."""
    trial.produce(KEYS)
    trial.start()
    trial.drain()


def _last_round(trial: Trial) -> None:
    """Produce a record for each key, and delete one key."""
    trial.produce(KEYS, {0: "tombstone"} if trial.rig.has_tombstones else {})


def _finish(trial: Trial, *, may_fail: bool = False) -> None:
    trial.drain(may_fail=may_fail)
    trial.stop()
    trial.check()


def _start_and_finish(trial: Trial) -> None:
    _last_round(trial)
    trial.start()
    _finish(trial)


def _after_late_write(trial: Trial) -> None:
    """Check the target after a write that came too late. One that cannot be fenced must recover with new records."""
    if trial.is_keyed and not trial.guarantee.is_fenced:
        _last_round(trial)
    _finish(trial, may_fail=True)


def backlog(trial: Trial) -> None:
    """Three hours of records wait in three partitions. `tasks.max` is 3, and two tasks join after a third of them."""
    trial.overrides.clear()
    trial.produce(trial.rig.backlog, step_ms=3 * 3_600_000 // trial.rig.backlog)
    _last_round(trial)
    task = trial.start()
    trial.wait(lambda: task.has_ended or len(trial.uncommitted()) <= len(trial.sent) * 2 / 3, "the backlog stays")
    trial.start_others()
    _finish(trial)


def _at_steps(trial: Trial, is_due: Callable[[Task], bool], interrupt: Callable[[Task], None]) -> Task | None:
    """Run a task on a round of records until a step is due, and evict it. Return None if it finishes first."""
    before = trial.uncommitted()
    before += trial.produce(ROUND - len(before), {0: "rejected"} if trial.is_tolerant and not trial.incidents else {})
    uncommitted_copies = trial.check(is_settled=False).keys() & {sent.item.number for sent in before}
    task = trial.start(lambda task: interrupt(task) if is_due(task) else None)
    trial.wait(lambda: task.is_interrupted or task.has_ended or task.stalled or not trial.uncommitted(), "no progress")
    if not task.is_interrupted:
        if task.has_ended:
            trial.fail("a task has failed")
        task.stop()
        trial.wait(lambda: task.is_interrupted or task.has_ended or task.stalled, "the task did not stop")
        if not task.is_interrupted and task.has_ended:
            return None
        interrupt(task)
    trial.incidents += 1
    task.evict()
    repeats = {sent.item.number for sent in trial.uncommitted()} & trial.check(is_settled=False).keys()
    if trial.guarantee.delivery == "at least once" and len(repeats - uncommitted_copies) > trial.rig.batch_size:
        trial.fail(f"{task.steps[-1]}, more than a batch is delivered and not committed: {sorted(repeats)}")
    return task


def _each_step(trial: Trial, interrupt: Callable[[Task], None]) -> Iterator[Task]:
    """Interrupt the first task at its first step, the second at its second, and so on, until one finishes."""

    def is_due(count: int, task: Task) -> bool:
        return len(task.steps) >= count

    count = 1
    while task := _at_steps(trial, partial(is_due, count), interrupt):
        yield task
        count += 1 + count // 40


def kill(trial: Trial) -> None:
    """A task is killed after its second write, before the commit."""
    _at_steps(trial, lambda task: task.steps.count("after put") >= 2, Task.kill)
    _start_and_finish(trial)


def kill_at_each_step(trial: Trial) -> None:
    """A task is killed before and after each write, response, change of a file, dead letter and commit."""
    for task in _each_step(trial, Task.kill):
        task.close()
    _start_and_finish(trial)


def _thaw(trial: Trial, frozen: list[Task]) -> None:
    """Let a successor finish, unless it reports that it is blocked, and then wake the frozen tasks."""
    thaw_at = time.monotonic() + FROZEN_S
    _last_round(trial)
    successor = trial.start()
    trial.wait(lambda: successor.stalled or successor.has_ended or not trial.uncommitted(), "the successor is stuck")
    time.sleep(max(0, thaw_at - time.monotonic()))
    for task in frozen:
        task.thaw()
    stop_at = time.monotonic() + THAWED_S
    trial.wait(lambda: all(task.has_ended for task in frozen) or time.monotonic() > stop_at, "")
    for task in frozen:
        task.stop()
    trial.wait(lambda: all(task.has_ended for task in frozen), "a thawed task did not stop")


def frozen(trial: Trial) -> None:
    """A restarted task freezes during a retry or before a write, and wakes after its successor has finished."""
    _warm_up(trial)
    trial.stop()
    trial.produce(ROUND)
    proxy = trial.proxy

    def on_step(task: Task) -> None:
        if task.steps[-1] == "before put" and task.steps.count("before put") == 1:
            proxy.set_mode("down") if proxy else task.freeze()

    task = trial.start(on_step)
    trial.wait(lambda: task.is_interrupted or task.has_ended or (proxy and proxy.refused), "the task wrote nothing")
    task.freeze()
    task.evict()
    trial.incidents += 1
    if proxy:
        proxy.set_mode("up")
    _thaw(trial, [task])
    _after_late_write(trial)


def frozen_at_each_step(trial: Trial) -> None:
    """A task freezes at each step of `kill_at_each_step`, and all wake after the last successor has finished."""
    tasks: list[Task] = []
    for task in _each_step(trial, Task.freeze):
        tasks.append(task)
        if task.stalled:  # a frozen task holds a lock in the target
            _thaw(trial, tasks)
            _after_late_write(trial)
            tasks = []
    _thaw(trial, tasks)
    _after_late_write(trial)


def _pass(trial: Trial, faulty: Sent, *, restarts: int) -> None:
    """Check that a strict connector stops at a faulty record or delivers it, and then let it pass."""
    if not trial.is_tolerant:
        for _ in range(restarts + 1):
            task = trial.start()
            trial.wait(lambda: task.has_ended or not trial.uncommitted(), "the task neither fails nor delivers")  # noqa: B023
            trial.stop()
            trial.check(is_settled=False)
            if faulty not in trial.uncommitted():
                return
            if f"{trial.topic}-{faulty.item.partition}@{faulty.offset}" not in (task.trace or ""):
                trial.fail(f"the task's trace does not name the record at offset {faulty.offset}")
        trial.overrides |= trial.dead_letter_settings
    trial.start()
    _finish(trial)
    trial.overrides["errors.tolerance"] = "all" if trial.is_tolerant else "none"


def _reject(trial: Trial, kind: Kind, position: int, *, restarts: int) -> None:
    faulty = trial.produce(5, {position: kind}, partition=position % PARTITIONS)[position]
    _pass(trial, faulty, restarts=restarts)
    if kind == "rejected" and faulty.item.number not in trial.dead_letters():
        trial.fail("the rig's rejected_value was not rejected")


def rejected(trial: Trial) -> None:
    """The third of five records is rejected. A strict connector restarts, and a tolerant one also skips a record."""
    _reject(trial, "rejected", 2, restarts=1)
    if trial.is_tolerant:
        trial.overrides["errors.deadletterqueue.topic.name"] = ""
        faulty = trial.produce(3, {1: "rejected"}, partition=0)[1]
        trial.skipped.add(faulty.item.number)
        trial.start()
        _finish(trial)
        if not any("WARNING" in line and f"-0@{faulty.offset}" in line for line in trial.log.splitlines()):
            trial.fail("a record was skipped without a warning")


def rejected_at_each_position(trial: Trial) -> None:
    """Each of five records is rejected in turn."""
    for position in range(5):
        _reject(trial, "rejected", position, restarts=1)


def oversized(trial: Trial) -> None:
    """The third of five records has 1.3 MB, which its topic allows."""
    _reject(trial, "oversized", 2, restarts=0)


@contextmanager
def _in_mode(proxy: Proxy, mode: Mode) -> Iterator[None]:
    proxy.set_mode(mode)
    yield
    proxy.set_mode("up")


def _outage(trial: Trial, mode: Mode) -> None:
    if mode == "throttling" and trial.rig.throttled_response is None:
        raise SkipTest("the rig has no throttled_response")
    outage = (mode == "down" and trial.rig.outage(trial.topic)) or _in_mode(_proxy(trial), mode)
    _warm_up(trial)
    (task,) = trial.tasks
    with outage:
        trial.produce(ROUND)
        trial.wait(
            lambda: task.stalled or task.trace, "the task delivers nothing, and does not report why", timeout_s=30
        )
    trial.check(is_settled=False)
    _last_round(trial)
    trial.drain(may_fail=True)
    trial.wait(lambda: not trial.tasks[0].stalled, "the task still reports that it is stalled")
    _finish(trial)


def down(trial: Trial) -> None:
    """The target breaks its connections and accepts no new ones, until the task has reported why it is stalled."""
    _outage(trial, "down")


def silent(trial: Trial) -> None:
    """The target accepts connections and never responds, until the task has reported why it is stalled."""
    _outage(trial, "silent")


def throttling(trial: Trial) -> None:
    """The target responds that it is overloaded, until the task has reported why it is stalled."""
    _outage(trial, "throttling")


def slow(trial: Trial) -> None:
    """Each response is late, and the task is stopped in the middle of its backlog and started again."""
    _proxy(trial).set_mode("slow")
    trial.produce(2 * ROUND)
    task = trial.start()
    trial.wait(lambda: task.has_ended or len(trial.uncommitted()) < 2 * ROUND, "nothing was committed")
    trial.stop()
    _start_and_finish(trial)


def busy(trial: Trial) -> None:
    """One response is lost. Then a request times out, and the target executes it after the rest of the backlog."""
    proxy = _proxy(trial)
    _warm_up(trial)
    trial.incidents += 1
    proxy.lose_response(trial.rig.write_marker)
    trial.produce(ROUND)
    trial.drain(may_fail=True)
    trial.check()
    trial.incidents += 1
    proxy.delay_request(trial.rig.write_marker)
    trial.produce(ROUND)
    trial.wait(lambda: proxy.delayed, "no request has the rig's write_marker")
    _last_round(trial)
    (task,) = trial.tasks
    trial.wait(lambda: task.stalled or task.has_ended or not trial.uncommitted(), "the retry is stuck")
    if task.has_ended:
        task.evict()
        task = trial.start()
        trial.wait(lambda: task.stalled or task.has_ended or not trial.uncommitted(), "the restarted task is stuck")
    proxy.release()
    _after_late_write(trial)


def recreated(trial: Trial) -> None:
    """The topic is deleted and created again: once while the task runs, and once while it is stopped."""
    _warm_up(trial)
    for is_running in (True, False):
        trial.broker.admin.topics.delete([trial.topic])
        trial.sent = [sent._replace(offset=-1) for sent in trial.sent]
        trial.wait(lambda: not trial.offsets(), "the old offsets remain")
        trial.create_topic()
        trial.time_ms -= 10_000 if trial.is_keyed else 0
        trial.produce(ROUND)
        if not is_running:
            trial.start()
        _finish(trial, may_fail=True)


_CASES: Final = {
    case.__name__: case
    for case in (
        *(backlog, kill, kill_at_each_step, frozen, frozen_at_each_step, rejected, rejected_at_each_position),
        *(oversized, down, silent, slow, throttling, busy, recreated),
    )
}
CASES: Final = tuple(_CASES)
"""The names of the cases."""


def check_sink(rig: SinkRig, case: str, *, broker: Inspector, tolerance: Literal["none", "all"] = "none") -> None:
    """Run one case of the contract test. It blocks, and must not be called in an event loop's thread.

    Args:
        rig: The sink's settings, and a way to read its target.
        case: One of `CASES`.
        broker: An embedded broker, such as the fixture `ottla_broker`. Each call uses new topics.
        tolerance: The connector's `errors.tolerance`. With `all`, it has a dead-letter topic.

    Raises:
        AssertionError: The sink has violated an invariant. The message ends with the tasks' log.
        unittest.SkipTest: The rig cannot run this case. pytest reports the test as skipped.
        ValueError: The case is unknown.
    """
    if case not in _CASES:
        raise ValueError(f"the contract has no case {case!r}: use one of {', '.join(CASES)}")
    with ExitStack() as stack:
        tasks_max = PARTITIONS if case == "backlog" else 1
        _CASES[case](Trial(rig, broker, stack, tolerance=tolerance, tasks_max=tasks_max))
