from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.testing.broker import EmbeddedBroker
from tests.streams.lab import Lab


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if given := os.environ.get("OTTLA_TEST_SERVERS"):
        yield given
        return
    with EmbeddedBroker(tmp_path_factory.mktemp("streams") / "d") as broker:
        yield broker.bootstrap_servers


@pytest.fixture
def lab(servers: str, tmp_path: Path) -> Lab:
    return Lab(servers, tmp_path)
