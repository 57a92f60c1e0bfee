"""How a record of the metadata log says what it looks like in bytes."""

from __future__ import annotations

from dataclasses import MISSING, field
from typing import Any, ClassVar


def of(kafka_type: str, default: Any = MISSING, *, tag: int | None = None, since: int = 0) -> Any:
    metadata: dict[str, Any] = {"kafka_type": kafka_type, "since": since}
    if tag is not None:
        metadata["tag"] = tag
    return field(metadata=metadata, default=default)


class Flexible:
    """What the codec reads a class's encoding from; the fields are the subclass's."""

    __slots__ = ()
    __flexible__: ClassVar[bool] = True


class MetadataRecord(Flexible):
    """A record of the metadata log."""

    __slots__ = ()
    __api_key__: ClassVar[int]
    __highest__: ClassVar[int] = 0
    """The newest version; all from 0 on can be read."""
