"""Values: equal, hashed and shown by what they hold."""

from __future__ import annotations

import pickle
from copy import copy
from dataclasses import field, replace
from typing import Any

import pytest

from ottla._common.frozen import frozen


@frozen
class Point:
    """A place."""

    x: int
    y: int = 0


@frozen
class Other:
    x: int
    y: int = 0


@frozen
class Named:
    name: str
    tags: tuple[str, ...] = field(default_factory=tuple)


@frozen
class Single:
    value: tuple[int, ...]


@frozen
class Nothing:
    """Nothing at all."""


def test_values_are_equal_where_all_that_they_hold_is() -> None:
    assert Point(x=1) == Point(x=1, y=0) == copy(Point(x=1))
    assert Point(x=1) != Point(x=1, y=1)
    assert Point(x=1) != Other(x=1)
    assert Point(x=1) != (1, 0)
    assert Nothing() == Nothing() != Point(x=1)
    assert Single(value=(1, 2)) == Single(value=(1, 2)) != Single(value=(1,))
    assert len({Point(x=1), Point(x=1), Point(x=2), Nothing(), Nothing(), Single(value=()), Single(value=())}) == 4
    unhashable: Any = ["a list"]
    with pytest.raises(TypeError, match="unhashable"):
        hash(Named(name="a", tags=unhashable))


def test_values_are_shown_as_they_are_made() -> None:
    assert repr(Named(name="a", tags=("b",))) == "Named(name='a', tags=('b',))"
    assert repr(Nothing()) == "Nothing()"


def test_values_are_dataclasses() -> None:
    assert replace(Point(x=1, y=2), x=3) == Point(x=3, y=2)
    assert pickle.loads(pickle.dumps(Point(x=1))) == Point(x=1)
    unchecked: Any = Point
    with pytest.raises(TypeError):
        unchecked(1, 2)
    with pytest.raises(AttributeError):
        unchecked(x=1).z = 1
    assert (Point.__doc__, Other.__doc__) == ("A place.", "Other")
