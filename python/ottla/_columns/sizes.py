"""Limits what a decoded value expands to, before names, symbols and missing fields are written out or filled in."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from msgspec import UNSET

from ottla._columns.cells import Budget, TooLarge
from ottla._schemas.resolution import is_tagged
from ottla._schemas.types import Type

Spend = Callable[[Any, Budget], None]
_VALUE_BYTES: Final = 8
_UNTYPED: Final = ("any", "recursion", "union")


def size_check(type_: Type) -> Spend:
    """Return a function that spends a value's size, and raises `TooLarge` if that exceeds the budget.

    It takes the values of `Codec.read_branches`. The text and the bytes that a record itself holds do not count.
    """
    size_bytes, more = _cost(type_)

    def spend(value: Any, budget: Budget) -> None:
        budget.spend(size_bytes)
        if more is not None and value is not None:
            more(value, budget)

    return spend


def _own_bytes(type_: Type) -> int:
    """Return what a value takes without its inner values. A union becomes a struct with a field for each branch."""
    names = [field.name for field in type_.fields] or [part.name for part in type_.parts if type_.kind == "union"]
    defaults = [repr(field.default) for field in type_.fields if field.default not in (UNSET, None)]
    symbol_bytes = max(map(len, type_.symbols), default=0)
    return _VALUE_BYTES * len(names) + sum(map(len, (*names, *defaults))) + symbol_bytes


def _cost(type_: Type) -> tuple[int, Spend | None]:
    """Return what each value takes, and the function that spends the rest for one that is not null."""
    if type_.kind == "record":
        return _record(type_)
    if is_tagged(type_):
        own_bytes = _own_bytes(type_)
        branches = {part.name or part.wire or part.kind: _cost(part) for part in type_.parts}

        def of_union(value: Any, budget: Budget) -> None:
            size_bytes, more = branches[value[0]]
            budget.spend(own_bytes + size_bytes)
            if more is not None:
                more(value[1], budget)

        return 0, of_union
    if type_.kind not in ("array", "map"):
        return _own_bytes(type_), _untyped if type_.kind in _UNTYPED else None
    size_bytes, more = _cost(type_.parts[0])

    def of_elements(value: Any, budget: Budget) -> None:
        if isinstance(value, list | dict):  # JSON may not match its schema
            budget.spend(len(value) * (_VALUE_BYTES + size_bytes))
            if more is not None:
                for part in value.values() if isinstance(value, dict) else value:
                    if part is not None:
                        more(part, budget)

    return 0, of_elements


def _record(type_: Type) -> tuple[int, Spend | None]:
    costs = {field.name: _cost(field.type) for field in type_.fields}
    size_bytes = _own_bytes(type_) + sum(size for size, _ in costs.values())
    varying = [(name, more) for name, (_, more) in costs.items() if more is not None]
    if not varying and not type_.nullable:
        return size_bytes, None

    def of_record(value: Any, budget: Budget) -> None:
        budget.spend(size_bytes)
        for name, more in varying if isinstance(value, dict) else ():
            try:
                if (part := value.get(name)) is not None:
                    more(part, budget)
            except TooLarge as error:
                error.path.insert(0, name[:100])
                raise

    return 0, of_record


def _untyped(value: Any, budget: Budget) -> None:
    size_bytes, stack = 0, [value]
    while stack:
        part = stack.pop()
        size_bytes += 4 + (len(part) if isinstance(part, str) else 0)
        if isinstance(part, dict):
            stack += (*part, *part.values())
        elif isinstance(part, list | tuple):
            stack += part
    budget.spend(size_bytes)
