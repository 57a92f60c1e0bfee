"""Closing the data plane."""

from __future__ import annotations

import time
from unittest.mock import Mock

import pytest
import trio

from ottla.broker.storage.plane_lifecycle import close_plane
from ottla.broker.threads import not_closed


def test_shutdown_waits_longer_for_more_partitions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.broker.storage.plane_lifecycle.CLOSING_S", 0.01)
    plane = Mock(partitions=lambda: [("t", index) for index in range(10_000)], close=lambda *_: time.sleep(0.3))
    trio.run(close_plane, plane, ["large"])
    assert "large" not in not_closed()
