"""The part of `ottla._native` that runs the plans of `ottla._schemas.formats.plan`, for Avro and Protobuf."""

from collections.abc import Callable, Sequence
from typing import Any, TypeAlias, final

from ottla._schemas.formats.plan import Node

_Buffer: TypeAlias = Any  # a `pyarrow.Buffer`; pyarrow has no types, and is not installed without its extra
_Column: TypeAlias = Any  # an `ottla._columns.builder.Column`, whose module imports pyarrow

@final
class PlanReader:
    """Decodes with the first of `nodes`. `format` is `AVRO` or `PROTOBUF`.

    `fallback` gets the data for which the plan raises `ValueError`, and returns the value or raises its own error.
    """

    def __new__(
        cls, format: str, nodes: Sequence[Node], fallback: Callable[[bytes], Any] | None = None
    ) -> PlanReader: ...
    def __call__(self, data: bytes, start: int = 0, /) -> Any:
        """Decode `data[start:]`, or raise a `ValueError` that names the field. It holds the GIL.

        Time and memory are proportional to the size of the data, whatever the schema.
        """

@final
class PlanWriter:
    """Encodes with the first of `nodes`, after `prefix`. `format` is `AVRO` or `PROTOBUF`."""

    def __new__(
        cls,
        format: str,
        nodes: Sequence[Node],
        prefix: bytes,
        *,
        is_strict: bool = False,
        prepare: Callable[[Any], Any] | None = None,
        prepared: Any = None,
    ) -> PlanWriter:
        """Create a writer.

        Args:
            is_strict: Reject the keys of a dict that an Avro record lacks. Protobuf always does.
            prepare: Applied to each value first, unless its class is `prepared`.
        """

    def __call__(self, value: Any, /) -> bytes:
        """Encode a value, or raise a `ValueError` that names the field. It holds the GIL."""

@final
class SchemaReader:
    """Deserializes data that begins with the id of its schema.

    `find` returns for some data its prefix, the function that decodes it from an index on, and the one that converts
    the result, if any. It is called whenever the data lacks the last prefix.
    """

    def __new__(
        cls, find: Callable[[bytes], tuple[bytes, Callable[[bytes, int], Any], Callable[[Any], Any] | None]]
    ) -> SchemaReader: ...
    def __call__(self, data: bytes, /) -> Any: ...

@final
class InstanceBuilder:
    """Creates an instance from a dict, which the instance may keep. `style` is `pydantic`, `dataclass` or `struct`.

    `fields` has each field's interned name, its type, and whether it may be `None`. A value that is not a dict with
    exactly these keys and types, in this order, goes to `validate`.
    """

    def __new__(
        cls, kind: type, style: str, fields: Sequence[tuple[Any, ...]], validate: Callable[[Any], Any]
    ) -> InstanceBuilder: ...
    def __call__(self, value: Any, /) -> Any: ...

@final
class ColumnBuffers:
    """The buffers of one column in Arrow's layout. A deferred cell, which Python converts, is null in them."""

    @property
    def length(self) -> int: ...
    @property
    def validity(self) -> _Buffer | None: ...
    @property
    def offsets(self) -> _Buffer | None: ...
    @property
    def data(self) -> _Buffer: ...
    @property
    def children(self) -> list[ColumnBuffers]: ...
    @property
    def nanos(self) -> _Buffer | None:
        """As int32, each time's fraction of a second, or 0 if microseconds suffice. None if they suffice for all."""

    @property
    def order(self) -> _Buffer | None:
        """As int32, the index of each cell if the deferred ones are appended to the column. None without any."""

    @property
    def has_repeated_keys(self) -> bool:
        """Whether a map may have a key twice."""

    @property
    def has_other_fields(self) -> bool:
        """Whether an object of JSON has a field for which this struct has no child."""

    @property
    def deferred_count(self) -> int: ...
    def deferred(self, index: int) -> Any:
        """Return a deferred cell: what the plan reads, the bytes of JSON, or `UNSET` for a field that JSON lacks.

        Raises:
            ValueError: The cell is invalid.
        """

def read_columns(
    reader: PlanReader | None,
    column: _Column,
    offsets: memoryview,
    data: memoryview,
    *,
    start: int,
    allocate: Callable[[int], _Buffer],
    budget_bytes: int,
    is_strict: bool,
) -> tuple[ColumnBuffers | None, int]:
    """Decode the payloads in the buffers of a binary Arrow column. It releases the GIL.

    Args:
        reader: The plan that reads the writer's schema as itself, or None for JSON.
        column: The column to fill. Fields that it has no child for are skipped.
        offsets: Where each payload begins, and where the last one ends, as int32.
        data: The payloads.
        start: The bytes to skip in each payload.
        allocate: Returns a writable buffer of a size.
        budget_bytes: The limit for the elements of lists and maps, each of which counts as `element_bytes`.
        is_strict: A JSON payload with a field that has no column is deferred.

    Returns:
        The buffers and the bytes spent, or None and more than the budget.

    Raises:
        ValueError: An Avro or Protobuf payload is malformed. Malformed JSON is deferred.
    """

def without_prefix(
    prefix: bytes, offsets: memoryview, data: memoryview, allocate: Callable[[int], _Buffer]
) -> _Buffer | None:
    """Remove a prefix from the payloads of a binary column, or return None unless all have it. It releases the GIL.

    The result has the new offsets, and then the new data. The arguments are as for `read_columns`.
    """
