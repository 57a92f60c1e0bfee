"""The console's pages for queues, and "Send again" on dead letters."""

from __future__ import annotations

from collections.abc import Iterator
from unittest.mock import AsyncMock

import httpx
import pytest

import ottla
from ottla.client import Admin
from ottla.client.sync import Producer, ShareConsumer
from ottla.console import watch
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.embedded_broker import EmbeddedBroker
from tests.kit.console import SCRIPT, serving
from tests.kit.waiting import wait_until

Running = tuple[EmbeddedBroker, httpx.Client]
TRACE = (("trace", b"7f"),)


@pytest.fixture(scope="module")
def running() -> Iterator[Running]:
    with (
        ottla.embedded() as broker,
        serving("console", "-b", broker.bootstrap_servers) as url,
        httpx.Client(base_url=url, timeout=60, headers={"hx-request": "true"}) as console,
    ):
        yield broker, console


@pytest.mark.slow
def test_dead_jobs_are_shown_and_return_to_their_queue(running: Running) -> None:
    broker, console = running
    wait_until(lambda: console.post("/queues", data={"name": "mails"}) and broker.admin.queues.list_queues())
    with Producer(broker.bootstrap_servers) as producer, ShareConsumer(broker.bootstrap_servers) as worker:
        worker.subscribe("mails")
        for value in SCRIPT.encode(), b"second":
            producer.send_and_wait("mails", value, headers=TRACE)
            worker.reject(*wait_until(worker.acquire))
            worker.commit()
        page = wait_until(lambda: "has 2 dead jobs" in (text := console.get("/queues/mails").text) and text)
        assert "Offset rejected by client" in page
        assert SCRIPT not in page
        wait_until(lambda: "/queues/mails#why" in console.get("/queues").text)

        wait_until(
            lambda: console.post("/topics/dlq.mails/messages/0/1") and broker.admin.queues.describe("mails").dead == 1
        )
        assert [(job.value, job.headers) for job in wait_until(worker.acquire)] == [(b"second", TRACE)]
        wait_until(lambda: console.post("/queues/mails/redrive").is_success)
        assert [job.value for job in wait_until(lambda: worker.acquire(5))] == [SCRIPT.encode()]


@pytest.mark.slow
def test_other_dead_letters_return_to_their_origin_whole_or_not_at_all(running: Running) -> None:
    broker, console = running

    def send_again(value: bytes | None, prefix: str, **origin: str) -> int:
        headers = [*TRACE * (prefix == "connect"), *((f"__{prefix}.errors.{k}", v.encode()) for k, v in origin.items())]
        offset = producer.send_and_wait("letters", value, headers=headers, partition=0).offset
        wait_until(lambda: console.get(f"/topics/letters/messages/0/{offset}").is_success)
        return console.post(f"/topics/letters/messages/0/{offset}").status_code

    with Producer(broker.bootstrap_servers) as producer:
        producer.send_and_wait("orders", b"original", headers=TRACE, partition=0)
        producer.send_and_wait("_schemas", None, key=b"{}")
        assert send_again(b"of the client", "connect", topic="orders", partition="0", offset="9") == 200
        assert send_again(None, "dlq", topic="orders", partition="0", offset="0") == 200
        assert send_again(b"without its headers", "dlq", topic="orders", partition="0", offset="0") == 410
        assert send_again(b"of a source connector", "connect", topic="orders") == 409
        assert send_again(b"forged", "connect", topic="_schemas", offset="0") == 403
    records = [(record.value, record.headers) for record in broker.records("orders")]
    assert records == [(b"original", TRACE), (b"of the client", TRACE), (b"original", TRACE)]


@pytest.mark.anyio
async def test_queues_beyond_the_budget_of_a_round_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "GROUPS_FOR_S", -1.0)
    async with ottla.embedded() as broker, Admin(servers := broker.bootstrap_servers) as admin:
        for name in "a", "b":
            await admin.queues.create(name)
        watcher = watch.Watcher(admin, servers)
        with monkeypatch.context() as patch:
            patch.setattr(watcher, "poll_queue", AsyncMock(side_effect=KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR)))
            await watcher.poll()
        assert watcher.snapshot.undescribed_queues == 2
        for expected in (1, 1), (2, 0):
            await watcher.poll()
            assert (len(watcher.snapshot.queues), watcher.snapshot.undescribed_queues) == expected
