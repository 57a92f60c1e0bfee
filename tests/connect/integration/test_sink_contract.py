"""The fast cases of the contract test. `tests/systems/test_sink_contract.py` runs all."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import ottla
from ottla.testing.inspector import Inspector
from ottla.testing.sinks import check_sink
from tests.kit.rigs import Rig, rigs


@pytest.fixture(scope="module")
def broker() -> Iterator[Inspector]:
    with ottla.embedded() as started:
        yield started


@pytest.mark.parametrize(("rig", "name"), [(rig, name) for rig in rigs() for name in vars(rig).get("fast", ())])
def test_contract(rig: type[Rig], name: Any, broker: Inspector, tmp_path: Path) -> None:
    case, tolerance = name.split("-")
    with rig.serve(tmp_path / "target") as server:
        check_sink(rig(server, tmp_path), case, broker=broker, tolerance=tolerance)
