"""The console logs the decoders' warnings from its query processes."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest
import trio

from ottla.console.pages import sql
from ottla.console.sql_process import Outcome


def test_the_fallback_of_two_queries_is_logged_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    done = SimpleNamespace(returncode=0, stdout=msgspec.json.encode(Outcome(fallbacks=["ptars is absent"])))
    monkeypatch.setattr(trio, "run_process", AsyncMock(return_value=done))
    job: Any = {}
    for _ in range(2):
        trio.run(sql._in_process, job)
    assert caplog.messages == ["ptars is absent"]
