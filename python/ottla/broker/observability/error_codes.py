"""Finds the error codes in a response, at any depth."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from operator import attrgetter
from typing import Any, get_args

from msgspec import Struct
from msgspec.structs import fields


def _structs_in(annotation: Any) -> Iterator[type[Struct]]:
    if isinstance(annotation, type) and issubclass(annotation, Struct):
        yield annotation
    for argument in get_args(annotation):
        yield from _structs_in(argument)


@cache
def _layout(kind: type) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return a message class's fields with an error code, and its arrays whose elements have one."""
    found = fields(kind) if issubclass(kind, Struct) else ()
    codes = tuple(field.name for field in found if field.name.endswith("error_code"))
    return codes, tuple(f.name for f in found if any(any(_layout(inner)) for inner in _structs_in(f.type)))


def visit_errors(message: Any, on_error: Callable[[int], None]) -> None:
    """Call `on_error` with each error code of a response, except NONE."""
    _visit((message,), on_error)


def _visit(messages: Sequence[Any], on_error: Callable[[int], None]) -> None:
    """Visit messages of one class."""
    kind: type = type(messages[0])
    codes, nested = _layout(kind)
    for name in codes:
        for code in filter(None, map(attrgetter(name), messages)):
            on_error(code)
    for name in nested:
        for value in filter(None, map(attrgetter(name), messages)):
            _visit(value if isinstance(value, (tuple, list)) else (value,), on_error)
