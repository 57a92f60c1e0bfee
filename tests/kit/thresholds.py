"""Runs one test with lowered constants, and in `make soak` with their real values. See docs/thresholds.md."""

from __future__ import annotations

import pkgutil
from typing import TypeVar

import pytest

T = TypeVar("T")


class Limits:
    """The fixture `limits`. A test derives its sizes from the values that `lower` returns."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, is_real: bool) -> None:
        self._monkeypatch, self.is_real = monkeypatch, is_real

    def lower(self, name: str, value: int) -> int:
        """Lower a constant, given by its path below `ottla`, unless the run is real. Return the value in effect."""
        if not self.is_real:
            self._monkeypatch.setattr(f"ottla.{name}", value)
        return int(pkgutil.resolve_name(f"ottla.{name}"))

    def either(self, lowered: T, real: T) -> T:
        return real if self.is_real else lowered
