"""The application of `django_task.py`."""

import os
import signal

from django.tasks import task

greeted: list[str] = []


@task
def greet(name: str) -> None:
    greeted.append(name)
    os.kill(os.getpid(), signal.SIGTERM)  # the worker finishes this task, and returns
