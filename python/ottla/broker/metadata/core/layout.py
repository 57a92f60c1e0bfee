"""Base classes and field declarations that define the encoding of metadata records."""

from __future__ import annotations

from dataclasses import MISSING, field
from typing import Any, ClassVar


def of(kafka_type: str, default: Any = MISSING, *, tag: int | None = None, since: int = 0) -> Any:
    metadata: dict[str, Any] = {"kafka_type": kafka_type, "since": since}
    if tag is not None:
        metadata["tag"] = tag
    return field(metadata=metadata, default=default)


class Flexible:
    """Base class that makes the codec use the flexible encoding. Subclasses declare the fields."""

    __slots__ = ()
    __flexible__: ClassVar[bool] = True


class MetadataRecord(Flexible):
    """A record of the metadata log."""

    __slots__ = ()
    __api_key__: ClassVar[int]
    __highest__: ClassVar[int] = 0
    """The highest version. All versions from 0 up can be read."""
