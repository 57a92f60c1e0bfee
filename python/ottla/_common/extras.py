"""The error for a feature whose optional dependencies are not installed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec


class MissingExtra(ModuleNotFoundError):
    """A library is not installed. The message names the extra that installs it."""


@contextmanager
def needs_extra(extra: str, feature: str, *lazy_modules: str) -> Iterator[None]:
    """Wrap the imports of `feature`, which needs `ottla[extra]`, and check that `lazy_modules` are installed too.

    Raises:
        MissingExtra: A module is not installed.
    """
    try:
        for name in lazy_modules:
            if find_spec(name) is None:
                raise ModuleNotFoundError(name=name)
        yield
    except ModuleNotFoundError as error:
        raise MissingExtra(f"{feature} needs {error.name}: pip install 'ottla[{extra}]'", name=error.name) from None
