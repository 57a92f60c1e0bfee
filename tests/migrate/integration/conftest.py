"""Two brokers for each module, and `ottla migrate` between them in the test's process."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from ottla import embedded
from ottla.migrate import migration
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.commands import Ottla, Ran, ottla

__all__ = ["ottla"]

EAGER = {"log.cleaner.backoff.ms": "50", "log.retention.check.interval.ms": "50", "log.initial.task.delay.ms": "0"}


@pytest.fixture(scope="module")
def old() -> Iterator[EmbeddedBroker]:
    with embedded(settings=EAGER) as broker:
        yield broker


@pytest.fixture(scope="module")
def new() -> Iterator[EmbeddedBroker]:
    with embedded(settings=EAGER) as broker:
        yield broker


@pytest.fixture
def run(ottla: Ottla, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(migration, "QUIET_S", 0.0)

    def run(source: Any, target: Any, *options: Any, status: int = 0) -> Ran:
        ran = ottla("migrate", "--from", source.bootstrap_servers, "--to", target.bootstrap_servers, "--json", *options)
        assert ran.status == status, ran.err
        return ran

    return run
