"""Ottla as the backend of Django's Tasks framework: `"BACKEND": "ottla.django.OttlaBackend"`. See `docs/django.md`.

With this package in `INSTALLED_APPS`, `manage.py ottla_worker` runs the tasks.
"""

from ottla._common.extras import needs_extra

with needs_extra("django", "The backend for Django 6, on Python 3.12 or later,"):
    from ottla.django._backend import OttlaBackend

__all__ = ["OttlaBackend"]
