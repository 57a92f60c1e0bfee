"""The inner loops of `ottla.streams`, and JSON. These calls hold the GIL, for a time that grows with their input."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Self, TypeAlias, final

from ottla._native._records import RecordSlice

_Headers: TypeAlias = tuple[tuple[str, bytes | None], ...]
_Record: TypeAlias = tuple[Any, Any, int, _Headers]
"""Key, value, timestamp and headers."""
_Source: TypeAlias = Any
"""A `SourceRecord`, or an object with the same attributes."""
_CacheKey: TypeAlias = bytes | tuple[bytes, int]
_Entry: TypeAlias = tuple[bytes | None, int, _Headers, _Source, int]

@final
class JsonEncoder:
    """A function that writes compact UTF-8 JSON, with the bytes of the `json` module."""

    def __new__(cls, otherwise: Callable[[Any], bytes]) -> Self:
        """`otherwise` gets each value that is nested more than 32 levels deep or contains anything unusual.

        That is a subclass, a type that JSON lacks, a key that is not a string, an integer beyond 64 bits, a number that
        is not finite, or a lone surrogate.
        """

    def __call__(self, value: Any) -> bytes: ...

@final
class SourceRecord:
    """A consumed record whose fields are Python objects already. It does not keep its batch."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def offset(self) -> int: ...
    @property
    def timestamp(self) -> int: ...
    @property
    def key(self) -> bytes | None: ...
    @property
    def value(self) -> bytes | None: ...
    @property
    def headers(self) -> _Headers: ...

def source_records(records: RecordSlice) -> list[_Source]:
    """Create an object for each record."""

@final
class SourceRecords:
    """A queue of input records, like a `deque`. Fetched records become objects only when they are taken."""

    def __new__(cls) -> Self: ...
    def __len__(self) -> int: ...
    def extend(self, records: RecordSlice | Sequence[_Source]) -> int:
        """Append records, and return their approximate size in bytes."""

    def popleft(self) -> _Source:
        """Take the first record. Raises IndexError if there is none."""

    def appendleft(self, record: _Source) -> None: ...
    def peek_keys(self, count: int) -> list[bytes | None]:
        """Return the keys of the first `count` records."""

@final
class SourceRun:
    """An iterator that takes records from a queue and deserializes them, each only when it is requested.

    It ends at the deadline, and before a record that has no timestamp or cannot be deserialized. It also has the
    attributes of `source`.
    """

    def __new__(
        cls,
        head: tuple[Any, Any, int, _Source],
        queue: SourceRecords,
        read_key: Callable[[bytes], Any],
        read_value: Callable[[bytes], Any],
        limit: int,
        deadline: tuple[Callable[[], float], float],
    ) -> Self:
        """`head` is the first of at most `limit` records. The deadline is a clock, and a time on it."""

    def __iter__(self) -> Self: ...
    def __next__(self) -> _Record: ...
    @property
    def source(self) -> _Source:
        """The last record that was returned, in serialized form."""
    @property
    def value(self) -> bytes | None:
        """The value of `source`."""
    @property
    def time(self) -> int:
        """The highest timestamp so far."""

def encode_text(text: str, /) -> bytes:
    """Like `str.encode` with `errors="surrogatepass"`."""

def decode_text(data: bytes, /) -> str:
    """Like `bytes.decode` with `errors="surrogatepass"`."""

def append_rows(
    rows: list[Any],
    records: Iterable[_Record],
    topic: str,
    write_key: Callable[[Any], bytes],
    write_value: Callable[[Any], bytes],
    size_max: int,
    otherwise: Callable[[Any, Any, int, _Headers], None],
) -> None:
    """Serialize each record, and append `(topic, None, key, value, timestamp, headers)` to `rows`.

    `otherwise` gets the records that have headers, cannot be serialized, or exceed `size_max` bytes.
    """

@final
class CacheEntries:
    """The entries of a record cache, like a dictionary in which every update moves its key to the end.

    A key is bytes, or a pair of bytes and a window's start.
    """

    def __new__(cls, no_source: _Source) -> Self: ...
    def __len__(self) -> int: ...
    def __iter__(self) -> Iterator[_CacheKey]: ...
    def __getitem__(self, key: _CacheKey, /) -> _Entry: ...
    def __setitem__(self, key: _CacheKey, entry: _Entry, /) -> None: ...
    def get(self, key: _CacheKey) -> _Entry | None: ...
    def pop(self, key: _CacheKey, default: None) -> _Entry | None: ...
    def values(self) -> list[_Entry]: ...
    def items(self) -> list[tuple[_CacheKey, _Entry]]: ...
    def clear(self) -> None: ...

def aggregate(how: tuple[Any, ...], records: Iterable[_Record]) -> None:
    """Add each record to its aggregate in a cache. `how` has the fields of `stores.aggregating.Aggregation`."""

@final
class RowBuffer:
    """A compact map of bytes that tracks which rows are dirty. A value of None marks an absent or deleted row."""

    def __new__(cls) -> Self: ...
    def __len__(self) -> int: ...
    @property
    def size_bytes(self) -> int:
        """The memory in use."""

    def get(self, key: bytes, default: Any = None, /) -> bytes | None:
        """Return a row's value, or `default` if the buffer does not have the key."""

    def put(self, key: bytes, value: bytes | None, is_dirty: bool = True, /) -> int:
        """Set a row, and return the change of `size_bytes`. Raises ValueError for a row of 2 GiB or more."""

    def put_all(self, keys: list[bytes], values: list[bytes | None], is_dirty: bool = True, /) -> int:
        """Like `put` for each row of these columns."""

    def missing(self, keys: Sequence[bytes | None]) -> list[bytes]:
        """Return the keys that the buffer does not have, without nulls."""

    def take_dirty(self, count: int) -> tuple[list[bytearray], list[bytearray], list[bytearray]] | None:
        """Mark the dirty rows with the lowest keys as clean, and return them, or None if there are none.

        The result has up to `count` keys, their values, and up to `count` deleted keys.
        """
