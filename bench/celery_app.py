"""The Celery application of `bench.jobs`: `celery -A bench.celery_app` runs the task `empty`."""

from __future__ import annotations

import celery

from bench.workers import complete

app = celery.Celery()
app.conf.task_acks_late = True


@app.task(name="empty")
def empty() -> None:
    complete(None)
