"""The interface of an object store, and its errors."""

from __future__ import annotations

from typing import Protocol

from msgspec import Struct


class StoreError(OSError):
    """A request failed. A write may have taken effect all the same, or may still do so later."""


class ObjectMissing(StoreError):
    """The object does not exist."""


class ConditionFailed(StoreError):
    """The object is not in the state that a conditional write expects.

    This does not mean that nothing was written: a retried request fails against its own first copy. Put the writer's
    identity into the object, and read it back.
    """


class StoreRejected(StoreError):
    """The store rejects the request for a reason that a retry does not fix, such as wrong credentials."""

    def __init__(self, message: str, code: str) -> None:
        super().__init__(message)
        self.code = code
        """S3's error code, such as `NoSuchBucket`."""


class Fetched(Struct, frozen=True):
    """An object, or a range of it."""

    content: memoryview
    tag: str
    """Identifies this version of the object for `replace`. Equal contents may have equal tags. "" for a range."""


class Listed(Struct, frozen=True, order=True):
    """An object in a listing."""

    key: str
    size_bytes: int
    modified_ms: int
    """Unix time, by the store's clock."""


class Store(Protocol):
    """Objects by key, below one URL. All calls block, are thread-safe, and raise `StoreError`."""

    @property
    def url(self) -> str:
        """The location, for messages. It holds no secret."""

    def get(self, key: str, span: tuple[int, int] | None = None) -> Fetched:
        """Read an object, or its bytes `span[0]:span[1]`. Raises `ObjectMissing`."""

    def put(self, key: str, content: bytes | memoryview) -> None:
        """Write an object atomically and durably, in one request."""

    def replace(self, key: str, content: bytes | memoryview, tag: str | None) -> str:
        """Write an object if its tag is `tag`, or with None if it does not exist. Return the new tag.

        Some stores create a missing object whatever `tag` is, so the absence of a key fences no writer.

        Raises:
            ConditionFailed: The object has changed.
        """

    def list(self, folder: str) -> list[Listed]:
        """Return all objects below a folder ("" for the whole store), at any depth, sorted by key."""

    def delete(self, key: str) -> None:
        """Delete an object. A missing object counts as deleted."""
