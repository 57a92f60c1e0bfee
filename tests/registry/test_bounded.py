"""What one request can cost the registry."""

from __future__ import annotations

import contextlib
import json

import pytest
import trio

from ottla.registry import bounded
from ottla.registry.errors import RegistryError
from ottla.registry.formats import FORMATS
from ottla.registry.formats.base import DIFFERENCES_MAX


def test_endless_work_is_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    def endless() -> None:
        while True:
            with contextlib.suppress(Exception):
                json.dumps(1)

    assert trio.run(bounded.run_bounded, lambda: 7) == 7
    monkeypatch.setattr(bounded, "TIME_LIMIT_S", 0.05)
    with pytest.raises(RegistryError, match="took more than"):
        trio.run(bounded.run_bounded, endless)


def test_a_difference_is_not_listed_for_every_path_to_it() -> None:
    def schema(last: str) -> str:
        levels = {f"d{i}": {"properties": {name: {"$ref": f"#/$defs/d{i + 1}"} for name in "ab"}} for i in range(10)}
        return json.dumps({"$ref": "#/$defs/d0", "$defs": levels | {"d10": {"type": last}}})

    assert (
        len(FORMATS["JSON"](schema("integer"), {}).cannot_read(FORMATS["JSON"](schema("string"), {})))
        == DIFFERENCES_MAX
    )
