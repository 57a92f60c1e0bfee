"""The rigs of the built-in sinks for the contract test. Each subclass of `Rig` with a `connector` is found here."""

from __future__ import annotations

import pkgutil
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from importlib import import_module
from pathlib import Path
from typing import Any, ClassVar

from ottla.testing.sinks import SinkRig


class Rig(SinkRig):
    """A rig is created for each case. `server` is what `serve` has returned, and is shared by the rig's cases."""

    connector: ClassVar[str] = ""
    """The `connector.class`. A base class has none."""
    fast: ClassVar[tuple[str, ...]] = ()
    """The cases for `make test`, as `CASE-TOLERANCE`. `make connect` runs all."""

    def __init__(self, server: Any, directory: Path) -> None:
        self.server, self.directory = server, directory
        if hasattr(server, "port"):
            self.address = "127.0.0.1", server.port

    @classmethod
    def serve(cls, directory: Path) -> AbstractContextManager[Any]:
        """Start the target."""
        return nullcontext()


def rigs() -> list[type[Rig]]:
    def below(base: type[Rig]) -> Iterator[type[Rig]]:
        for kind in base.__subclasses__():
            yield kind
            yield from below(kind)

    for module in pkgutil.iter_modules(__path__):
        import_module(f"{__name__}.{module.name}")
    return sorted({kind for kind in below(Rig) if kind.connector}, key=lambda kind: kind.__name__)
