"""The size of values in a format with fixed columns, where a struct takes space for every field that it lacks.

In a list of structs with 1000 fields, the three bytes of `{},` become 1000 cells. So sinks count cells first.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from typing import Any, Final

from ottla._schemas.values import EXPANDED_BYTES_MAX
from ottla.connect.api import DataError

CELLS_MAX: Final = EXPANDED_BYTES_MAX // 8
"""The limit for one record, and for the records that are converted together. A cell takes about 8 bytes."""


class Step(Enum):
    """The way from a list to its elements, or from a map to its values."""

    LIST = 1
    MAP = 2


Outline = Mapping[str | Step, "Outline"]
"""The parts of a type: a struct's fields by name, or one `Step`. A primitive type has none."""
Path = tuple[str | Step, ...]


def too_large() -> DataError:
    return DataError(
        f"its lists expand to more than {CELLS_MAX} values, because each element takes space for all fields that any "
        "element has: use a schema with a map for fields whose names vary"
    )


def _below(values: Iterable[Any], step: str | Step) -> list[Any]:
    if isinstance(step, str):
        return [value[step] for value in values if isinstance(value, dict) and step in value]
    found: list[Any] = []
    for value in values:
        if isinstance(value, dict):
            found += value.values()
        elif isinstance(value, list | tuple):
            found += value if step is Step.LIST else (entry[1] for entry in value)
    return found


class Footprint:
    """The cells that the values of a type take.

    Attributes:
        width: The cells of one value, without the elements of its lists and maps.
        lists: The path of each list or map of structs, and the cells of one element. Outer lists come first, so that
            `fits` stops before it looks for the inner ones in too many elements.
    """

    def __init__(self, outline: Outline) -> None:
        self.lists: list[tuple[Path, int]] = []
        self.width = self._width_of(outline, ())
        self.lists.sort(key=lambda found: len(found[0]))

    def _width_of(self, outline: Outline, path: Path) -> int:
        width = 1
        for step, part in outline.items():
            inner = self._width_of(part, (*path, step)) if part else 1
            if isinstance(step, str):
                width += inner
            elif inner > 1:
                self.lists.append(((*path, step), inner))
        return width

    def fits(self, values: Sequence[Any]) -> bool:
        """Return whether Python values take at most `CELLS_MAX` cells. A map is a dict or a list of pairs."""
        cells = len(values) * self.width
        reached: dict[Path, Sequence[Any]] = {(): values}
        for path, width in self.lists:
            if cells > CELLS_MAX:
                break
            for end in range(1, len(path) + 1):
                if path[:end] not in reached:
                    reached[path[:end]] = _below(reached[path[: end - 1]], path[end - 1])
            cells += len(reached[path]) * width
        return cells <= CELLS_MAX
