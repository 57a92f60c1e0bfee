from __future__ import annotations

from collections.abc import Iterator

import pytest

import ottla
from ottla.testing.embedded import EmbeddedBroker


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with ottla.embedded(registry=True) as running:
        yield running
