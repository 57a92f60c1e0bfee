"""A command that destroys data lists it and asks. `test_conventions.py` checks which commands have `--yes`."""

from __future__ import annotations

import os
import pty
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

import ottla as package
from ottla.cli import topics
from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.client.sync import Producer
from ottla.errors import FencedError
from ottla.testing.embedded_broker import EmbeddedBroker
from tests.kit.commands import Ottla, ottla
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until

__all__ = ["ottla"]  # a fixture

LOSSES = {
    "topics delete doomed": "topic doomed: 1 partition, up to 2 records",
    "topics delete-records old --before 0=-1": "old-0: offsets 0 to 1",
    "groups delete readers": "input-0: offset 1",
    "groups delete-offsets others -t input": "input-0: offset 1",
    "queues delete jobs": "waiting jobs: 2",
    "streams reset app": "topic app-counts-changelog: 1 partition, up to 2 records",
    "users delete ann": "the password for SCRAM-SHA-512",
}


@pytest.fixture(scope="module")
def node() -> Iterator[EmbeddedBroker]:
    with package.embedded() as running, Producer(running.bootstrap_servers) as producer:
        running.admin.queues.create("jobs")
        running.admin.access.set_password("ann", "secret")
        for topic in ("doomed", "old", "input", "jobs", "app-counts-changelog", "late") * 2:
            producer.send_and_wait(topic, b"v")
        for group in "readers", "others", "app":
            running.admin.groups.set_offsets(group, {TopicPartition("input", 0): OffsetAndMetadata(1)})
        yield running


@pytest.fixture(autouse=True)
def _server(node: EmbeddedBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTTLA_BOOTSTRAP_SERVER", node.bootstrap_servers)


def check(ottla: Ottla, line: str, loss: str) -> None:
    """Each run lists the loss again, so the earlier ones have changed nothing."""
    piped = ottla(*line.split(), stdin=b"y\n")
    assert (piped.status, piped.out, loss in piped.err, "--yes" in piped.err) == (2, b"", True, True), piped.err
    for typed, status in (b"\n", 1), (b"", 1), (b"y\n", 0):
        result = ottla(*line.split(), "--json", stdin=typed, terminal=True)
        assert (result.status, loss in result.err, "[y/N]" in result.err) == (status, True, True), result.err
    assert result.json
    wait_until(lambda: loss not in ottla(*line.split()).err)


@pytest.mark.parametrize("line", LOSSES)
def test_nothing_is_destroyed_without_consent(line: str, ottla: Ottla) -> None:
    check(ottla, line, LOSSES[line])


@pytest.mark.parametrize("line", ["abort pending:0 --start-offset 0", "fence open"])
def test_no_transaction_is_aborted_without_consent(line: str, ottla: Ottla) -> None:
    with suppress(FencedError), Producer(transactional_id="open") as producer, producer.transaction():
        producer.send_and_wait("pending", b"v")
        check(ottla, f"transactions {line}", "pending-0: the records of")


def test_records_that_arrive_during_the_prompt_stay(
    node: EmbeddedBroker, ottla: Ottla, monkeypatch: pytest.MonkeyPatch
) -> None:
    def agree_slowly(*_: Any) -> None:
        with Producer() as producer:
            producer.send("late", b"new")

    monkeypatch.setattr(topics, "confirm", agree_slowly)
    assert ottla("topics", "delete-records", "late", "--before", "0=-1").status == 0
    assert [record.value for record in node.records("late")] == [b"new"]


def test_a_silent_pipe_is_not_awaited_and_a_terminal_is(node: EmbeddedBroker) -> None:
    command = [*OTTLA, "topics", "delete", node.create_topic()]
    for (ours, theirs), status in (os.pipe()[::-1], 2), (pty.openpty(), 0):
        try:
            os.write(ours, b"y\n" if status == 0 else b"")
            assert (
                subprocess.run(command, stdin=theirs, capture_output=True, timeout=120, check=False).returncode
                == status
            )
        finally:
            os.close(ours)
            os.close(theirs)
