"""A WSGI application, such as Django's or Flask's, under `gunicorn --preload`: one producer in each worker."""

from __future__ import annotations

import functools
import os
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from ottla.client.sync import Producer
from ottla.testing.broker import EmbeddedBroker


@functools.cache
def producer() -> Producer[Any, Any]:
    """Open the producer on first use, which is after the fork. A worker that exits flushes it, for up to 10 s."""
    return Producer(os.environ["SERVERS"], linger_ms=1_000).start()


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    # `send` does not wait for the broker. Use `send_and_wait` if the record must survive a worker that is killed.
    producer().send(os.environ["TOPIC"], environ["PATH_INFO"].encode())
    start_response("200 OK", [])
    return [b"recorded"]


@pytest.mark.parametrize("worker", ["sync", "gthread", "gevent"])
def test_every_request_is_recorded(ottla_broker: EmbeddedBroker, ottla_topic: str, worker: str) -> None:
    environment = os.environ | {"SERVERS": ottla_broker.bootstrap_servers, "TOPIC": ottla_topic}
    paths = [f"/page/{number}" for number in range(10)]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-m", "gunicorn", "--preload", "-k", worker, "-b", f"fd://{listener.fileno()}"]
        command += ["--max-requests", "4", "--pythonpath", str(Path(__file__).parent), "test_gunicorn:application"]
        with subprocess.Popen(command, env=environment, pass_fds=[listener.fileno()]) as server:
            try:
                for path in paths:
                    with socket.create_connection(listener.getsockname(), timeout=20) as browser:
                        browser.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
                        assert b" 200 " in browser.recv(1024)
            finally:
                server.terminate()
    ottla_broker.assert_records(ottla_topic, paths, in_any_order=True)
