"""A repeated `put` sends nothing twice, and only a record's own error skips it."""

from __future__ import annotations

import json
import smtplib
from collections.abc import AsyncIterator
from contextlib import nullcontext
from dataclasses import replace
from datetime import date
from decimal import Decimal
from unittest.mock import Mock

import httpx
import pytest
import trio
import trio.testing

from ottla._http.client import ResponseTooLarge
from ottla.connect.api import DATE, DECIMAL, INT32, ConnectError, RetriableError, struct
from ottla.connect.connectors.email import EmailConfig, EmailTask
from ottla.connect.connectors.http_sink import HttpSinkConfig, HttpSinkTask
from ottla.connect.connectors.monitoring.otlp import OpenTelemetryConfig, OpenTelemetryTask
from ottla.connect.connectors.monitoring.prometheus import PrometheusConfig, PrometheusTask
from ottla.connect.runtime.sink import Context
from tests.kit.sinks import PARTITION, delivery_of, records_of


def test_http_resumes_at_the_failed_batch_and_finds_the_rejected_record() -> None:
    taken, busy = [], [[4, 5]]

    def respond(request: httpx.Request) -> httpx.Response:
        if (numbers := json.loads(request.content)) in busy:
            busy.clear()
            return httpx.Response(503)
        taken.extend([] if 2 in numbers else numbers)
        return httpx.Response(400 if 2 in numbers else 200)

    async def main() -> None:
        await task.start()
        task._client = httpx.AsyncClient(transport=httpx.MockTransport(respond))
        delivery = delivery_of(task, records_of(range(6)))
        with pytest.raises(RetriableError, match=r"^hook responded with 503"):
            await delivery.run()
        await delivery.run()

    task = HttpSinkTask(HttpSinkConfig(url="http://hook/secret", batch_size=2), context := Context("c", 0))
    trio.run(main)
    assert (taken, [record.value for record, _ in context.reported]) == ([0, 1, 3, 4, 5], [2])


@pytest.mark.parametrize("batch_size", [1, 2])
def test_http_writes_dates_as_text(batch_size: int) -> None:
    sent = []

    async def main() -> None:
        await task.start()
        transport = httpx.MockTransport(lambda request: sent.append(request.content) or httpx.Response(200))
        task._client = httpx.AsyncClient(transport=transport)
        schema = struct({"due": replace(INT32, name="io.debezium.time.Date"), "paid": DATE, "total": DECIMAL(2)})
        await task.put(records_of([{"due": 20833, "paid": date(2027, 1, 16), "total": Decimal("12.50")}], schema))

    task = HttpSinkTask(HttpSinkConfig(url="http://hook", batch_size=batch_size), Context("c", 0))
    trio.run(main)
    assert [body.strip(b"[]") for body in sent] == [b'{"due":"2027-01-15","paid":"2027-01-16","total":12.50}']


def test_email_resumes_at_the_failed_mail_and_keeps_its_rate(monkeypatch: pytest.MonkeyPatch) -> None:
    server = Mock(**{"send_message.side_effect": [{}, smtplib.SMTPDataError(451, b"later"), {}, {}]})
    monkeypatch.setattr(EmailTask, "_connect", lambda _: server)
    monkeypatch.setattr("ottla.connect.connectors.email.time", Mock(monotonic=lambda: 0))
    task = EmailTask(EmailConfig(host="h", sender="a@b", to=("c@d",), max_per_minute=3), Context("c", 0))
    task.start()
    records = records_of(range(6))
    task.put(records[:4])
    task.put([])
    with pytest.raises(RetriableError):
        task.put(records[4:5])
    task.put(records[4:5])
    task.put(records[5:])
    task.put([])
    bodies = [call.args[0].get_content().split() for call in server.send_message.call_args_list]
    assert (bodies, task.flush()) == ([["0"], ["1"], ["1"], ["2", "3", "4"]], {PARTITION: 5})


@pytest.mark.parametrize(("status", "batch_size"), [(400, 2), (402, 1), (411, 1), (431, 1)])
def test_http_does_not_blame_the_records_for_an_error_of_the_server(status: int, batch_size: int) -> None:
    async def main() -> None:
        await task.start()
        task._client = httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(status)))
        with pytest.raises(ConnectError, match="check url"):
            await delivery_of(task, records_of(range(4))).run()

    task = HttpSinkTask(HttpSinkConfig(url="http://hook", batch_size=batch_size), context := Context("c", 0))
    trio.run(main)
    assert context.reported == []


def test_http_keys_differ_in_a_recreated_topic() -> None:
    keys = []

    async def main() -> None:
        await task.start()
        transport = httpx.MockTransport(lambda r: keys.append(r.headers["Idempotency-Key"]) or httpx.Response(200))
        task._client = httpx.AsyncClient(transport=transport)
        for context.known_ids["t"] in "AB":
            await task.put(records_of([1]))

    task = HttpSinkTask(HttpSinkConfig(url="http://hook"), context := Context("c", 0))
    trio.run(main)
    assert keys == ["t-0-0-A", "t-0-0-B"]


@pytest.mark.parametrize("pause", ["3000", "Sat, 26 Dec 2099 00:00:00 GMT"])
def test_http_waits_for_retry_after_and_keeps_commas_in_headers(pause: str) -> None:
    requests = []

    def respond(request: httpx.Request) -> httpx.Response:
        requests.append(request)
        return httpx.Response(429, headers={"Retry-After": pause})

    async def main() -> None:
        await task.start()
        task._client = httpx.AsyncClient(transport=httpx.MockTransport(respond), headers=task._client.headers)
        for words in ("429", "Retry-After"):
            with pytest.raises(RetriableError, match=words):
                await task.put(records_of([1]))

    task = HttpSinkTask(HttpSinkConfig(url="http://hook", headers=("Accept: a/b", "c/d", "X-A: 1")), Context("c", 0))
    trio.run(main)
    assert [(request.headers["Accept"], request.headers["X-A"]) for request in requests] == [("a/b, c/d", "1")]


@pytest.mark.parametrize("rejects_all", [False, True])
def test_opentelemetry_blames_a_record_only_if_an_empty_request_succeeds(rejects_all: bool) -> None:
    def respond(request: httpx.Request) -> httpx.Response:
        is_rejected = rejects_all or b"timeUnixNano" in request.content
        return httpx.Response(400 if is_rejected else 200, json={"partialSuccess": {}})

    async def main() -> None:
        await task.start()
        task._client = httpx.AsyncClient(transport=httpx.MockTransport(respond))
        with pytest.raises(ConnectError, match="even without records") if rejects_all else nullcontext():
            await delivery_of(task, records_of(range(2))).run()

    task = OpenTelemetryTask(OpenTelemetryConfig(url="http://collector"), context := Context("c", 0))
    trio.run(main)
    assert len(context.reported) == (0 if rejects_all else 2)


@pytest.mark.parametrize(
    ("dropped", "batch_size", "on_data_loss", "rejected"),
    [("0", 2, "fail", 0), ("1", 2, "fail", None), ("1", 2, "warn", 0), ("1", 1, "fail", 2)],
)
def test_opentelemetry_commits_no_dropped_record_unless_configured_to(
    dropped: str, batch_size: int, on_data_loss: str, rejected: int | None, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        await task.start()
        response = httpx.Response(200, json={"partialSuccess": {"rejectedLogRecords": dropped, "errorMessage": "old"}})
        task._client = httpx.AsyncClient(transport=httpx.MockTransport(lambda _: response))
        with pytest.raises(ConnectError, match="dropped 1 items") if rejected is None else nullcontext():
            await delivery_of(task, records_of(range(2))).run()

    config = OpenTelemetryConfig(url="http://collector", batch_size=batch_size, on_data_loss=on_data_loss)
    task = OpenTelemetryTask(config, context := Context("c", 0))
    trio.run(main)
    assert (len(context.reported), "old" in caplog.text) == (rejected or 0, rejected == 0)


def test_a_rejected_record_stays_uncommitted_until_the_server_accepts_another() -> None:
    taken = []

    def respond(request: httpx.Request) -> httpx.Response:
        numbers = json.loads(request.content)
        taken.extend([] if 0 in numbers else numbers)
        return httpx.Response(200 if numbers and 0 not in numbers else 400)

    async def main() -> None:
        await task.start()
        task._client = httpx.AsyncClient(transport=httpx.MockTransport(respond))
        delivery = delivery_of(task, records_of(range(9)))
        while not delivery.is_done:
            await delivery.step()
            left.append(delivery.unwritten().get(PARTITION))

    left: list[int | None] = []
    task = HttpSinkTask(HttpSinkConfig(url="http://hook", batch_size=4), context := Context("c", 0))
    trio.run(main)
    assert (taken, [record.value for record, _ in context.reported]) == ([*range(1, 9)], [0])
    assert left == [0, 0, 0, 2, 4, 8, None]


@pytest.mark.parametrize(
    ("status", "text", "outcome"),
    [(500, "HTTP Status Code 413", None), (500, "Code 401", "forbids a retry"), (501, "", "forbids"), (503, "", "503")],
)
def test_opentelemetry_splits_at_a_server_error_and_blames_only_a_size(status: int, text: str, outcome: str) -> None:
    sizes = []

    def respond(request: httpx.Request) -> httpx.Response:
        sizes.append(request.content.count(b"timeUnixNano"))
        return httpx.Response(status, text=text) if b"large" in request.content else httpx.Response(200)

    async def main() -> None:
        await task.start()
        task._client = httpx.AsyncClient(transport=httpx.MockTransport(respond))
        with pytest.raises(ConnectError, match=outcome) if outcome else nullcontext() as raised:
            await delivery_of(task, records_of(["a", "large"])).run()
        assert (raised is not None and raised.type is RetriableError) == (status == 503)

    task = OpenTelemetryTask(OpenTelemetryConfig(url="http://collector"), context := Context("c", 0))
    trio.run(main)
    assert (sizes[:3], len(context.reported)) == ([2] if status == 503 else [2, 1, 1], outcome is None)


class UnreadableBody(httpx.AsyncByteStream):
    """A body that fails with `error`, or else never ends."""

    def __init__(self, error: Exception | None) -> None:
        self._error = error

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        if self._error is not None:
            raise self._error
        await trio.sleep(1)
        return b" "


@pytest.mark.parametrize("status", [200, 400])
@pytest.mark.parametrize("error", [None, ResponseTooLarge("large"), httpx.DecodingError("gzip"), httpx.ReadError("")])
def test_http_does_not_repeat_an_accepted_request_whose_response_is_unreadable(
    status: int, error: Exception | None, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        await task.start()
        transport = httpx.MockTransport(lambda _: httpx.Response(status, stream=UnreadableBody(error)))
        task._client = httpx.AsyncClient(transport=transport)
        with trio.fail_after(31), nullcontext() if status == 200 else pytest.raises(RetriableError):
            await task.put(records_of([1]))

    task = HttpSinkTask(HttpSinkConfig(url="http://hook"), context := Context("c", 0))
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert (context.reported, "cannot be read" in caplog.text) == ([], status == 200)


def test_only_a_webhook_may_respond_with_a_web_page_and_a_redirect_is_named() -> None:
    async def put(task: HttpSinkTask | OpenTelemetryTask | PrometheusTask, response: httpx.Response) -> None:
        await task.start()
        task._client = httpx.AsyncClient(transport=httpx.MockTransport(lambda _: response))
        await task.put(records_of([1]))

    page, context = httpx.Response(200, html="\n<!DOCTYPE html><title>Log in</title>"), Context("c", 0)
    trio.run(put, hook := HttpSinkTask(HttpSinkConfig(url="http://a"), context), page)
    with pytest.raises(ConnectError, match="web page"):
        trio.run(put, OpenTelemetryTask(OpenTelemetryConfig(url="http://a"), context), page)
    with pytest.raises(ConnectError, match="web page"):
        trio.run(put, PrometheusTask(PrometheusConfig(url="http://a"), context), page)
    with pytest.raises(ConnectError, match="redirect 308: set url"):
        trio.run(put, hook, httpx.Response(308, headers={"Location": "https://a"}))
    assert context.reported == []
