"""EmailSink with a real SMTP server in this process."""

from __future__ import annotations

from collections.abc import Iterator
from email import message_from_bytes, policy
from typing import Any

import pytest
from aiosmtpd.controller import Controller

from ottla.connect.api import ConnectError
from ottla.connect.connectors.email import EmailConfig, EmailTask
from ottla.connect.runtime.sink import Context
from tests.kit.sinks import PARTITION, records_of
from tests.kit.thresholds import Limits
from tests.systems.servers import free_port


class Mailboxes:
    """An aiosmtpd handler. `replies` has the rejections by recipient, and under `data` that of every message."""

    def __init__(self) -> None:
        self.port = free_port()
        self.replies: dict[str, str] = {}
        self.mails: list[tuple[list[str], Any]] = []

    async def handle_RCPT(self, server: Any, session: Any, envelope: Any, address: str, options: Any) -> str:
        envelope.rcpt_tos += [] if address in self.replies else [address]
        return self.replies.get(address, "250 OK")

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:
        self.mails.append((envelope.rcpt_tos, message_from_bytes(envelope.content, policy=policy.default)))
        return self.replies.get("data", "250 OK")


@pytest.fixture
def server() -> Iterator[Mailboxes]:
    controller = Controller(found := Mailboxes(), "127.0.0.1", found.port, ready_timeout=60, data_size_limit=5000)
    controller.start()
    yield found
    controller.stop()


def send(server: Mailboxes, values: list[Any], **settings: Any) -> tuple[EmailTask, Context]:
    config = EmailConfig(host="127.0.0.1", port=server.port, sender="a@x", to=("Bob <b@x>", "c@x"), **settings)
    task = EmailTask(config, context := Context("c", 0))
    task.start()
    task.put(records_of(values))
    for _ in values:
        task.finish([PARTITION])
        task.put([])
    return task, context


def test_a_subject_is_literal_text(server: Mailboxes) -> None:
    encoded = "=?utf-8?q?one=0D=0AX-Note:_two?="
    texts = [encoded, f"ü {encoded} " * 9 + "end", "word  " * 200 + "end", "{key} _?= \\ <a@b>", "a\r\nX-Note: b"]
    send(server, texts, subject="{value}", body="x")
    assert [mail["Subject"] for _, mail in server.mails] == [*texts[:-1], "a X-Note: b"]
    assert [mail["X-Note"] for _, mail in server.mails] == [None] * len(texts)


def test_a_deferred_recipient_is_retried_without_delaying_the_others(server: Mailboxes) -> None:
    server.replies["c@x"] = "450 greylisted"
    task, _ = send(server, [1, 2])
    assert ([to for to, _ in server.mails], task.flush()) == ([["b@x"], ["b@x"]], {PARTITION: 0})
    for _ in range(2):
        for mail in task._deferred:
            mail.retry_at = 0
        task.put([])
        server.replies.clear()
    assert ([to for to, _ in server.mails[2:]], task.flush()) == ([["c@x"], ["c@x"]], {})
    assert server.mails[0][1]["Message-ID"] == server.mails[2][1]["Message-ID"]


def test_a_digest_that_is_too_large_is_split(server: Mailboxes) -> None:
    values = [f"{n} " * 500 for n in range(9)]
    _, context = send(server, [*values[:4], "large " * 1000, *values[4:]], digest_interval_ms=60_000)
    assert [line for _, mail in server.mails for line in mail.get_content().splitlines()] == values
    assert [record.offset for record, _ in context.reported] == [4]


def test_more_records_than_a_digest_takes_are_all_sent(server: Mailboxes, limits: Limits) -> None:
    size = limits.lower("connect.connectors.email.DIGEST_RECORDS_MAX", 2)
    values = [f"v{number}" for number in range(2 * size + 1)]
    send(server, values, digest_interval_ms=60_000)
    digests = [mail.get_content().split() for _, mail in server.mails]
    assert [value for digest in digests for value in digest] == values
    assert size // 2 <= max(map(len, digests)) <= size  # the server may reject a full one for its size


def test_a_policy_of_the_server_skips_no_record(server: Mailboxes) -> None:
    server.replies["data"] = "554 5.7.1 the sender is not verified"
    with pytest.raises(ConnectError, match="not verified"):
        send(server, [1])
