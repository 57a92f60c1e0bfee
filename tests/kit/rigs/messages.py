"""Rigs for the HTTP and e-mail sinks."""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from aiosmtpd.controller import Controller

from ottla.testing.sinks import HTTP_THROTTLED, Item
from tests.kit.rigs import Rig
from tests.systems.servers import free_port

BYTES_MAX = 1_000_000


class Receiver(ThreadingHTTPServer):
    """An HTTP server that keeps the JSON bodies that are neither too large nor contain `invalid`."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.port = self.server_port
        self.bodies: list[tuple[str, Any]] = []

    def respond(self, path: str, body: bytes) -> tuple[int, bytes]:
        status = 413 if len(body) > BYTES_MAX else 400 if b"invalid" in body else 200
        self.bodies += [(path, json.loads(body))] if status == 200 else []
        return status, b"{}"

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore the connections that the test breaks."""

    @contextmanager
    def running(self) -> Iterator[Receiver]:
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        with self:
            try:
                yield self
            finally:
                self.shutdown()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Receiver

    def do_POST(self) -> None:
        status, body = self.server.respond(self.path, self.rfile.read(int(self.headers["Content-Length"])))
        head = b"HTTP/1.1 %d .\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n"
        self.wfile.write(head % (status, len(body)) + body)


class HttpRig(Rig):
    """A base class for sinks that speak HTTP."""

    throttled_response = HTTP_THROTTLED
    write_marker = b"POST "


class Webhook(HttpRig):
    connector = "HttpSink"
    batch_size, backlog = 1, 120
    fast = ("frozen-none", "busy-all", "recreated-none")

    @classmethod
    def serve(cls, directory: Path) -> Any:
        return Receiver().running()

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        return {"connector.class": self.connector, "url": f"http://{address}/{topic}", "batch.size": self.batch_size}

    def rejected_value(self, item: Item) -> Any:
        return self.value(item) | {"k": "invalid"}

    def read(self, topic: str) -> list[int]:
        bodies = [body for path, body in self.server.bodies if path == f"/{topic}"]
        return [value["n"] for body in bodies for value in (body if self.batch_size > 1 else [body])]


class WebhookWithBatches(Webhook):
    batch_size = 4
    fast = ("kill-all", "rejected-none", "rejected-all")


class WebhookInClassicGroup(WebhookWithBatches):
    def settings(self, topic: str, address: str) -> dict[str, Any]:
        group = {"consumer.override.group.protocol": "classic", "consumer.override.heartbeat.interval.ms": 100}
        return super().settings(topic, address) | group


class Mailbox:
    """An aiosmtpd handler."""

    def __init__(self) -> None:
        self.port = free_port()
        self.mails: list[bytes] = []

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:
        if b"invalid" in envelope.content:
            return "550 5.6.0 invalid content"
        self.mails.append(envelope.content)
        return "250 OK"


class Email(Rig):
    connector = "EmailSink"
    batch_size, backlog = 1, 120
    throttled_response = b"421 4.7.0 too many connections\r\n"
    write_marker = b"Message-ID"
    fast = ("rejected-none", "throttling-all")

    @classmethod
    @contextmanager
    def serve(cls, directory: Path) -> Iterator[Mailbox]:
        mailbox = Mailbox()
        options = {"ready_timeout": 60, "data_size_limit": BYTES_MAX, "server_hostname": "localhost"}
        (controller := Controller(mailbox, "127.0.0.1", mailbox.port, **options)).start()
        try:
            yield mailbox
        finally:
            controller.stop()

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        host, port = address.split(":")
        settings = {"connector.class": self.connector, "host": host, "port": port, "max.per.minute": 100_000}
        return settings | {"from": "a@example.org", "to": "b@example.org", "body": "<{value.n}> {value.k} {value.text}"}

    def rejected_value(self, item: Item) -> Any:
        return self.value(item) | {"k": "invalid"}

    def read(self, topic: str) -> list[int]:
        mails = [mail for mail in self.server.mails if f"Subject: {topic}".encode() in mail]
        return [int(number) for mail in mails for number in re.findall(rb"<(\d+)>", mail)]


class EmailDigests(Email):
    batch_size = 12

    def settings(self, topic: str, address: str) -> dict[str, Any]:
        return super().settings(topic, address) | {"digest.interval.ms": 1}
