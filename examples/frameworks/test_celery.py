"""Celery: Ottla is the message broker, through the `ottla://` transport."""

from __future__ import annotations

from celery import Celery
from celery.contrib.testing.worker import start_worker

from ottla.testing.broker import EmbeddedBroker


def test_a_worker_runs_a_task(ottla_broker: EmbeddedBroker) -> None:
    app = Celery("shop", broker=f"ottla://{ottla_broker.bootstrap_servers}", backend="cache+memory://")

    @app.task(name="add")
    def add(a: int, b: int) -> int:
        return a + b

    result = add.delay(2, 3)
    with start_worker(app, perform_ping_check=False, shutdown_timeout=60):
        assert result.get(timeout=60) == 5
