"""ApiVersions advertises exactly the APIs that have a handler."""

from __future__ import annotations

import importlib
from pathlib import Path

import ottla
from ottla._protocol.versions import ApiKey
from ottla.broker.network.handlers import NATIVE

BROKER = Path(__file__).parents[2] / "python" / "ottla" / "broker"


def handled() -> dict[ApiKey, type]:
    """The class with each API's handler, from the source of the `api` modules."""
    found: dict[ApiKey, type] = {}
    for path in BROKER.rglob("*api.py"):
        module = importlib.import_module(".".join(("ottla.broker", *path.relative_to(BROKER).with_suffix("").parts)))
        for owner in (v for v in vars(module).values() if isinstance(v, type) and v.__module__ == module.__name__):
            for api in (ApiKey[n.removeprefix("handle_").upper()] for n in vars(owner) if n.startswith("handle_")):
                assert found.setdefault(api, owner) is owner, f"{api.name} is handled in {found[api]} and {owner}"
    return found


def test_advertised_apis_are_exactly_the_handled_apis() -> None:
    with ottla.embedded() as broker:
        handlers = broker.server.handlers
        assert {api: type(handlers[api].__self__) for api in handlers.versions() if api not in NATIVE} == handled()
