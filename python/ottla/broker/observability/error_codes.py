"""Finds the error codes in a response, at any depth."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, get_args

from msgspec import Struct
from msgspec.structs import fields

from ottla.errors import ErrorCode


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
    kind: type = type(message)
    codes, nested = _layout(kind)
    for name in codes:
        if (code := getattr(message, name)) != ErrorCode.NONE:
            on_error(code)
    for name in nested:
        value = getattr(message, name)
        for element in value if isinstance(value, tuple | list) else (value,):
            visit_errors(element, on_error)
