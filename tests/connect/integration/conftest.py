from __future__ import annotations

from collections.abc import Iterator

import pytest

from ottla.testing.broker import BrokerProcess


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with BrokerProcess(tmp_path_factory.mktemp("broker") / "data") as broker:
        yield broker.bootstrap_servers
