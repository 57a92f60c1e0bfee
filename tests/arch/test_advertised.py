"""ApiVersions names what has a handler, and nothing else."""

from __future__ import annotations

import importlib
from pathlib import Path

from ottla._protocol.versions import API_VERSIONS, ApiKey

BROKER = Path(__file__).parents[2] / "python" / "ottla" / "broker"
dispatch = importlib.import_module("ottla.broker.network.dispatch")
NATIVE = {ApiKey.PRODUCE, ApiKey.FETCH}
"""Served inside the native module, without a Python handler."""


def handled() -> dict[ApiKey, str]:
    keys: dict[ApiKey, str] = {}
    for path in BROKER.rglob("*api.py"):
        name = ".".join(("ottla.broker", *path.relative_to(BROKER).with_suffix("").parts))
        for key in getattr(importlib.import_module(name), "HANDLERS", {}):
            assert key not in keys, f"{key.name} is handled in {keys[key]} and {name}"
            keys[key] = name
    return keys


def test_advertised_is_exactly_what_is_handled() -> None:
    assert set(dispatch.ADVERTISED) == set(handled()) | NATIVE


def test_advertised_versions_are_kafkas() -> None:
    assert set(dispatch.ADVERTISED) <= set(API_VERSIONS)
