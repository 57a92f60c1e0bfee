"""The startup test of a store. Some S3-compatible stores ignore conditions without an error."""

from __future__ import annotations

import uuid
from contextlib import suppress

from ottla._objects.store import ConditionFailed, Store, StoreError, StoreRejected


def probe(store: Store) -> None:
    """Test conditional writes and ranges on a temporary object. Blocking.

    Raises:
        StoreRejected: The store fails the test (the code is `NotImplemented`), or rejects the credentials or bucket.
        StoreError: The store is unavailable.
    """
    key = f".probe-{uuid.uuid4().hex}"

    def require(holds: bool, failure: str) -> None:
        if not holds:
            message = f"{store.url} {failure}, so it would lose or duplicate records"
            raise StoreRejected(message, "NotImplemented")

    def write(content: bytes, tag: str | None) -> bool:
        """Return whether the write took effect. The response does not show that if the request was retried."""
        with suppress(ConditionFailed):
            store.replace(key, content, tag)
        return store.get(key).content == content

    try:
        require(write(b"created", None), "cannot create an object with If-None-Match")
        first = store.get(key).tag
        require(not write(b"created again", None), "ignores If-None-Match")
        require(write(b"replaced", first), "cannot replace an object with If-Match")
        require(not write(b"replaced again", first), "ignores If-Match")
        require(bytes(store.get(key, (2, 7)).content) == b"place", "returns the wrong bytes for a range")
    finally:
        with suppress(StoreError):
            store.delete(key)
