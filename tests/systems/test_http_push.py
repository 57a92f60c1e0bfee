"""HttpPushSource acknowledges only records that are in the log."""

from __future__ import annotations

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import pytest

from tests.systems.pipes import Pipe
from tests.systems.servers import free_port

pytestmark = pytest.mark.systems

PUSH = {"connector_class": "HttpPushSource", "topic": "pushed"}


def post(port: int, body: bytes, content_type: str = "application/json") -> int | None:
    """Return the status, if there is a response."""
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
            connection.request("POST", "/", body, {"Content-Type": content_type})
            return connection.getresponse().status
    except (OSError, HTTPException):
        return None


@pytest.mark.parametrize("transactions", ["enabled", "disabled"])
def test_through_kills(tmp_path: Path, transactions: str) -> None:
    port, numbers, acknowledged, stop = free_port(), itertools.count(), [], threading.Event()

    def send() -> None:
        while not stop.wait(0.02):
            if post(port, b"%d" % (number := next(numbers))) == 204:
                acknowledged.append(number)

    def flows() -> None:
        count = len(acknowledged)
        pipe.until(lambda: len(acknowledged) > count + 20)

    pipe = Pipe(tmp_path, "pushed", source=PUSH | {"port": port})
    pipe.settings["exactly.once.source.support"] = transactions
    with pipe:
        with ThreadPoolExecutor() as pool:
            for _ in range(4):
                pool.submit(send)
            try:
                flows()
                pipe.kill_worker()
                pipe.start_worker()
                flows()
                pipe.broker.kill()
                pipe.broker.start()
                flows()
                pipe.broker.kill()
                stop.wait(1)  # these requests reach only the worker's memory
                pipe.kill_worker()
                pipe.broker.start()
                pipe.start_worker()
                flows()
            finally:
                stop.set()
        pipe.until(lambda: set(acknowledged) <= set(pipe.values))
    assert len(set(pipe.values)) == len(pipe.values)


@pytest.mark.light
def test_a_skipped_record_is_not_acknowledged(tmp_path: Path) -> None:
    more = {"port": (port := free_port()), "errors_tolerance": "all", "max_request_bytes": 3_000_000}
    pipe = Pipe(tmp_path, "pushed", source=PUSH | more)
    # With exactly-once, a record that the broker rejects would abort the transaction instead of being skipped.
    pipe.settings["exactly.once.source.support"] = "disabled"
    with pipe:
        pipe.until(lambda: post(port, b"[]") == 204)
        assert post(port, b"\xff", "text/plain") == 400
        assert post(port, b'["%b", 1]' % (b"x" * 2_000_000)) == 413
        assert post(port, b"2") == 204
        pipe.until(lambda: pipe.values == [1, 2])
