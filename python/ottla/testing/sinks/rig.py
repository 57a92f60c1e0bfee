"""What a sink supplies to the contract test."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, Final

from ottla.connect.api import Guarantee

HTTP_THROTTLED: Final = (
    b"HTTP/1.1 429 Too Many Requests\r\nRetry-After: 1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
)
"""A `SinkRig.throttled_response` for targets that speak HTTP."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Item:
    """A record that the test produces.

    Attributes:
        number: Unique within a case. `SinkRig.read` returns these numbers.
        key: The record's key. All records of a key are in one partition.
        partition: The partition, from 0 to 2.
        timestamp_ms: The record's timestamp, within the last four hours. It rises with `number`, except under
            `last record wins`, where timestamps also repeat and go back.
    """

    number: int
    key: str
    partition: int
    timestamp_ms: int


class SinkRig:
    """A sink's connection to the contract test. A subclass implements `settings` and `read`.

    Attributes:
        address: The host and port of a target that is reached over TCP. The test puts a proxy in front of it, which
            makes the target down, slow, throttling or busy. Without an address, those cases are skipped.
        guarantee: One of the connector's `guarantees`. The default is the first.
        batch_size: The number of records that one crash may repeat. A poll returns at most six records, except in the
            case `backlog`.
        backlog: The number of records in the case `backlog`.
        has_tombstones: Whether a record without a value deletes its key in the target.
        throttled_response: What the target sends on a new connection when it is overloaded.
        write_marker: Bytes that identify a request that writes records. The case `busy` delays such a request.
        timeout_s: Maximum time to wait for each expected state.
    """

    address: tuple[str, int] | None = None
    guarantee: Guarantee | None = None
    batch_size: int = 6
    backlog: int = 3240
    has_tombstones: bool = False
    throttled_response: bytes | None = None
    write_marker: bytes = b""
    timeout_s: float = 60

    def settings(self, topic: str, address: str) -> Mapping[str, Any]:
        """Return the connector's settings, with `connector.class`. Called once per case, so it may prepare the target.

        The test sets `name`, `topics`, `tasks.max` and `errors.*`. Keys are strings, and values JSON without schemas.

        Args:
            topic: A new name of lower-case letters and digits, which can also name a table, an index or a folder.
            address: The `host:port` at which the sink must reach the target; empty if the rig has no `address`.
        """
        raise NotImplementedError

    def read(self, topic: str) -> Iterable[int]:
        """Return the `Item.number` of each record that is in the target now, once for each copy."""
        raise NotImplementedError

    def value(self, item: Item) -> Any:
        """Return a record's value: bytes, or an object that is written as JSON."""
        return {"n": item.number, "k": item.key}

    def rejected_value(self, item: Item) -> Any:
        """Return a value that the target rejects. The default is invalid JSON, which the converter rejects."""
        return b"{"

    def oversized_value(self, item: Item) -> Any:
        """Return a value of 1.3 MB, which the target may accept or reject."""
        return self.value(item) | {"text": "x" * 1_300_000}

    def outage(self, topic: str) -> AbstractContextManager[object] | None:
        """Return a context in which a target without an `address` is unavailable, if there is a way."""
        return None
