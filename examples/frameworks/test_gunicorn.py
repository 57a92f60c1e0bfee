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
    """Open the producer on first use, which is after the fork."""
    return Producer(os.environ["SERVERS"]).start()


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    written = producer().send_and_wait(os.environ["TOPIC"], environ["PATH_INFO"].encode())
    start_response("200 OK", [])
    return [b"%d" % written.offset]


@pytest.mark.parametrize("worker", ["sync", "gthread", "gevent"])
def test_a_request_is_recorded(ottla_broker: EmbeddedBroker, ottla_topic: str, worker: str) -> None:
    environment = os.environ | {"SERVERS": ottla_broker.bootstrap_servers, "TOPIC": ottla_topic}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-m", "gunicorn", "--preload", "-k", worker, "-b", f"fd://{listener.fileno()}"]
        command += ["--pythonpath", str(Path(__file__).parent), "test_gunicorn:application"]
        with subprocess.Popen(command, env=environment, pass_fds=[listener.fileno()]) as server:
            try:
                with socket.create_connection(listener.getsockname(), timeout=60) as browser:
                    browser.sendall(b"GET /home HTTP/1.0\r\n\r\n")
                    assert b" 200 " in browser.recv(1024)
            finally:
                server.terminate()
    ottla_broker.assert_records(ottla_topic, ["/home"])
