"""The error for a feature whose optional dependencies are not installed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


class MissingExtra(ModuleNotFoundError):
    """A library is not installed. The message names the extra that installs it."""


@contextmanager
def needs_extra(extra: str, feature: str) -> Iterator[None]:
    """Wrap the imports that `feature` needs from `ottla[extra]`, and raise `MissingExtra` if one is missing."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise MissingExtra(f"{feature} needs {error.name}: pip install 'ottla[{extra}]'", name=error.name) from None
