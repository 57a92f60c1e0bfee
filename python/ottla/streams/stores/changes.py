"""Updates on their way out of a store: to its changelog, and from a flushed cache to the downstream nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import repeat
from typing import Any, NamedTuple, Protocol, TypeAlias

from ottla.streams.records import Headers, new_tuple
from ottla.streams.serdes import Serde
from ottla.streams.windows import Window, Windowed


class ChangeLog(Protocol):
    """Writes the changelog records of one store."""

    def append(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None: ...

    def extend(
        self, keys: list[bytes], values: list[bytes | None], timestamps: list[int], headers: list[Headers]
    ) -> None:
        """Like `append` for each row of these columns."""


class Changes(NamedTuple):
    """The entries of a flushed cache, as serialized columns."""

    key_serde: Serde[Any]
    value_serde: Serde[Any]
    keys: list[bytes]
    windows: tuple[list[int], list[int]] | None
    """The starts and the ends, if the store has windows."""
    values: list[bytes | None]
    old_values: list[bytes | None] | None
    """None unless the listener needs them."""
    timestamps: list[int]
    headers: list[Headers]
    sources: list[Any]

    def read_keys(self) -> Iterator[Any]:
        """Deserialize the keys one by one, and add their windows."""
        keys = map(self.key_serde.deserialize, self.keys)
        if self.windows is None:
            return keys
        windows = map(new_tuple, repeat(Window), zip(*self.windows, strict=True))
        return map(new_tuple, repeat(Windowed), zip(keys, windows, strict=True))


CheckSize: TypeAlias = Callable[[bytes, bytes | None], None]
"""Raises for a key and a value that are too large for the changelog. Stores have one if a handler may skip writes."""
FlushListener: TypeAlias = Callable[[Changes], None]
