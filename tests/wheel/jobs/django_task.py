"""Enqueue a task with Django's Tasks framework, and run it with `ottla_worker`."""

import django
from django.conf import settings
from django.core.management import call_command

backend = {"BACKEND": "ottla.django.OttlaBackend"}
settings.configure(INSTALLED_APPS=["ottla.django", "shop"], TASKS={"default": backend})
django.setup()

from shop import tasks  # noqa: E402 - declaring a task needs the settings

tasks.greet.enqueue("Ann")
call_command("ottla_worker")
assert tasks.greeted == ["Ann"]
