"""Fixtures of the repair tests."""

from tests.kit.commands import ottla  # noqa: F401
