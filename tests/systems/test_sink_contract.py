"""Every case of the contract test, for every rig in `tests/kit/rigs`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Literal

import pytest

import ottla
from ottla.testing.inspector import Inspector
from ottla.testing.sinks import CASES, check_sink
from tests.kit.rigs import Rig, rigs

pytestmark = pytest.mark.systems


@pytest.fixture(scope="module", params=rigs())
def rig(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[Path], Rig]]:
    with request.param.serve(tmp_path_factory.mktemp("target")) as server:
        yield partial(request.param, server)


@pytest.fixture(scope="module")
def broker() -> Iterator[Inspector]:
    with ottla.embedded() as started:
        yield started


@pytest.mark.parametrize("tolerance", ["none", "all"])
@pytest.mark.parametrize("case", CASES)
def test_contract(
    rig: Callable[[Path], Rig], broker: Inspector, tmp_path: Path, case: str, tolerance: Literal["none", "all"]
) -> None:
    check_sink(rig(tmp_path), case, broker=broker, tolerance=tolerance)
