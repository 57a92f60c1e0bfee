"""The per-field loops of Connect. Each call takes time in proportion to its input, and may call Python functions."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Self, final

@final
class SchemaJsonWriter:
    """Writes the values of one schema as JSON, between `prefix` and `suffix`."""

    def __new__(cls, plan: tuple[str, Any, bytes | None, Callable[[Any], bytes]], prefix: bytes, suffix: bytes) -> Self:
        """A plan is a kind, its detail, the JSON for None if there is one, and the writer of all unusual values.

        The kinds with a detail are `integer` (the bits), `decimal-base64`, `decimal-number` and `decimal-text` (the
        class and the scale), `timestamp` (the unit in µs), `array` (a plan) and `struct` (pairs of a name and a plan).
        The others are `boolean`, `float`, `string`, `bytes`, `date` and `other`. A `date` and a `timestamp` are
        numbers that are written in ISO 8601.
        """

    def write(self, value: Any) -> bytes: ...

@final
class RowConverter:
    """Names and converts the values of a table's row."""

    def __new__(
        cls, columns: Sequence[tuple[str, Callable[[Any], Any] | None, tuple[type, Sequence[Any]] | None]]
    ) -> Self:
        """A column is a name, a conversion and a shortcut: the functions to chain for a value of exactly that type.

        A number in place of a function parses a timestamp such as `2026-01-02 03:04:05.6`, to units of so many µs since
        1970. If a step fails, the conversion gets the value.
        """

    def convert(self, values: Iterable[Any]) -> dict[str, Any]: ...

@final
class MySqlRows:
    """Decodes the rows of one table or query. Malformed data raises `ValueError`."""

    def __new__(cls, columns: Sequence[tuple[int, str, Any]]) -> Self:
        """A column is its size in the log (negative: the size of its length), a kind and its detail.

        The kinds are `skip`, `signed`, `unsigned`, `integer-text`, `decimal` (a function of its text, the precision and
        the scale), `datetime` (a function of its seven numbers, and another for when that fails), and `text` and
        `bytes` (a function to apply, or None).
        """

    def image(self, data: bytes, at: int) -> tuple[tuple[Any, ...], int]:
        """Decode the row image at an index of a binary log event. Return its values and the index after it."""

    def result_rows(self, data: bytes) -> tuple[list[tuple[Any, ...]], int]:
        """Decode the packets of a query's result, up to the first that is no whole row. Also return their size."""

def pgoutput_row(data: bytes, at: int, unavailable: str) -> tuple[list[str | None], int]:
    """Decode the `TupleData` at an index. Return its texts (`unavailable` if omitted) and the index after it."""

@final
class ZstdDecoder:
    """Decompresses a stream of zstd frames with windows of up to 128 MiB."""

    def __new__(cls) -> Self: ...
    def decompress(self, data: bytes, bytes_max: int) -> tuple[bytes, int, bool]:
        """Return up to `bytes_max` bytes, how many bytes of `data` were used, and whether a frame has ended. Blocking.

        Pass the rest of `data` to the next call. Raises `OSError` if the stream is corrupt.
        """
