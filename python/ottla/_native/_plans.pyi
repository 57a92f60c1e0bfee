"""The part of `ottla._native` that runs the plans of `ottla._schemas.formats.plan`, for Avro and Protobuf."""

from collections.abc import Callable, Sequence
from typing import Any, final

from ottla._schemas.formats.plan import Node

@final
class PlanReader:
    """Decodes with the first of `nodes`. `format` is `AVRO` or `PROTOBUF`."""

    def __new__(cls, format: str, nodes: Sequence[Node]) -> PlanReader: ...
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
