"""A status 409 is not a record's fault if the sink's own earlier request may have caused it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import httpx
import pytest
import trio
import trio.testing

from ottla.connect.api import RetriableError
from ottla.connect.connectors.http_sink import HttpSinkConfig, HttpSinkTask
from ottla.connect.connectors.monitoring.otlp import OpenTelemetryConfig, OpenTelemetryTask
from ottla.connect.runtime.calls import Calls
from ottla.connect.runtime.sink import Context
from tests.kit.sinks import PARTITION, delivery_of, records_of

Outcome = int | Exception


def webhook(**settings: Any) -> HttpSinkTask:
    return HttpSinkTask(HttpSinkConfig(url="http://hook", **settings), Context("c", 0))


def skipped(task: Any, outcomes: Sequence[Outcome], *, is_restarted: bool = False) -> list[int]:
    """Deliver four records with a retry per second, and return the skipped ones. After `outcomes`, all is accepted."""
    left = list(outcomes)

    def respond(_: httpx.Request) -> httpx.Response:
        outcome = left.pop(0) if left else 200
        if isinstance(outcome, Exception):
            raise outcome
        return httpx.Response(outcome)

    async def main() -> None:
        await task.start()
        task._client = httpx.AsyncClient(transport=httpx.MockTransport(respond))
        if is_restarted:
            await Calls()(task.open, [PARTITION])
        delivery = delivery_of(task, records_of(range(4)))
        while not delivery.is_done:
            try:
                await delivery.step()
            except RetriableError:
                await trio.sleep(1)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    return [record.value for record, _ in task.context.reported]


@pytest.mark.parametrize("batch_size", [1, 2])
@pytest.mark.parametrize(
    "first",
    [httpx.ReadTimeout(""), httpx.WriteError(""), httpx.RemoteProtocolError(""), 408, 500, 502, 503, 504],
    ids=repr,
)
def test_a_conflict_after_an_unknown_outcome_is_retried(first: Outcome, batch_size: int) -> None:
    assert skipped(webhook(batch_size=batch_size), [200, first, 409, httpx.ConnectError(""), 429, 409, 409]) == []


def test_opentelemetry_retries_a_conflict_after_an_unknown_outcome() -> None:
    task = OpenTelemetryTask(OpenTelemetryConfig(url="http://collector", batch_size=1), Context("c", 0))
    assert skipped(task, [504, 409]) == []


def test_the_halves_of_a_batch_with_an_unknown_outcome_are_retried() -> None:
    assert skipped(webhook(batch_size=2), [200, 504, 413, 200, 409]) == []


@pytest.mark.parametrize(("batch_size", "outcomes"), [(1, [409]), (4, [413, 200, 409, 409])])
def test_a_conflict_of_the_first_batch_after_a_restart_is_retried(batch_size: int, outcomes: list[Outcome]) -> None:
    assert skipped(webhook(batch_size=batch_size), outcomes, is_restarted=True) == []


@pytest.mark.parametrize("earlier", [[], [httpx.ConnectError("")], [httpx.ConnectTimeout("")], [429]], ids=repr)
def test_a_conflict_rejects_a_record_that_the_receiver_cannot_have(earlier: list[Outcome]) -> None:
    assert skipped(webhook(), [*earlier, 409]) == [0]


def test_a_conflict_rejects_a_record_after_those_in_doubt() -> None:
    assert skipped(webhook(), [504, 200, 409]) == [1]


@pytest.mark.parametrize(("conflicts", "expected"), [(3, []), (4, [1])])
def test_after_a_restart_any_conflict_is_retried_while_a_request_may_run(conflicts: int, expected: list[int]) -> None:
    """The previous task may have had a larger `batch.size`."""
    assert skipped(webhook(timeout_ms=2_500), [200, *[409] * conflicts], is_restarted=True) == expected


@pytest.mark.parametrize("status", [400, 413, 422])
def test_another_rejection_counts_after_an_unknown_outcome(status: int) -> None:
    assert skipped(webhook(), [504, 409, status]) == [0]


@pytest.mark.parametrize(("conflicts", "expected"), [(3, []), (4, [0])])
def test_a_conflict_rejects_the_record_after_the_timeout(conflicts: int, expected: list[int]) -> None:
    assert skipped(webhook(conflict_timeout_ms=2_500), [504, *[409] * conflicts]) == expected
