"""The part of `ottla._native` that runs the plans of `ottla._schemas.plan`, for Avro and Protobuf."""

from collections.abc import Callable, Sequence
from typing import Any, final

from ottla._schemas.plan import Node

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
