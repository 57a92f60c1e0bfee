"""The base class of metadata records."""

from typing import ClassVar

from msgspec import Struct


class MetadataRecord(Struct, frozen=True):
    """A record of the metadata log."""

    __api_key__: ClassVar[int]
    __highest__: ClassVar[int] = 0
    """The highest version. All versions from 0 up can be read."""
