"""The internal messages that nodes exchange on the controller listener, in addition to Kafka's APIs.

Each request has its own API key and body format. Raft messages use the Rust core's codec, controller requests use
`ottla.broker.rpc.values`, and committed metadata uses the record format of the log.
"""

from __future__ import annotations

import struct
import uuid
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from ottla._protocol.errors import MalformedMessage
from ottla.broker.config.endpoints import Endpoint
from ottla.broker.controller.quorum import Voter
from ottla.broker.metadata.core.history import Position
from ottla.broker.metadata.core.records import FeatureRange
from ottla.errors import ErrorCode, KafkaError

HELLO: Final = 20_000
"""The handshake, which identifies both nodes. It is the first request on a connection."""
RAFT: Final = 20_001
"""A Raft message from another voter. It has no response."""
CONTROLLER: Final = 20_002
"""A request for the active controller. Lines: its class name, its value and, if forwarded, the `Requester`."""
METADATA: Final = 20_003
"""Fetches the committed metadata after an offset."""
COMMITTED: Final = 20_004
"""Queries the committed offset. The result covers every change decided before the query."""
VOTERS: Final = 20_006
"""Queries the voters that a controller knows. The response is a `Welcome`."""


class Hello(Struct, frozen=True, kw_only=True):
    """The handshake request, in which a node identifies itself."""

    node_id: int
    expected_node_id: int
    """The id of the node that the sender expects to reach."""
    cluster_id: str | None = None
    """None if the node is new and does not know its cluster id yet."""
    incarnation_id: str = ""
    """Identifies this run of the sender's process."""
    directory_id: uuid.UUID | None = None
    """The id of the sender's metadata directory."""
    endpoints: tuple[Endpoint, ...] = ()
    """The sender's controller listeners. Empty for a broker-only node."""
    features: tuple[FeatureRange, ...] = ()
    """The feature levels that the sender's release supports."""
    fork_id: int | None = None
    """The restore that the sender's metadata log continues, or 0. None if the sender has no records in such a log."""


class Welcome(Struct, frozen=True, kw_only=True):
    """The handshake response, in which a controller identifies itself and its cluster."""

    node_id: int
    cluster_id: str | None = None
    leader_id: int = -1
    rejection: str | None = None
    """The reason for rejecting the node, or None if it is accepted."""
    may_pass: bool = False
    """Whether the rejection is temporary, so that a retry may succeed."""
    voters: tuple[Voter, ...] = ()
    settings: dict[str, str] | None = None
    """The controller's `controller_settings`. None if it rejects the node, or its release does not report them."""


class MetadataRequest(Struct, frozen=True, kw_only=True):
    """A long poll for the committed records after `offset`."""

    offset: int
    wait_max_ms: int
    position: Position | None = None
    """The sender's position. A controller that has not passed through it responds with a snapshot, for comparison."""


_HEAD: Final = struct.Struct(">hq")
_METADATA_HEAD: Final = struct.Struct(">iqi?I")
_LENGTH: Final = struct.Struct(">I")


def encode_outcome(offset: int, body: bytes) -> bytes:
    """Encode a successful result: the last offset of the change (-1 for none) and the response."""
    return _HEAD.pack(0, offset) + body


def encode_failure(error: KafkaError, *, leader_id: int) -> bytes:
    """Encode a failed result: the error and the current leader."""
    return _HEAD.pack(error.code, leader_id) + (error.message or "").encode()


class ControllerError(KafkaError):
    """An error response from a controller. `leader_id` is the active controller that it knows, or -1."""

    def __init__(self, code: ErrorCode, message: str | None, leader_id: int) -> None:
        super().__init__(code, message)
        self.leader_id = leader_id


def decode_outcome(data: bytes) -> tuple[int, bytes]:
    """Return the offset and the response.

    Raises:
        ControllerError: The controller returned an error.
        MalformedMessage: The data is truncated.
    """
    if len(data) < _HEAD.size:
        raise MalformedMessage("a controller response is truncated")
    code, number = _HEAD.unpack_from(data)
    body = data[_HEAD.size :]
    if code:
        raise ControllerError(ErrorCode(code), body.decode(errors="replace") or None, number)
    return number, body


class MetadataPart(Struct, frozen=True, kw_only=True):
    """Committed records, in order."""

    leader_id: int
    last_offset: int
    """The offset of the last record, or the requested offset if there is nothing new."""
    epoch: int
    is_snapshot: bool
    """Whether the records are a snapshot up to `last_offset`, rather than those after the requested offset."""
    records: Sequence[bytes]


def encode_part(part: MetadataPart) -> bytes:
    head = _METADATA_HEAD.pack(part.leader_id, part.last_offset, part.epoch, part.is_snapshot, len(part.records))
    return b"".join((head, *(piece for r in part.records for piece in (_LENGTH.pack(len(r)), r))))


def decode_part(data: bytes) -> MetadataPart:
    """Decode a `MetadataPart`, or raise `MalformedMessage`."""
    try:
        leader_id, last_offset, epoch, is_snapshot, count = _METADATA_HEAD.unpack_from(data)
        position, records = _METADATA_HEAD.size, list[bytes]()
        for _ in range(count):
            (length,) = _LENGTH.unpack_from(data, position)
            position += _LENGTH.size
            records.append(data[position : position + length])
            position += length
    except struct.error as error:
        raise MalformedMessage(f"a metadata response is truncated: {error}") from error
    if position != len(data):
        raise MalformedMessage(f"a metadata response has {len(data)} bytes, but declares {position}")
    return MetadataPart(
        leader_id=leader_id, last_offset=last_offset, epoch=epoch, is_snapshot=is_snapshot, records=records
    )
