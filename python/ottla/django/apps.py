"""The application that provides the worker command."""

from django.apps import AppConfig


class OttlaConfig(AppConfig):  # type: ignore[misc]
    """It has no models."""

    name = "ottla.django"
    label = "ottla"
