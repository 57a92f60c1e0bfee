"""Values that nobody changes, at the price of ones that could be changed."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import MISSING, dataclass, fields
from operator import attrgetter
from typing import Any, TypeVar, cast, dataclass_transform

C = TypeVar("C")


@dataclass_transform(frozen_default=True, kw_only_default=True)
def frozen(cls: type[C]) -> type[C]:
    """Make a dataclass with slots and keyword arguments, equal and hashed by its fields, that is not to be changed.

    The type checker holds that, not the interpreter: `dataclass(frozen=True)` sets every field through a call of
    `object.__setattr__`, which makes an object of nine fields three and a half times as dear (CPython 3.11), and a
    request that is answered in Python makes some five of them.

    `dataclass` would compile the source of each method. A broker makes more than a hundred and fifty of these classes
    before it can listen, and few values of them: so only `__init__` is compiled, and when the first value is made.
    """
    if cls.__doc__ is None:
        cls.__doc__ = cls.__name__  # else `dataclass` asks `inspect` for a signature to put there
    made = dataclass(slots=True, kw_only=True, eq=False, repr=False, init=False)(cls)
    names = tuple(field.name for field in fields(cast(Any, made)))
    # Of one name `attrgetter` would give the value itself, which is no less good to compare and to hash.
    values_of = attrgetter(*names) if names else _nothing

    def begin(self: Any, **values: Any) -> None:
        cast(Any, made).__init__ = _compile_init(made)
        self.__init__(**values)

    def equals(self: C, other: object) -> bool:
        return values_of(self) == values_of(other) if other.__class__ is made else NotImplemented

    def hash_of(self: C) -> int:
        return hash(values_of(self))

    def shown(self: C) -> str:
        return f"{made.__qualname__}({', '.join(f'{name}={getattr(self, name)!r}' for name in names)})"

    for name, method in (("__init__", begin), ("__eq__", equals), ("__hash__", hash_of), ("__repr__", shown)):
        setattr(made, name, method)
    return made


def _nothing(_: Any) -> tuple[()]:
    return ()


def _compile_init(cls: type) -> Callable[..., None]:
    """What `dataclass` would have made of the fields."""
    names: dict[str, Any] = {"_absent": MISSING}
    parameters, body = [], ["    pass"]
    for field in fields(cast(Any, cls)):
        name, parameter, value = field.name, field.name, field.name
        if field.default_factory is not MISSING:
            names[f"_make_{name}"] = field.default_factory
            parameter, value = f"{name}=_absent", f"_make_{name}() if {name} is _absent else {name}"
        elif field.default is not MISSING:
            names[f"_default_{name}"] = field.default
            parameter = f"{name}=_default_{name}"
        parameters.append(parameter)
        body.append(f"    self.{name} = {value}")
    signature = ", ".join(["self", *(["*"] if parameters else []), *parameters])
    exec("\n".join([f"def __init__({signature}):", *body]), names)  # our own text, from field names alone
    made: Callable[..., None] = names["__init__"]
    made.__qualname__ = f"{cls.__qualname__}.__init__"
    return made
