"""The backend and the worker of Django's Tasks framework, in a project that runs as separate processes."""

from __future__ import annotations

import json
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import ottla
from ottla.client import NewTopic
from ottla.client.sync import Admin, Producer
from ottla.testing.broker import EmbeddedBroker
from ottla.testing.cluster import free_ports
from tests.kit.waiting import wait_until

pytestmark = pytest.mark.skipif(sys.version_info < (3, 12), reason="Django 6 needs Python 3.12: make test-wheel")

FILES = {
    "shop/__init__.py": "",
    "shop/tasks.py": """
        import json, sys, time
        from django.db import connection
        from django.dispatch import receiver
        from django.tasks import signals, task

        def write(*entry):
            with open("ledger", "a") as ledger:
                ledger.write(json.dumps(entry) + "\\n")

        @task
        def note(name, seconds=0, **more):
            if seconds:
                write("started", name)
                time.sleep(seconds)
            write(name, more)

        @task
        def clock():
            write("clock", time.time())

        @task(queue_name="mail: urgent")
        async def mail(name):
            write(name)

        @task(takes_context=True)
        def fails(context):
            write("attempt", context.attempt, connection.connection is None)
            connection.ensure_connection()
            sys.exit("no") if context.attempt == 1 else 1 / 0

        @receiver(signals.task_finished)
        def on_finished(task_result, **_):
            if task_result.errors:
                write(task_result.status, task_result.errors[0].exception_class_path)
    """,
    "elsewhere.py": """
        from django.tasks import task
        from shop.tasks import write

        @task
        def found():
            write("found")
    """,
    "script.py": "open('ledger', 'a').write('[\"imported\"]\\n')\ndef main(): pass",
}
PRELUDE = """
from datetime import timedelta
from django.db import transaction
from django.utils import timezone
from shop.tasks import *
"""


class Project:
    def __init__(self, directory: Path, servers: str) -> None:
        self.directory, self.prefix = directory, directory.name[-30:]
        for name, text in (FILES | {"ledger": ""}).items():
            (directory / name).parent.mkdir(exist_ok=True)
            (directory / name).write_text(textwrap.dedent(text))
        self.queue = f"{self.prefix}.default"
        self.configure(bootstrap_servers=servers, prefix=self.prefix)

    def configure(self, **options: object) -> None:
        backend = {"BACKEND": "ottla.django.OttlaBackend", "QUEUES": ["default", "mail: urgent"], "OPTIONS": options}
        settings = {
            "INSTALLED_APPS": ["ottla.django", "shop"],
            "DATABASES": {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}},
            "TASKS": {"default": backend},
        }
        (self.directory / "settings.py").write_text("\n".join(f"{key} = {value!r}" for key, value in settings.items()))

    @contextmanager
    def started(self, *words: str) -> Iterator[subprocess.Popen[bytes]]:
        command = [sys.executable, "-m", "django", *words, "--settings", "settings"]
        with (self.directory / "output").open("a") as log:
            with subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log) as process:
                try:
                    yield process
                finally:
                    process.kill()

    def run(self, *words: str, status: int = 0) -> str:
        with self.started(*words) as process:
            assert process.wait(60) == status, self.output()
        return self.output()

    def shell(self, code: str) -> None:
        self.run("shell", "-c", PRELUDE + textwrap.dedent(code))

    def output(self) -> str:
        return (self.directory / "output").read_text()

    def ledger(self) -> list[Any]:
        return [json.loads(line) for line in (self.directory / "ledger").read_text().splitlines()]


@pytest.fixture
def project(broker: EmbeddedBroker, tmp_path: Path) -> Project:
    return Project(tmp_path, broker.bootstrap_servers)


@pytest.fixture
def admin(broker: EmbeddedBroker) -> Iterator[Admin]:
    with Admin(broker.bootstrap_servers) as opened:
        yield opened


def test_tasks_continue_the_trace_and_record_their_errors(
    project: Project, admin: Admin, monkeypatch: pytest.MonkeyPatch
) -> None:
    from tests.kit.tracing import SETUP, written

    admin.queues.create(project.queue, max_attempts=2, backoff_ms=10)
    monkeypatch.setenv("SPANS", str(spans := project.directory / "spans"))
    (project.directory / "shop/__init__.py").write_text(SETUP)
    project.shell("""
        from opentelemetry import trace
        with trace.get_tracer("shop").start_as_current_span("request"), transaction.atomic():
            fails.enqueue()
    """)
    with project.started("ottla_worker") as worker:
        wait_until(lambda: len(project.ledger()) == 4, project.output)
        worker.terminate()
        assert worker.wait(60) == 0
    found = dict(written(spans))
    assert found == dict.fromkeys(["request", f"send {project.queue}", f"process {project.queue}"], found["request"])
    assert '"error.type": "SystemExit"' in spans.read_text()


def test_declared_tasks_run_and_nothing_else(project: Project, broker: EmbeddedBroker, admin: Admin) -> None:
    admin.queues.create(project.queue, max_attempts=2, backoff_ms=10)
    project.shell("""
        import asyncio, elsewhere, unittest
        raises = unittest.TestCase().assertRaisesRegex
        result = note.enqueue("plain", big=2**70, text="é")
        write("due", (run_after := timezone.now() + timedelta(seconds=2)).timestamp())
        clock.using(run_after=run_after).enqueue()
        note.using(run_after=timezone.now() + timedelta(days=400)).enqueue("next year")
        asyncio.run(mail.aenqueue("async"))
        elsewhere.found.enqueue()
        fails.enqueue()
        with transaction.atomic():
            note.enqueue("committed")
            with raises(ZeroDivisionError, ""), transaction.atomic():
                note.enqueue("rolled back")
                1 / 0
        with raises(NotImplementedError, "no result store"):
            result.refresh()
        with raises(Exception, "priority"):
            note.using(priority=1)
        with raises(TypeError, "object"):
            note.enqueue(object())
    """)
    job = {"id": "1", "args": ["forged"], "kwargs": {}, "enqueued_at": "2026-01-01T00:00:00Z", "run_after": None}
    with Producer(broker.bootstrap_servers) as producer:
        producer.send(project.queue, b"not JSON")
        for path in "shop.tasks.write", "script.main", "shop.tasks.note.func", "..", "missing.note":
            producer.send(project.queue, json.dumps(job | {"task": path}).encode())
    with project.started("ottla_worker", "--concurrency", "2") as worker:
        wait_until(
            lambda: admin.queues.describe(project.queue).dead == 7 and len(project.ledger()) == 10, project.output
        )
        project.shell("note.enqueue('slow', 1)")
        wait_until(lambda: ["started", "slow"] in project.ledger())
        worker.terminate()
        assert worker.wait(60) == 0
    times = {entry[0]: entry[1] for entry in project.ledger() if entry[0] in ("due", "clock")}
    assert times["clock"] >= times["due"]
    expected = [
        *(["plain", {"big": 2**70, "text": "é"}], ["async"], ["found"], ["committed", {}]),
        *(["attempt", 1, True], ["FAILED", "builtins.SystemExit"]),
        *(["attempt", 2, True], ["FAILED", "builtins.ZeroDivisionError"]),
        *(["started", "slow"], ["slow", {}]),
    ]
    assert sorted((entry for entry in project.ledger() if entry[0] not in times), key=str) == sorted(expected, key=str)
    assert project.output().count("ZeroDivisionError: division by zero") == 1
    found = admin.queues.describe(project.queue)
    assert (found.jobs.waiting, found.jobs.running, found.jobs.retrying, found.delayed) == (0, 0, 0, 1)


def test_a_rejected_task_does_not_drop_the_later_tasks_of_its_transaction(
    project: Project, broker: EmbeddedBroker
) -> None:
    project.shell("""
        import unittest
        from ottla.errors import KafkaError
        raises = unittest.TestCase().assertRaisesRegex
        with raises(KafkaError, "max.message.bytes"), transaction.atomic():
            note.enqueue("first")
            note.enqueue("x" * 2**21)
            transaction.on_commit(lambda: write("hook"))
            note.enqueue("second")
            note.enqueue("y" * 2**21)
            note.enqueue("third")
            with raises(ZeroDivisionError, ""), transaction.atomic():
                note.enqueue("rolled back")
                1 / 0
        with transaction.atomic():
            note.enqueue("next transaction")
    """)
    sent = [json.loads(record.value or b"")["args"] for record in broker.records(project.queue)]
    assert sent == [["first"], ["second"], ["third"], ["next transaction"]]
    assert project.ledger() == [["hook"]]
    assert project.output().count("path=shop.tasks.note was not sent") == 2


def test_a_worker_exits_only_if_it_can_use_none_of_its_queues(project: Project, admin: Admin) -> None:
    admin.topics.create([NewTopic(name=project.queue, partitions=1)])
    assert "--convert" in project.run("ottla_worker", "--queue-name", "default", status=1)
    with project.started("ottla_worker") as worker:
        wait_until(lambda: "is tried again" in project.output() or worker.poll() is not None)
        project.shell("mail.enqueue('sent')")
        wait_until(lambda: project.ledger() or worker.poll() is not None)
        worker.terminate()
        assert (worker.wait(60), project.ledger()) == (0, [["sent"]]), project.output()


@pytest.mark.soak
def test_a_worker_waits_for_brokers_that_start_later(tmp_path: Path) -> None:
    project = Project(tmp_path, server := f"127.0.0.1:{free_ports(1)[0]}")
    project.configure(bootstrap_servers=server, delivery_timeout_ms=1000)
    with project.started("ottla_worker") as worker:
        wait_until(lambda: "is tried again" in project.output() or worker.poll() is not None)
        assert worker.poll() is None, project.output()
        with ottla.embedded(settings={"listeners": f"PLAINTEXT://{server}"}):
            project.configure(bootstrap_servers=server)
            project.shell("mail.enqueue('sent')")
            assert wait_until(project.ledger, project.output) == [["sent"]]


def test_the_connection_file_names_the_brokers(project: Project, broker: EmbeddedBroker) -> None:
    project.configure(prefix=project.prefix)
    with broker.as_default(), project.started("ottla_worker"):
        project.shell("mail.enqueue('sent')")
        assert wait_until(project.ledger, project.output) == [["sent"]]


def test_the_system_check_names_an_unknown_option(project: Project) -> None:
    project.configure(bootstrap_servers="localhost:1", result_ttl=5)
    assert "(ottla.E001) TASKS['default']['OPTIONS']: 'result_ttl' is not supported" in project.run("check", status=1)


@pytest.mark.soak
def test_a_task_that_hangs_is_retried_after_the_timeout(project: Project, admin: Admin) -> None:
    admin.queues.create(project.queue, max_attempts=2, backoff_ms=10)
    project.shell("note.enqueue('hangs', 600)")
    with project.started("ottla_worker", "--timeout", "0.5", "--concurrency", "3", "--queue-name", "default") as worker:
        wait_until(lambda: admin.queues.describe(project.queue).dead == 1, project.output)
        assert project.ledger() == [["started", "hangs"]] * 2
        worker.terminate()
        worker.wait(30)


@pytest.mark.soak
def test_a_task_beyond_30_days_waits_in_the_broker(tmp_path: Path) -> None:
    with ottla.embedded() as broker, Admin(broker.bootstrap_servers) as admin:
        project = Project(tmp_path, broker.bootstrap_servers)
        project.shell("note.using(run_after=timezone.now() + timedelta(days=50)).enqueue('later')")
        with project.started("ottla_worker"):
            broker.clock.advance(days=30.01)
            wait_until(lambda: admin.groups.share_offsets(project.queue) == {(project.queue, 0): 1}, project.output)
            assert project.ledger() == []
            broker.clock.advance(days=20.01)
            assert wait_until(project.ledger, project.output) == [["later", {}]]
